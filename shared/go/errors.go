package berth

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// ErrInvalid is wrapped by the errors for a mistake in the arguments. Nothing was sent.
var ErrInvalid = errors.New("berth: invalid argument")

func invalid(format string, values ...any) error {
	return fmt.Errorf("%w: %s", ErrInvalid, fmt.Sprintf(format, values...))
}

// Problem is a problem document, or what is known about the answer of a proxy, which has no Code.
type Problem struct {
	Status                int
	Code, Detail, TraceID string
	// Retry is true if the same request may succeed later.
	Retry bool
	// Outcome is "unknown", "not-applied" or "settled". The type of the error also covers earlier attempts.
	Outcome string
	// Reason is the kind's own code for a rejection.
	Reason         string
	CurrentVersion uint64
	// Errors has the places in a command's body that break its schema.
	Errors []struct{ Pointer, Detail string }
	// With the code "history-changed", the events up to Time have survived, and Resume is the cursor to continue with.
	Time   time.Time
	Resume string

	retryAfter time.Duration
	mayPass    bool
}

// problemOf reads a document, which may be anything.
func problemOf(status int, document []byte) *Problem {
	assumed := Problem{Status: status, Retry: status >= 500 || status == 408 || status == 425 || status == 429, Outcome: "unknown"}
	assumed.Detail = "the answer does not come from a gateway's API; check the client's URL and any proxy"
	// With these, a proxy redirects or refuses a request before passing it on. Its other statuses prove nothing.
	if slices.Contains([]int{301, 302, 307, 308, 400, 401, 402, 403, 404, 405, 406, 407, 410, 411, 412, 413, 414, 415, 416, 417, 421, 422, 426, 431}, status) {
		assumed.Outcome = "not-applied"
	}
	problem := assumed
	if json.Unmarshal(document, &problem) != nil {
		return &assumed
	}
	return &problem
}

// Error describes the problem.
func (p *Problem) Error() string {
	text := fmt.Sprintf("berth: %d %s", p.Status, p.Code)
	if p.Reason != "" {
		text += " (" + p.Reason + ")"
	}
	text += ": " + p.Detail
	for _, violation := range p.Errors {
		text += fmt.Sprintf("; at %q: %s", violation.Pointer, violation.Detail)
	}
	return text
}

// Rejected means that the kind has rejected the command. Reason is its own code.
type Rejected struct{ Problem }

// Refused means that the cluster or a proxy has refused the request. The call has changed nothing.
type Refused struct{ Problem }

// IsAbsent reports whether err says that the entity does not exist, or is deleted.
func IsAbsent(err error) bool {
	var refused *Refused
	// The code alone also stands for an unknown path.
	return errors.As(err, &refused) &&
		(refused.Code == "deleted" || (refused.Code == "not-found" && !strings.HasPrefix(refused.Detail, "nothing is served")))
}

// Unavailable means that no gateway has answered in time. The call has changed nothing.
type Unavailable struct {
	Err     error
	mayPass bool
}

func (e *Unavailable) Error() string { return "berth: no answer: " + e.Err.Error() }
func (e *Unavailable) Unwrap() error { return e.Err }

// UnknownOutcome means that the command may have been applied. Send it again with IdempotencyKey, or with its sequence number if
// that is empty.
type UnknownOutcome struct {
	IdempotencyKey string
	// Err tells how the last attempt has ended. It is never a [Refused], which would claim that nothing was applied.
	Err error
}

func (e *UnknownOutcome) Error() string {
	remedy := "the same sequence number"
	if e.IdempotencyKey != "" {
		remedy = "the idempotency key " + e.IdempotencyKey
	}
	return fmt.Sprintf("berth: the command may have been applied (%v); send it again with %s to get its outcome", e.Err, remedy)
}

func (e *UnknownOutcome) Unwrap() error { return e.Err }

// failure tells how an attempt has ended without a result.
type failure struct {
	cause   error
	problem *Problem
	// isAstray means that the request has reached something that is no gateway.
	retry, isUnknown, isAstray bool
}

func refusal(problem *Problem) *failure {
	isKnown := problem.Outcome == "not-applied" || problem.Outcome == "settled"
	isAstray := problem.Code == "" && slices.Contains([]int{301, 302, 303, 307, 308, 404, 405, 410, 421}, problem.Status)
	problem.mayPass = problem.Retry || isAstray
	return &failure{errors.New(problem.Error()), problem, problem.mayPass, !isKnown, isAstray}
}

// err is the error of a call that has changed nothing.
func (f *failure) err() error {
	switch {
	case f.problem == nil:
		return &Unavailable{f.cause, f.retry}
	case f.problem.Code == "rejected":
		return &Rejected{*f.problem}
	}
	return &Refused{*f.problem}
}

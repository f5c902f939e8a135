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

// These tell the cause of an error through [errors.Is].
var (
	// ErrNotFound matches a [Refused] if the entity does not exist, or is deleted.
	ErrNotFound = errors.New("berth: the entity does not exist")
	// ErrConflict matches a [Refused] if the entity does not meet [IfVersion], [IfExists] or [IfAbsent].
	ErrConflict = errors.New("berth: the entity does not meet the condition")
	// ErrMisconfigured matches an [Unavailable] if no URL leads to a gateway with a trusted certificate and readable answers.
	ErrMisconfigured = errors.New("berth: the client is configured wrongly")
	// ErrClosed matches an [Unavailable] or an [UnknownOutcome] if [Client.Close] has ended the call.
	ErrClosed = errors.New("the client is closed")
)

// IsRetryable reports whether the same call may succeed later. Otherwise the request, the program or its settings must change.
// After an [UnknownOutcome], the call needs the same idempotency key.
func IsRetryable(err error) bool {
	var unavailable *Unavailable
	return errors.As(err, new(*UnknownOutcome)) || (errors.As(err, &unavailable) && !unavailable.isPermanent)
}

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
	// Forgotten has the kinds in which the reader may have missed deletions that are now forgotten.
	Forgotten []string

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

// Is matches [ErrNotFound] and [ErrConflict].
func (e *Refused) Is(target error) bool {
	switch target {
	case ErrNotFound:
		// The code alone also stands for an unknown path.
		return e.Code == CodeDeleted || (e.Code == CodeNotFound && !strings.HasPrefix(e.Detail, "nothing is served"))
	case ErrConflict:
		return e.Code == CodeVersionMismatch
	}
	return false
}

// As makes a refusal that only asks to try later an [Unavailable] too, for example that of a gateway without nodes.
func (e *Refused) As(target any) bool {
	unavailable, ok := target.(**Unavailable)
	if ok && e.Retry {
		*unavailable = &Unavailable{Err: e, mayPass: true}
	}
	return ok && e.Retry
}

// IsAbsent is short for errors.Is(err, [ErrNotFound]).
func IsAbsent(err error) bool { return errors.Is(err, ErrNotFound) }

// Unavailable means that no gateway has answered in time, or that none can be used: see [IsRetryable]. The call has changed nothing.
type Unavailable struct {
	Err error
	// mayPass is true if an iterator that has worked waits for this to pass, as it does for a proxy that has lost its route.
	mayPass     bool
	isPermanent bool
}

func (e *Unavailable) Error() string {
	if e.isPermanent {
		return "berth: " + strings.TrimPrefix(e.Err.Error(), "berth: ")
	}
	return "berth: no answer: " + e.Err.Error()
}

// Is matches [ErrMisconfigured].
func (e *Unavailable) Is(target error) bool {
	return target == ErrMisconfigured && e.isPermanent && e.Err != ErrClosed
}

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

// TypeMismatch means that a state or a reply does not fit its Go type, usually because the types are older than the kind.
//
// A command with this error has been applied. Its outcome is returned too, with the version and all fields that do fit. For a read,
// the error is wrapped in an [Unavailable].
type TypeMismatch struct {
	Kind, ID string
	Tag
	// Applied is true for a command.
	Applied bool
	Err     error
}

func (e *TypeMismatch) Error() string {
	what := "the state"
	if e.Applied {
		what = "the command was applied, but the state or reply"
	}
	return fmt.Sprintf("berth: %s of %s/%s at version %d does not fit its type; run berth types again: %v", what, e.Kind, e.ID, e.Version, e.Err)
}

func (e *TypeMismatch) Unwrap() error { return e.Err }

// failure tells how an attempt has ended without a result.
type failure struct {
	cause   error
	problem *Problem
	// isAstray means that the request has reached something that is no gateway, or cannot prove it.
	retry, isUnknown, isAstray, isMismatch bool
}

var closed = &failure{cause: ErrClosed}

// mismatch returns nil unless the error is a [TypeMismatch].
func mismatch(err error) *failure {
	if !errors.As(err, new(*TypeMismatch)) {
		return nil
	}
	return &failure{cause: err, isMismatch: true}
}

func refusal(problem *Problem) *failure {
	isKnown := problem.Outcome == "not-applied" || problem.Outcome == "settled"
	isAstray := problem.Code == "" && slices.Contains([]int{301, 302, 303, 307, 308, 404, 405, 410, 421}, problem.Status)
	problem.mayPass = problem.Retry || isAstray
	return &failure{cause: errors.New(problem.Error()), problem: problem, retry: problem.mayPass, isUnknown: !isKnown, isAstray: isAstray}
}

// err is the error of a call that has changed nothing.
func (f *failure) err() error {
	switch {
	case f.problem == nil:
		return &Unavailable{Err: f.cause, mayPass: f.retry, isPermanent: f.isAstray || !f.retry}
	case f.problem.Code == CodeRejected:
		return &Rejected{*f.problem}
	}
	return &Refused{*f.problem}
}

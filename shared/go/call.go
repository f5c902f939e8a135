package berth

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"net/url"
	"time"
)

const (
	pauseFirst, pauseMax = 50 * time.Millisecond, 2 * time.Second
	retryAfterMax        = 3600
	// grace is what an answer may take beyond the time that its gateway was given.
	grace          = time.Second
	answerBytesMax = 64 << 20
)

// call is a request, to whichever gateway.
type call struct {
	method, path, key string
	query             url.Values
	header            http.Header
	body              []byte
	isCommand         bool
	consistency       Consistency
	// reads has the paths in a batch. They make its body anew for each attempt, because their consistency may change.
	reads []string
	// These replace the client's.
	deadline, attempt time.Duration
	// wait is how long the gateway waits for events, on top of all time limits.
	wait time.Duration
	// err is the first mistake in the arguments. A call that has one is not sent.
	err error
}

// require notes a mistake unless the condition holds.
func (c *call) require(holds bool, format string, values ...any) {
	if !holds && c.err == nil {
		c.err = invalid(format, values...)
	}
}

func newCall(method, path string) *call {
	return &call{method: method, path: path, query: url.Values{}, header: http.Header{}}
}

func (c *call) setBody(body any) {
	var err error
	c.body, err = encode(body)
	c.require(err == nil, "the body cannot be written as JSON: %v", err)
}

// parser reads a success and its body.
type parser func(*http.Response, []byte) error

// send makes attempts until there is an answer, a refusal that will not change, or no time left.
func (c *Client) send(ctx context.Context, call *call, parse parser) error {
	if call.err != nil {
		return call.err
	}
	ctx, cancel := c.untilClosed(ctx)
	defer cancel()
	deadline := time.Now().Add(cmp.Or(call.deadline, c.config.Deadline) + call.wait)
	var retry retry
	for {
		failed := c.attemptInTurn(ctx, call, &deadline, parse)
		if failed == nil {
			return nil
		}
		if failed.isMismatch && call.isCommand {
			return failed.cause
		}
		if pause, ok := retry.judge(failed, &c.config, false); ok && pause < timeLeft(ctx, deadline) && sleep(ctx, pause) {
			continue
		}
		if failed.retry {
			failed = cutShort(ctx, deadline, failed)
		}
		if call.isCommand && retry.isUnknown && (failed.problem == nil || failed.problem.Outcome != "settled") {
			return &UnknownOutcome{call.key, failed.cause}
		}
		return failed.err()
	}
}

// cutShort adds to the last failure of a call why there is no further attempt.
func cutShort(ctx context.Context, deadline time.Time, last *failure) *failure {
	if context.Cause(ctx) == ErrClosed {
		return closed
	}
	why := ctx.Err()
	if why == nil && timeLeft(ctx, deadline) <= 0 {
		why = context.DeadlineExceeded
	}
	if why == nil || errors.Is(last.cause, why) {
		return last
	}
	return &failure{cause: fmt.Errorf("%w after: %v", why, last.cause), retry: true}
}

func timeLeft(ctx context.Context, deadline time.Time) time.Duration {
	if own, ok := ctx.Deadline(); ok && own.Before(deadline) {
		deadline = own
	}
	return time.Until(deadline)
}

// attemptInTurn waits in the call's queue, which may postpone the deadline, and then makes one attempt.
func (c *Client) attemptInTurn(ctx context.Context, call *call, deadline *time.Time, parse parser) (failed *failure) {
	if queue := c.queueOf(call); queue != nil {
		if !queue.enter(ctx, deadline) {
			return &failure{cause: errors.New("the call was still waiting behind others"), retry: true}
		}
		defer func() { queue.leave(failed == nil || !failed.retry) }()
	}
	ctx, cancel := context.WithDeadline(ctx, *deadline)
	defer cancel()
	index := c.current.Load()
	failed = c.attempt(ctx, call, index, timeLeft(ctx, *deadline), parse)
	// A command in progress takes as long at any gateway.
	if failed != nil && failed.retry && (failed.problem == nil || failed.problem.Status != 409) && !errors.Is(ctx.Err(), context.Canceled) {
		c.avoid(index)
	}
	return failed
}

// queueOf is nil for long polls, which would keep their places for ever, and for calls that renew a lease.
func (c *Client) queueOf(call *call) *queue {
	switch {
	case call.wait > 0 || c.isMember:
		return nil
	case call.query.Has("until"):
		return c.waiting
	}
	return c.prompt
}

func (c *Client) attempt(ctx context.Context, call *call, index int32, left time.Duration, parse parser) *failure {
	attempt := min(cmp.Or(call.attempt, c.config.Attempt), left)
	more := http.Header{"Accept": {"application/json"}}
	if call.wait == 0 {
		more.Set("Prefer", fmt.Sprintf("wait=%.0f", min(max(math.Ceil(attempt.Seconds()), 1), 30)))
	}
	return c.exchange(ctx, call, index, more, attempt+grace+call.wait, func(response *http.Response) *failure {
		body, failed := readAll(response)
		if failed != nil {
			return failed
		}
		if err := parse(response, body); err != nil {
			return cmp.Or(mismatch(err), foreign(err))
		}
		return nil
	})
}

func foreign(err error) *failure {
	cause := fmt.Errorf("the answer does not fit; check the client's URL: %w", err)
	return &failure{cause: cause, retry: true, isUnknown: true, isAstray: true}
}

// retry has the failed attempts of a call, or of a stream since it last worked.
type retry struct {
	attempts, astray      int
	isUnknown, hasRenewed bool
}

// judge returns the pause before the next attempt, or false to give up. If no URL leads to a gateway or ever has, they are wrong.
func (r *retry) judge(failed *failure, config *Config, hasWorked bool) (time.Duration, bool) {
	if r.astray++; !failed.isAstray || hasWorked {
		r.astray = 0
	}
	r.isUnknown = r.isUnknown || failed.isUnknown
	// A token may have expired on its way. A second refusal in a row is final.
	r.hasRenewed = config.TokenFunc != nil && !r.hasRenewed && failed.problem != nil && failed.problem.Status == 401
	if r.hasRenewed || !failed.retry || r.astray >= len(config.URLs) {
		return 0, r.hasRenewed
	}
	r.attempts++
	// With full jitter, clients that failed together do not return together.
	pause := rand.N(min(pauseFirst<<min(r.attempts-1, 16), pauseMax))
	if failed.problem != nil {
		pause += failed.problem.retryAfter
	}
	return pause, true
}

// outlast logs an error that may pass, and pauses. It returns any other error, or that of the context.
func (c *Client) outlast(ctx context.Context, err error) error {
	pause := time.Second
	var refused *Refused
	var unavailable *Unavailable
	if errors.As(err, &refused) && refused.mayPass {
		pause = max(pause, refused.retryAfter)
	} else if !errors.As(err, &unavailable) || !unavailable.mayPass {
		return err
	}
	if ctx.Err() == nil {
		c.config.Logger.Warn("berth: trying again", "error", err)
	}
	ctx, cancel := c.untilClosed(ctx)
	defer cancel()
	sleep(ctx, pause)
	return whyEnded(ctx)
}

// sleep returns false if the context has ended.
func sleep(ctx context.Context, pause time.Duration) bool {
	await(ctx, nil, pause)
	return ctx.Err() == nil
}

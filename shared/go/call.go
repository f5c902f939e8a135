package berth

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"math/rand/v2"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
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
	c.body, err = json.Marshal(body)
	c.require(err == nil, "the body cannot be written as JSON: %v", err)
}

// parser reads a success and its body. Its error is final.
type parser func(*http.Response, []byte) error

// send makes attempts until there is an answer, a refusal that will not change, or no time left.
func (c *Client) send(ctx context.Context, call *call, parse parser) error {
	if call.err != nil {
		return call.err
	}
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(call.deadline, c.config.Deadline)+call.wait)
	defer cancel()
	deadline, _ := ctx.Deadline()
	retry := c.newRetry()
	for {
		index := c.current.Load()
		failed := c.attempt(ctx, call, index, time.Until(deadline), parse)
		if failed == nil {
			return nil
		}
		// A command in progress takes as long at any gateway.
		if failed.retry && (failed.problem == nil || failed.problem.Status != 409) && !errors.Is(ctx.Err(), context.Canceled) {
			c.avoid(index)
		}
		if pause, ok := retry.judge(failed); ok && pause < time.Until(deadline) && sleep(ctx, pause) {
			continue
		}
		if ctx.Err() != nil && failed.retry && !errors.Is(failed.cause, ctx.Err()) {
			failed = &failure{cause: fmt.Errorf("%w after: %v", ctx.Err(), failed.cause)}
		}
		if call.isCommand && retry.isUnknown && (failed.problem == nil || failed.problem.Outcome != "settled") {
			return &UnknownOutcome{call.key, failed.cause}
		}
		return failed.err()
	}
}

func (c *Client) attempt(ctx context.Context, call *call, index int32, left time.Duration, parse parser) *failure {
	attempt := min(cmp.Or(call.attempt, c.config.Attempt), left)
	ctx, cancel := context.WithTimeout(ctx, attempt+grace+call.wait)
	defer cancel()
	more := http.Header{"Accept": {"application/json"}}
	if call.wait == 0 {
		more.Set("Prefer", fmt.Sprintf("wait=%.0f", min(max(math.Ceil(attempt.Seconds()), 1), 30)))
	}
	response, failed := c.open(ctx, call, index, more)
	if failed != nil {
		return failed
	}
	body, failed := readAll(response)
	if failed != nil {
		return failed
	}
	if err := parse(response, body); err != nil {
		return &failure{cause: fmt.Errorf("the answer does not fit; check the client's URL and the types: %w", err), isUnknown: true}
	}
	return nil
}

// open sends a request once. It returns a success whose body is still to be read.
func (c *Client) open(ctx context.Context, call *call, index int32, header http.Header) (*http.Response, *failure) {
	if ctx.Err() != nil {
		return nil, &failure{cause: ctx.Err(), retry: true}
	}
	if err := c.authorize(ctx, header); err != nil {
		return nil, &failure{cause: err, retry: true}
	}
	maps.Copy(header, call.header)
	if call.key != "" {
		// With the canonical spelling, net/http would silently repeat the request, and a refusal might answer only the second copy.
		header["idempotency-key"] = []string{call.key}
	}
	if call.body != nil {
		header.Set("Content-Type", "application/json")
	}
	carried, isWhole := c.session.carry()
	if carried != "" {
		header.Set("Berth-Session", carried)
	}
	query := maps.Clone(call.query)
	if call.consistency != "" && (isWhole || call.consistency != Session) {
		query.Set("consistency", string(call.consistency))
	}
	target := strings.TrimSuffix(c.config.URLs[index]+call.path+"?"+query.Encode(), "?")
	// A transport of the user's may call neither hook. Its errors then leave the outcome unknown.
	var hasAsked, hasConnected atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn: func(string) { hasAsked.Store(true) },
		GotConn: func(httptrace.GotConnInfo) { hasConnected.Store(true) },
	})
	request, err := http.NewRequestWithContext(ctx, call.method, target, bytes.NewReader(call.body))
	if err != nil {
		return nil, &failure{cause: err}
	}
	request.Header = header
	response, err := c.http.Do(request)
	if err != nil {
		return nil, &failure{cause: err, retry: true, isUnknown: hasConnected.Load() || !hasAsked.Load()}
	}
	c.session.note(carried, response.Header.Get("Berth-Session"))
	if response.StatusCode/100 != 2 {
		return nil, readRefusal(response)
	}
	return response, nil
}

func (c *Client) authorize(ctx context.Context, header http.Header) (err error) {
	token := c.config.Token
	if c.config.TokenFunc != nil {
		if token, err = c.config.TokenFunc(ctx); err != nil {
			return fmt.Errorf("the token function has failed: %w", err)
		}
	}
	if isVisible(token) {
		header.Set("Authorization", "Bearer "+token)
	} else if token != "" {
		return errors.New("the token must be visible ASCII characters without spaces")
	}
	return nil
}

func readAll(response *http.Response) ([]byte, *failure) {
	defer response.Body.Close()
	body, err := io.ReadAll(io.LimitReader(response.Body, answerBytesMax+1))
	if err != nil {
		return nil, &failure{cause: fmt.Errorf("the answer broke off: %w", err), retry: true, isUnknown: true}
	}
	if len(body) > answerBytesMax {
		return nil, &failure{cause: errors.New("the answer is longer than 64 MiB"), isUnknown: true}
	}
	return body, nil
}

func readRefusal(response *http.Response) *failure {
	body, failed := readAll(response)
	if failed != nil {
		return failed
	}
	if !strings.HasPrefix(response.Header.Get("Content-Type"), "application/problem+json") {
		body = nil
	}
	problem := problemOf(response.StatusCode, body)
	problem.Status = response.StatusCode
	if seconds, err := strconv.ParseUint(response.Header.Get("Retry-After"), 10, 64); err == nil {
		problem.retryAfter = time.Duration(min(seconds, retryAfterMax)) * time.Second
	}
	return refusal(problem)
}

// retry has the failed attempts of a call, or of a stream since it last worked.
type retry struct {
	attempts int
	// unpaused is the number of further gateways to try at once, if nothing was sent.
	unpaused                        int
	isUnknown, canRenew, hasRenewed bool
}

func (g *gateways) newRetry() retry {
	return retry{unpaused: len(g.config.URLs) - 1, canRenew: g.config.TokenFunc != nil}
}

// judge returns the pause before the next attempt, or false to give up.
func (r *retry) judge(failed *failure) (time.Duration, bool) {
	r.isUnknown = r.isUnknown || failed.isUnknown
	// A token may have expired on its way. A second refusal in a row is final.
	r.hasRenewed = r.canRenew && !r.hasRenewed && failed.problem != nil && failed.problem.Status == 401
	if r.hasRenewed || !failed.retry {
		return 0, r.hasRenewed
	}
	r.attempts++
	// With full jitter, clients that failed together do not return together.
	pause := rand.N(min(pauseFirst<<min(r.attempts-1, 16), pauseMax))
	if failed.problem != nil {
		return failed.problem.retryAfter + pause, true
	}
	if !failed.isUnknown && r.unpaused > 0 {
		r.unpaused--
		return 0, true
	}
	return pause, true
}

// outlast logs an error that may pass, and pauses. It returns any other error, or that of the context.
func (c *Client) outlast(ctx context.Context, err error) error {
	pause := time.Second
	var refused *Refused
	if errors.As(err, &refused) && refused.Retry {
		pause = max(pause, refused.retryAfter)
	} else if !errors.As(err, new(*Unavailable)) {
		return err
	}
	if ctx.Err() == nil {
		c.config.Logger.Warn("berth: trying again", "error", err)
	}
	sleep(ctx, pause)
	return ctx.Err()
}

// sleep returns false if the context has ended.
func sleep(ctx context.Context, pause time.Duration) bool {
	await(ctx, nil, pause)
	return ctx.Err() == nil
}

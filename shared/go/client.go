// Package berth is a client of Berth. It runs commands, reads entities, and follows their changes through any of a cluster's
// gateways. "berth types --language go" adds a type for each kind.
//
// A command has an idempotency key, and is retried until its deadline. [UnknownOutcome] is the only error after which it may
// have been applied. An iterator ends after it has yielded an error.
package berth

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math"
	"math/rand/v2"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// Config has the settings of a client. Only URLs is required.
type Config struct {
	// URLs are the gateways of one cluster. Each is used until it fails.
	URLs []string
	// Token is an API key or token.
	Token string
	// TokenFunc replaces Token. It is called before each request, and a 401 is then tried once more.
	TokenFunc func(context.Context) (string, error)
	// Deadline limits a call with all its attempts, unless its context ends sooner. The default is 30 seconds.
	Deadline time.Duration
	// Attempt is the time for which a gateway may be silent in one attempt. The default is 5 seconds.
	Attempt time.Duration
	// Transport carries the requests, for example with certificates of your own. It must not repeat them.
	Transport http.RoundTripper
	// Logger hears of the outages that iterators wait through. The default is slog.Default().
	Logger *slog.Logger
}

// Client is a client of one cluster, with one session. Goroutines may share it.
type Client struct {
	*gateways
	session *session
}

type gateways struct {
	config Config
	http   *http.Client
	// current is the index of the URL in use.
	current atomic.Int32
	// numbering has the kind, id and sender of each running call that has a sequence number.
	numbering sync.Map
}

// NewClient checks the settings. Nothing is sent until the first call.
func NewClient(config Config) (*Client, error) {
	if len(config.URLs) == 0 || config.Deadline < 0 || config.Attempt < 0 {
		return nil, invalid("a client needs a URL, and its time limits must not be negative")
	}
	if config.Token != "" && !isVisible(config.Token) {
		return nil, invalid("the token must be visible ASCII characters without spaces")
	}
	urls := make([]string, len(config.URLs))
	for i, text := range config.URLs {
		u, err := url.Parse(text)
		if err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Host == "" || u.User != nil || strings.ContainsAny(text, "?#") {
			return nil, invalid("a URL must be that of a gateway, such as http://localhost:8080, without a password or query")
		}
		urls[i] = strings.TrimRight(text, "/")
	}
	config.URLs = urls
	config.Deadline = cmp.Or(config.Deadline, 30*time.Second)
	config.Attempt = cmp.Or(config.Attempt, 5*time.Second)
	config.Logger = cmp.Or(config.Logger, slog.Default())
	if usual, ok := http.DefaultTransport.(*http.Transport); ok && config.Transport == nil {
		transport := usual.Clone()
		// Each partition of a group keeps a connection.
		transport.MaxIdleConnsPerHost = 64
		config.Transport = transport
	}
	// A redirect that was followed could turn a command into a read.
	stay := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return &Client{&gateways{config: config, http: &http.Client{Transport: config.Transport, CheckRedirect: stay}}, &session{}}, nil
}

// Session returns a client with the same connections and a session of its own, such as that of one user. The token is empty, or
// an earlier result of [Client.SessionToken].
func (c *Client) Session(token string) *Client {
	return &Client{c.gateways, &session{token: token}}
}

// SessionToken describes what this session has seen. It is empty before the first answer, and if answers have overlapped.
func (c *Client) SessionToken() string {
	if token, isWhole := c.session.carry(); isWhole {
		return token
	}
	return ""
}

// avoid moves on from a gateway, unless another call that saw the same failure has done so.
func (g *gateways) avoid(index int32) {
	g.current.CompareAndSwap(index, (index+1)%int32(len(g.config.URLs)))
}

type session struct {
	mutex sync.Mutex
	token string
	// Tokens cannot be merged here, so after overlapping answers only an owner is sure to have all that the session has seen.
	hasLost bool
}

func (s *session) carry() (token string, isWhole bool) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return s.token, !s.hasLost
}

func (s *session) note(carried, answered string) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if answered != "" && answered != carried && answered != s.token {
		s.hasLost = s.hasLost || s.token != carried
		s.token = answered
	}
}

func isVisible(text string) bool {
	return text != "" && !strings.ContainsFunc(text, func(r rune) bool { return r < '!' || r > '~' })
}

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
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(call.deadline, c.config.Deadline)+call.wait)
	defer cancel()
	deadline, _ := ctx.Deadline()
	var retry retry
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
		if pause, ok := retry.judge(failed, &c.config, false); ok && pause < time.Until(deadline) && sleep(ctx, pause) {
			continue
		}
		if ctx.Err() != nil && failed.retry && !errors.Is(failed.cause, ctx.Err()) {
			failed = &failure{cause: fmt.Errorf("%w after: %v", ctx.Err(), failed.cause), retry: true}
		}
		if call.isCommand && retry.isUnknown && (failed.problem == nil || failed.problem.Outcome != "settled") {
			return &UnknownOutcome{call.key, failed.cause}
		}
		return failed.err()
	}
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
			return foreign(err)
		}
		return nil
	})
}

func foreign(err error) *failure {
	cause := fmt.Errorf("the answer does not fit; check the client's URL and the types: %w", err)
	return &failure{cause: cause, retry: true, isUnknown: true, isAstray: true}
}

// exchange sends a request once, and gives a success to read. It gives up when nothing has arrived for the time of patience.
func (c *Client) exchange(ctx context.Context, call *call, index int32, header http.Header, patience time.Duration, read reader) *failure {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	silence := time.AfterFunc(patience, func() { cancel(fmt.Errorf("the gateway was silent for %v", patience)) })
	defer silence.Stop()
	if ctx.Err() != nil {
		return &failure{cause: ctx.Err(), retry: true}
	}
	if err := c.authorize(ctx, header); err != nil {
		return &failure{cause: err, retry: true}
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
		return &failure{cause: err}
	}
	request.Header = header
	response, err := c.http.Do(request)
	if err != nil {
		return &failure{cause: err, retry: true, isUnknown: hasConnected.Load() || !hasAsked.Load()}
	}
	defer response.Body.Close()
	response.Body = watched{response.Body, silence, patience}
	c.session.note(carried, response.Header.Get("Berth-Session"))
	if response.StatusCode/100 != 2 {
		return readRefusal(response)
	}
	return read(response)
}

type reader func(*http.Response) *failure

// watched is a body whose timer runs only while a read waits.
type watched struct {
	io.ReadCloser
	silence  *time.Timer
	patience time.Duration
}

func (w watched) Read(buffer []byte) (int, error) {
	w.silence.Reset(w.patience)
	defer w.silence.Stop()
	return w.ReadCloser.Read(buffer)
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
	sleep(ctx, pause)
	return ctx.Err()
}

// sleep returns false if the context has ended.
func sleep(ctx context.Context, pause time.Duration) bool {
	await(ctx, nil, pause)
	return ctx.Err() == nil
}

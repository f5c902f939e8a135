// Package berth is a client of Berth. It runs commands, reads entities, and follows their changes through any of a cluster's
// gateways. "berth types --language go" adds a type for each kind.
//
// A command has an idempotency key, and is retried until its deadline. After [UnknownOutcome] it may have been applied, after
// [TypeMismatch] it has been, and after any other error it has not. [IsRetryable] tells whether to try later.
//
// An iterator ends after it has yielded an error.
package berth

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"net/http"
	"net/url"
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
	// Deadline limits a call with all its attempts, unless its context ends sooner. The default is 30 seconds. Beyond 256 requests
	// at once, calls wait in a queue. That wait does not count while earlier calls are being answered.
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
	session   *session
	inject    func(context.Context, http.Header)
	isSession bool
	// isMember is true for the requests of a group's member, which must still leave when the client is closed.
	isMember bool
}

type gateways struct {
	config      Config
	connections *connections
	// Calls with Until have their own queue, so that they cannot hold up the commands that they wait for.
	prompt, waiting *queue
	// current is the index of the URL in use.
	current atomic.Int32
	// numbering has the kind, id and sender of each running call that has a sequence number.
	numbering sync.Map

	// lifetime ends with Close. No member is added after that.
	lifetime     context.Context
	end          context.CancelFunc
	membersMutex sync.Mutex
	members      map[*member]bool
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
	shared := &gateways{config: config, prompt: newQueue(inFlightMax), waiting: newQueue(waitingMax), members: map[*member]bool{}}
	shared.connections = newConnections(config.Transport)
	shared.lifetime, shared.end = context.WithCancel(context.Background())
	return &Client{gateways: shared, session: &session{}}, nil
}

// Close ends all calls and iterators with [ErrClosed], makes the members of groups leave, and closes the connections. It takes at
// most 5 seconds, and returns nil. A Transport of your own stays open. On a result of [Client.Session], it does nothing.
func (c *Client) Close() error {
	if c.isSession {
		return nil
	}
	c.membersMutex.Lock()
	c.end()
	members := maps.Clone(c.members)
	c.membersMutex.Unlock()
	for member := range members {
		go member.leave()
	}
	for member := range members {
		// This waits for the first call.
		member.leave()
	}
	c.connections.close()
	return nil
}

// untilClosed returns a context that also ends when the client is closed.
func (c *Client) untilClosed(ctx context.Context) (context.Context, context.CancelFunc) {
	if c.isMember {
		return ctx, func() {}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	if c.lifetime.Err() != nil {
		cancel(ErrClosed)
	}
	forget := context.AfterFunc(c.lifetime, func() { cancel(ErrClosed) })
	return ctx, func() {
		forget()
		cancel(nil)
	}
}

// whyEnded is the error of an iterator whose context is from untilClosed, or nil if that has not ended.
func whyEnded(ctx context.Context) error {
	if context.Cause(ctx) == ErrClosed {
		return closed.err()
	}
	return ctx.Err()
}

// Session returns a client with the same connections and a session of its own, such as that of one user. The token is empty, or
// an earlier result of [Client.SessionToken].
func (c *Client) Session(token string) *Client {
	return &Client{gateways: c.gateways, session: &session{token: token}, inject: c.inject, isSession: true}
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

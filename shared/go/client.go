// Package berth is a client of Berth. It runs commands, reads entities, and follows their changes through any of a cluster's
// gateways. "berth types --language go" adds a type for each kind.
//
// A command has an idempotency key, and is retried until its deadline. [UnknownOutcome] is the only error after which it may
// have been applied. An iterator ends after it has yielded an error.
package berth

import (
	"cmp"
	"context"
	"log/slog"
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
	// Deadline limits a call with all its attempts, unless its context ends sooner. The default is 30 seconds.
	Deadline time.Duration
	// Attempt is the time that a gateway gets for one attempt. The default is 5 seconds.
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

// Close closes the idle connections. Calls and iterators end with their contexts.
func (c *Client) Close() {
	c.http.CloseIdleConnections()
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

package berth

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"net/http/httptrace"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// connections has a client's transport, and ends the connections that have fallen silent. With HTTP/2, net/http would keep using them.
type connections struct {
	http *http.Client
	// close ends the connections of a transport that the client has made itself.
	close context.CancelFunc

	mutex sync.Mutex
	// unanswered is the time for which requests have waited in vain since the last answer. Overlapping waits count once.
	unanswered   time.Duration
	countedUntil time.Time
}

func newConnections(transport http.RoundTripper) *connections {
	lifetime, end := context.WithCancel(context.Background())
	if usual, ok := http.DefaultTransport.(*http.Transport); ok && transport == nil {
		own := usual.Clone()
		own.MaxIdleConns, own.MaxIdleConnsPerHost = inFlightMax, inFlightMax
		own.DialContext = dialFor(lifetime, own.DialContext)
		transport = own
	}
	// A redirect that was followed could turn a command into a read.
	stay := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return &connections{http: &http.Client{Transport: transport, CheckRedirect: stay}, close: end}
}

// abandon closes a request's connection. A NAT or load balancer that has forgotten it has usually forgotten the idle ones too.
func (c *connections) abandon(way *route) {
	if got := way.connection.Load(); got != nil && *got != nil {
		connection := *got
		// Closing the TLS itself would first try to write to the peer.
		if secure, ok := connection.(*tls.Conn); ok {
			connection = secure.NetConn()
		}
		connection.Close()
		c.http.CloseIdleConnections()
	}
	c.noteAnswer()
}

// noteUnanswered returns the silence so far. Callers whose contexts are shorter than an attempt find a dead connection only together.
func (c *connections) noteUnanswered(sent time.Time) time.Duration {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.unanswered += min(time.Since(sent), time.Since(c.countedUntil))
	c.countedUntil = time.Now()
	return c.unanswered
}

func (c *connections) noteAnswer() {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.unanswered, c.countedUntil = 0, time.Now()
}

type dialer = func(ctx context.Context, network, address string) (net.Conn, error)

// dialFor makes connections that end with lifetime. CloseIdleConnections would miss those whose requests are just being cancelled.
func dialFor(lifetime context.Context, dial dialer) dialer {
	if dial == nil {
		dial = new(net.Dialer).DialContext
	}
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(lifetime, cancel)()
		connection, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return &ownedConnection{connection, context.AfterFunc(lifetime, func() { connection.Close() })}, nil
	}
}

type ownedConnection struct {
	net.Conn
	forget func() bool
}

func (c *ownedConnection) Close() error {
	c.forget()
	return c.Conn.Close()
}

// route tells how far a request has come.
type route struct {
	hasAsked   atomic.Bool
	connection atomic.Pointer[net.Conn]
}

func (r *route) observe(ctx context.Context) context.Context {
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn: func(string) { r.hasAsked.Store(true) },
		GotConn: func(info httptrace.GotConnInfo) { r.connection.Store(&info.Conn) },
	})
}

func (r *route) failure(err error) *failure {
	// With TLS 1.3, the client learns only after its request that the server has refused the handshake, and so has read nothing.
	var alert *net.OpError
	if errors.As(err, &alert) && alert.Op == "remote error" && strings.Contains(alert.Err.Error(), "certificate") {
		return &failure{cause: err, retry: true, isAstray: true}
	}
	isAstray := errors.As(err, new(*tls.CertificateVerificationError)) || errors.Is(err, http.ErrSchemeMismatch)
	// A transport of the user's may call neither hook. Its errors then leave the outcome unknown.
	return &failure{cause: err, retry: true, isAstray: isAstray, isUnknown: r.connection.Load() != nil || !(r.hasAsked.Load() || isAstray)}
}

package kinds

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"berth.invalid/berth"
	"berth.invalid/berth/berthtest"
)

// forgettable is a connection that a NAT may forget. It then drops all that is sent.
type forgettable struct {
	net.Conn
	isForgotten atomic.Bool
}

func (c *forgettable) Write(data []byte) (int, error) {
	if c.isForgotten.Load() {
		return len(data), nil
	}
	return c.Conn.Write(data)
}

func TestADeadHTTP2ConnectionIsLeft(t *testing.T) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ProtoMajor == 2 {
			io.WriteString(w, `{"version":1}`)
		}
	}))
	server.EnableHTTP2 = true
	server.StartTLS()
	defer server.Close()
	var last atomic.Pointer[forgettable]
	own := server.Client().Transport.(*http.Transport)
	own.DialContext = func(_ context.Context, network, address string) (net.Conn, error) {
		connection := &forgettable{Conn: must(net.Dial(network, address))}
		last.Store(connection)
		return connection, nil
	}
	tally := must(berth.NewClient(berth.Config{URLs: []string{server.URL}, Transport: own, Attempt: time.Second})).Entity("tally", "a")
	must(tally.Get(t.Context()))
	last.Load().isForgotten.Store(true)
	must(tally.Execute(t.Context(), "add", nil))

	// None of these callers waits for a whole attempt.
	last.Load().isForgotten.Store(true)
	for range 40 {
		ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		defer cancel()
		if _, err := tally.Get(ctx); err == nil {
			return
		}
	}
	t.Error("impatient callers stay on the dead connection")
}

func TestAnAppliedCommandIsNotUnknown(t *testing.T) {
	type outdated struct{ Value string }
	tally := berth.EntityOf[outdated, int](berthtest.Start(t, "kinds").Client, "tally", "a")
	done, err := tally.Execute(t.Context(), "add", TallyAdd{By: 2})
	var mismatch *berth.TypeMismatch
	if !errors.As(err, &mismatch) || !mismatch.Applied || berth.IsRetryable(err) || done.Version != 1 || done.Reply != 2 {
		t.Error(done, err)
	}
	_, err = tally.Get(t.Context())
	if !errors.As(err, &mismatch) || mismatch.Applied || berth.IsRetryable(err) || !errors.As(err, new(*berth.Unavailable)) {
		t.Error(err)
	}
}

func TestSessionsKeepTheTracing(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, `{"version":1,"state":"`+r.Header.Get("Traceparent")+`"}`)
	}))
	defer server.Close()
	type key struct{}
	client := must(berth.NewClient(berth.Config{URLs: []string{server.URL}})).WithTracing(func(ctx context.Context, header http.Header) {
		header.Set("Traceparent", ctx.Value(key{}).(string))
	})
	ctx, echo := context.WithValue(t.Context(), key{}, "span"), berth.EntityOf[string, any](client.Session(""), "echo", "a")
	if must(echo.Get(ctx)).State != "span" || must(echo.Get(ctx, berth.Traceparent("own"))).State != "own" {
		t.Error("the trace was not passed on")
	}
	client.Close()
	if _, err := echo.Get(ctx); !errors.Is(err, berth.ErrClosed) {
		t.Error(err)
	}
}

func TestAMissingClientCertificateIsFinal(t *testing.T) {
	server := httptest.NewUnstartedServer(nil)
	server.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert}
	server.StartTLS()
	defer server.Close()
	client := must(berth.NewClient(berth.Config{URLs: []string{server.URL}, Transport: server.Client().Transport}))
	if _, err := client.Entity("tally", "a").Get(t.Context()); !errors.Is(err, berth.ErrMisconfigured) {
		t.Error(err)
	}
}

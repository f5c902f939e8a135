package kinds

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net/http"
	"testing"

	"berth.invalid/berth"
)

type transport func() (*http.Response, error)

func (t transport) RoundTrip(*http.Request) (*http.Response, error) { return t() }

// FuzzStream checks that no event stream makes a watch panic or hang.
func FuzzStream(f *testing.F) {
	f.Add([]byte(": ping\n\ndata: {\"kind\":\"none\",\"id\":\"a\",\"version\":1,\"state\":{\"drawing\":{\"shape\":{\"is\":\"path\"}}}}\r\n\r\n"))
	f.Add([]byte("data: {\"problem\":{\"status\":403}}\n\nevent: problem\ndata: null\n\ndata"))
	f.Fuzz(func(t *testing.T, stream []byte) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		answer := transport(func() (*http.Response, error) {
			// The stream is still read, but no further one is opened.
			stop()
			header := http.Header{"Content-Type": {"text/event-stream"}}
			return &http.Response{StatusCode: http.StatusOK, Header: header, Body: io.NopCloser(bytes.NewReader(stream))}, nil
		})
		client := must(berth.NewClient(berth.Config{URLs: []string{"http://127.0.0.1"}, Transport: answer, Logger: slog.New(slog.DiscardHandler)}))
		var last error
		for _, last = range None(client, "a").Watch(ctx) {
		}
		if last == nil {
			t.Error("the watch has ended without an error")
		}
	})
}

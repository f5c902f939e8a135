package berth

import (
	"context"
	"net/http"
)

type traceparentKey struct{}

// ContextWithTraceparent makes all calls with the returned context continue this W3C trace. It is meant for the header of an incoming
// request, so a value that is empty or no header is ignored.
func ContextWithTraceparent(ctx context.Context, traceparent string) context.Context {
	return context.WithValue(ctx, traceparentKey{}, traceparent)
}

// WithTracing returns the same client with a function that writes the trace of each call's context into its headers. For OpenTelemetry:
//
//	client = client.WithTracing(func(ctx context.Context, header http.Header) {
//		propagation.TraceContext{}.Inject(ctx, propagation.HeaderCarrier(header))
//	})
func (c *Client) WithTracing(inject func(context.Context, http.Header)) *Client {
	tracing := *c
	tracing.inject = inject
	return &tracing
}

// Traceparent continues this W3C trace, in place of that of the context.
func Traceparent(traceparent string) Option {
	option := header("Traceparent", "Traceparent", traceparent)
	option.applies |= inGet | inHistory
	return option
}

func (c *Client) trace(ctx context.Context, header http.Header) {
	// A member's requests would make its trace endless.
	if c.isMember {
		return
	}
	if parent, _ := ctx.Value(traceparentKey{}).(string); isVisible(parent) {
		header.Set("Traceparent", parent)
	} else if c.inject != nil {
		c.inject(ctx, header)
	}
}

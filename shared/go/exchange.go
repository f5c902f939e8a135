package berth

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"strconv"
	"strings"
	"time"
)

var (
	errSilent = errors.New("the gateway was silent")
	errToken  = errors.New("the token must be visible ASCII characters without spaces")
)

// exchange sends a request once, and gives a success to read. It gives up when nothing has arrived for the time of patience.
func (c *Client) exchange(ctx context.Context, call *call, index int32, header http.Header, patience time.Duration, read reader) *failure {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	silence := time.AfterFunc(patience, func() { cancel(fmt.Errorf("%w for %v", errSilent, patience)) })
	defer silence.Stop()
	if ctx.Err() != nil {
		return &failure{cause: ctx.Err(), retry: true}
	}
	if err := c.authorize(ctx, header); err != nil {
		return &failure{cause: err, retry: err != errToken}
	}
	if call.header.Get("Traceparent") == "" {
		c.trace(ctx, header)
	}
	maps.Copy(header, call.header)
	if call.key != "" {
		// With the canonical spelling, net/http would silently repeat the request, and a refusal might answer only the second copy.
		header["idempotency-key"] = []string{call.key}
	}
	if call.body != nil || call.reads != nil {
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
	body := call.body
	if call.reads != nil {
		body, query = batchBody(call.reads, query), nil
	}
	target := strings.TrimSuffix(c.config.URLs[index]+call.path+"?"+query.Encode(), "?")
	var way route
	request, err := http.NewRequestWithContext(way.observe(ctx), call.method, target, bytes.NewReader(body))
	if err != nil {
		return &failure{cause: err}
	}
	request.Header = header
	defer func() {
		if errors.Is(context.Cause(ctx), errSilent) {
			c.connections.abandon(&way)
		}
	}()
	sent := time.Now()
	response, err := c.connections.http.Do(request)
	if err != nil {
		if ctx.Err() != nil && call.wait == 0 && !call.query.Has("until") && c.connections.noteUnanswered(sent) > patience {
			c.avoid(index)
			c.connections.abandon(&way)
		}
		return way.failure(err)
	}
	c.connections.noteAnswer()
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
		return errToken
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
	return refusalOf(response, body)
}

func refusalOf(response *http.Response, body []byte) *failure {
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

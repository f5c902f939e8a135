package berth

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"strings"
	"time"
)

// silenceMax ends a stream. Gateways send a comment at least every 15 seconds.
const silenceMax = 45 * time.Second

// briefLinesMax is the length of a stream that fails at once: a comment, a hint and a problem, each with its empty line.
const briefLinesMax = 7

// stopped ends a stream whose reader wants no more.
var stopped = &failure{}

// Watch yields the current states of up to 256 entities, and then newer ones. Versions may be skipped. After its first answer, it
// waits through outages.
func Watch[S any](ctx context.Context, client *Client, keys ...Key) iter.Seq2[Update[S], error] {
	return sequence(func(yield func(Update[S]) bool) error {
		// A new stream begins with all states. Those that have not changed are left out.
		last := map[Key][sha256.Size]byte{}
		next := func() *call {
			named := make([]map[string]any, len(keys))
			for i, key := range keys {
				named[i] = map[string]any{"kind": key.Kind, "id": key.ID}
			}
			call := newCall(http.MethodPost, "/v1/watch")
			call.setBody(map[string]any{"entities": named})
			return call
		}
		return client.listen(ctx, next, func(data []byte) *failure {
			var message struct {
				item
				Stale   bool
				Problem *Problem
			}
			if err := decode(data, &message); err != nil {
				return malformed(err)
			}
			if message.Problem != nil {
				return refusal(message.Problem)
			}
			if message.Stale {
				// Another gateway may reach the nodes.
				return &failure{cause: fmt.Errorf("the gateway cannot read %s/%s for now", message.Kind, message.ID), retry: true, isUnknown: true}
			}
			key, digest := Key{message.Kind, message.ID}, sha256.Sum256(data)
			if last[key] == digest {
				return nil
			}
			last[key] = digest
			update, err := updateOf[S](message.item)
			return deliver(update, err, yield)
		})
	})
}

// watchResults leaves out the first result of a new stream, if it equals the last one.
func watchResults[T any](ctx context.Context, c *Client, request *call, parse func([]byte) (T, error)) iter.Seq2[T, error] {
	return sequence(func(yield func(T) bool) error {
		var last []byte
		return c.listen(ctx, func() *call { return request }, func(data []byte) *failure {
			if bytes.Equal(data, last) {
				return nil
			}
			last = data
			result, err := parse(data)
			return deliver(result, err, yield)
		})
	})
}

func deliver[T any](result T, err error, yield func(T) bool) *failure {
	if err != nil {
		return cmp.Or(mismatch(err), malformed(err))
	}
	if !yield(result) {
		return stopped
	}
	return nil
}

func malformed(err error) *failure {
	return &failure{cause: fmt.Errorf("a message does not fit; check the client's URL and the types: %w", err)}
}

// listen opens one event stream after another, and passes on their messages.
func (c *Client) listen(ctx context.Context, next func() *call, receive func([]byte) *failure) error {
	ctx, cancel := c.untilClosed(ctx)
	defer cancel()
	failures, deadline, hasWorked := retry{}, time.Now().Add(c.config.Deadline), false
	for {
		index, call, lines := c.current.Load(), next(), 0
		if call.err != nil {
			return call.err
		}
		// With the second type, a gateway refuses with a status instead of an empty stream.
		header := http.Header{"Accept": {"text/event-stream, application/problem+json"}}
		failed := c.exchange(ctx, call, index, header, silenceMax, func(response *http.Response) (failed *failure) {
			lines, failed = readStream(response, receive)
			return failed
		})
		if failed == stopped {
			return nil
		}
		if ctx.Err() != nil {
			return whyEnded(ctx)
		}
		hasWorked = hasWorked || lines > 0
		if lines > briefLinesMax {
			failures = retry{}
		}
		pause, ok := failures.judge(failed, &c.config, hasWorked)
		if !ok || (!hasWorked && pause > time.Until(deadline)) {
			return failed.err()
		}
		// Gateways end healthy streams too, for example after 5 minutes.
		if failed.cause != io.EOF {
			c.config.Logger.Warn("berth: opening a stream again", "error", failed.cause)
		}
		c.avoid(index)
		sleep(ctx, pause)
	}
}

// readStream returns the number of lines that a stream has had, and why it has ended.
func readStream(response *http.Response, receive func([]byte) *failure) (lines int, failed *failure) {
	if !strings.HasPrefix(response.Header.Get("Content-Type"), "text/event-stream") {
		return 0, foreign(errors.New("it is no event stream"))
	}
	scanner := bufio.NewScanner(response.Body)
	scanner.Buffer(nil, answerBytesMax)
	event, data := "", []byte(nil)
	for failed == nil && len(data) <= answerBytesMax && scanner.Scan() {
		lines++
		switch name, value, _ := bytes.Cut(scanner.Bytes(), []byte(":")); {
		case string(name) == "data":
			data = append(append(data, value...), '\n')
		case string(name) == "event":
			event = string(bytes.TrimSpace(value))
		case len(scanner.Bytes()) == 0:
			if data != nil && event == "problem" {
				failed = refusal(problemOf(http.StatusServiceUnavailable, data))
			} else if data != nil {
				failed = receive(data)
			}
			event, data = "", nil
		}
	}
	if len(data) > answerBytesMax || errors.Is(scanner.Err(), bufio.ErrTooLong) {
		return lines, malformed(errors.New("it is longer than 64 MiB"))
	}
	return lines, cmp.Or(failed, &failure{cause: cmp.Or(scanner.Err(), io.EOF), retry: true, isUnknown: true})
}

// Filter selects from the feed. Its zero value reads all events from the start.
type Filter struct {
	Kinds  []string `json:"kind,omitempty"`
	Prefix string   `json:"prefix,omitzero"`
	// View is "events", "states" or "keys".
	View string `json:"view,omitzero"`
	// From is "start", "now" or a past time in RFC 3339. A cursor takes precedence.
	From string `json:"from,omitzero"`
	// Limit is the size of a page.
	Limit int `json:"limit,omitzero"`
	// Upcast gives events as their kind writes them today. That is the default, except after a cursor from before release 0.8.0.
	Upcast bool `json:"-"`
	// StoredForms gives events as they were stored, unless Upcast is set. They may then not match the generated types.
	StoredForms bool `json:"-"`
}

// Position is a place in the feed.
type Position struct {
	// Cursor is that of an earlier page with the same filter, or empty.
	Cursor string
	// If Partitions is not 0, only the part with the index Partition is read.
	Partition, Partitions int
}

// FeedPage is a page of the feed. Each entity's events come once, in the order of their versions.
type FeedPage struct {
	Events []Event
	// Cursor is the position after this page. Store it even if the page is empty.
	Cursor string
	// CaughtUp is true if the reader has everything that was acknowledged before its request.
	CaughtUp bool
	// RestoredTo is not zero if the cursor has passed a restore or a recovery, which may have lost events after this time.
	RestoredTo time.Time `json:",omitzero"`
}

func (p FeedPage) hasNews() bool {
	return len(p.Events) > 0 || !p.RestoredTo.IsZero()
}

// Feed yields the pages that move the cursor, even empty ones, and the first that is caught up.
// After its first answer, it waits through outages.
func (c *Client) Feed(ctx context.Context, filter Filter, start Position) iter.Seq2[FeedPage, error] {
	return sequence(func(yield func(FeedPage) bool) error {
		// The first request does not wait: if a long poll from "now" were lost, its retry would begin later, and miss events.
		position, wait, hasCaughtUp := start, 0, false
		for hasWorked := false; ; hasWorked = true {
			page, err := c.feedPage(ctx, filter, position, wait)
			// After an error too, because a gateway with too many long polls still serves requests without a wait.
			wait = 0
			if err != nil && hasWorked {
				if err = c.outlast(ctx, err); err == nil {
					continue
				}
			}
			if err != nil {
				return err
			}
			// A cursor that has only moved is news too: an older one is refused once a later deletion is forgotten.
			if (page.hasNews() || page.Cursor != position.Cursor || (page.CaughtUp && !hasCaughtUp)) && !yield(page) {
				return nil
			}
			if page.CaughtUp {
				wait, hasCaughtUp = pollSeconds, true
			} else if page.Cursor == position.Cursor {
				sleep(ctx, stallPause)
			}
			position.Cursor = page.Cursor
		}
	})
}

// feedPage uses POST, because the cursor of a large cluster does not fit into a URL.
func (c *Client) feedPage(ctx context.Context, filter Filter, position Position, wait int) (page FeedPage, err error) {
	request := struct {
		Filter
		Cursor    string `json:"cursor,omitzero"`
		Partition string `json:"partition,omitzero"`
		Wait      int    `json:"wait,omitzero"`
		Upcast    *bool  `json:"upcast,omitzero"`
	}{Filter: filter, Cursor: position.Cursor, Wait: wait}
	if filter.Upcast || filter.StoredForms {
		request.Upcast = &filter.Upcast
	}
	if position.Partition != 0 || position.Partitions != 0 {
		request.Partition = fmt.Sprintf("%d/%d", position.Partition, position.Partitions)
	}
	call := newCall(http.MethodPost, "/v1/feed")
	call.wait = time.Duration(wait) * time.Second
	call.setBody(request)
	err = c.send(ctx, call, func(_ *http.Response, body []byte) error { return decodeWith(body, "cursor", &page) })
	if err == nil && !page.RestoredTo.IsZero() {
		c.config.Logger.Warn("berth: the cluster was restored or recovered, and may have lost later events", "restoredTo", page.RestoredTo)
	}
	return page, err
}

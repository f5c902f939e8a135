package berth

import (
	"context"
	"fmt"
	"iter"
	"net/http"
	"time"
)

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
	// Upcast gives events as their kind writes them today, so that they match the generated types.
	Upcast bool `json:"upcast,omitzero"`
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
	// Cursor is the position after this page. It never expires.
	Cursor string
	// CaughtUp is true if the reader has everything that was acknowledged before its request.
	CaughtUp bool
}

// Feed yields the pages that have events, and the first that is caught up. After its first answer, it waits through outages.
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
			if (len(page.Events) > 0 || (page.CaughtUp && !hasCaughtUp)) && !yield(page) {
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
	}{Filter: filter, Cursor: position.Cursor, Wait: wait}
	if position.Partition != 0 || position.Partitions != 0 {
		request.Partition = fmt.Sprintf("%d/%d", position.Partition, position.Partitions)
	}
	call := newCall(http.MethodPost, "/v1/feed")
	call.wait = time.Duration(wait) * time.Second
	call.setBody(request)
	err = c.send(ctx, call, func(_ *http.Response, body []byte) error { return decodeWith(body, "cursor", &page) })
	return page, err
}

package berth

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"time"
)

// batchItemsMax is the most requests that a gateway takes in one batch.
const batchItemsMax = 100

// batchItem is the answer to one read of a batch.
type batchItem struct {
	Status  int
	Headers map[string]string
	Body    json.RawMessage
	// Omitted is true if the other bodies have left no room for this one.
	Omitted bool
}

// GetMany reads the states of many entities of a kind, with one request for each 100. The results have the order of the ids, and are
// no common snapshot. HasState is false for an entity that does not exist or is deleted, and any other refusal of one entity fails the
// call. The only option is [WithConsistency].
func GetMany[S any](ctx context.Context, client *Client, kind string, ids []string, options ...Option) ([]Snapshot[S], error) {
	batch := newCall(http.MethodPost, "/v1/batch/reads")
	batch.apply(inGetMany, options)
	paths, found := make([]string, len(ids)), make([]Snapshot[S], len(ids))
	for place, id := range ids {
		read := entityCall(http.MethodGet, kind, id, "")
		if read.err != nil {
			return nil, read.err
		}
		paths[place], found[place].Kind, found[place].ID = read.path, kind, id
	}

	ctx, cancel := client.untilClosed(ctx)
	defer cancel()
	// One batch after the other, so that the session stays whole.
	for first := 0; first < len(ids) && batch.err == nil; first += batchItemsMax {
		end := min(first+batchItemsMax, len(ids))
		batch.err = readBatch(ctx, client, *batch, paths[first:end], found[first:end])
	}
	if batch.err != nil {
		return nil, batch.err
	}
	return found, nil
}

// readBatch sends a batch, and then again those of its reads that have no result yet. Each is retried like a request of its own.
func readBatch[S any](ctx context.Context, client *Client, batch call, paths []string, found []Snapshot[S]) error {
	deadline := time.Now().Add(client.config.Deadline)
	var retry retry
	lacking := make([]int, len(paths))
	for place := range lacking {
		lacking[place] = place
	}

	for len(lacking) > 0 {
		sent := lacking
		lacking, batch.reads = nil, nil
		for _, place := range sent {
			batch.reads = append(batch.reads, paths[place])
		}
		items, err := client.sendBatch(ctx, &batch)
		if err != nil {
			return err
		}

		var passing *failure
		for index, item := range items {
			if item.Omitted {
				lacking = append(lacking, sent[index])
			} else if failed := readItem(item, &found[sent[index]]); failed != nil && failed.retry {
				lacking, passing = append(lacking, sent[index]), failed
			} else if failed != nil && !IsAbsent(failed.err()) {
				return failed.err()
			}
		}

		if passing != nil {
			if pause, ok := retry.judge(passing, &client.config, false); !ok || pause >= timeLeft(ctx, deadline) || !sleep(ctx, pause) {
				return cutShort(ctx, deadline, passing).err()
			}
		}
		batch.deadline = max(time.Until(deadline), time.Millisecond)
	}
	return nil
}

func (c *Client) sendBatch(ctx context.Context, batch *call) ([]batchItem, error) {
	var items []batchItem
	err := c.send(ctx, batch, func(_ *http.Response, body []byte) error {
		var answer struct{ Responses []batchItem }
		if err := json.Unmarshal(body, &answer); err != nil {
			return err
		}
		// If all were omitted, asking again would never end.
		items = answer.Responses
		if len(items) != len(batch.reads) || !slices.ContainsFunc(items, func(item batchItem) bool { return !item.Omitted }) {
			return errors.New("it does not answer the reads of its batch")
		}
		return nil
	})
	return items, err
}

// readItem sets the snapshot if the item has one.
func readItem[S any](item batchItem, snapshot *Snapshot[S]) *failure {
	response := &http.Response{StatusCode: item.Status, Header: http.Header{}}
	for name, value := range item.Headers {
		response.Header.Set(name, value)
	}
	if item.Status != http.StatusOK {
		return refusalOf(response, item.Body)
	}

	read, _, err := snapshotOf[S](response, item.Body)
	if err != nil {
		return &failure{cause: fmt.Errorf("a read of the batch has failed: %w", err)}
	}
	*snapshot = read
	return nil
}

// batchBody is the body of a batch that reads these paths, each with these parameters.
func batchBody(paths []string, query url.Values) []byte {
	requests := make([]map[string]string, len(paths))
	for place, path := range paths {
		if len(query) > 0 {
			path += "?" + query.Encode()
		}
		requests[place] = map[string]string{"method": http.MethodGet, "path": path}
	}
	// Texts can always be written.
	body, _ := json.Marshal(map[string]any{"requests": requests})
	return body
}

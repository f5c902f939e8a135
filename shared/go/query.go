package berth

import (
	"context"
	"encoding/json"
	"iter"
	"net/http"
	"slices"
	"strconv"
)

// Query selects entities of a kind. Without Where and Order it is a listing, which needs no index.
type Query struct {
	Where []Condition
	// Order is a field, with a leading "-" for descending order.
	Order string
	// Prefix is the beginning of the ids in a listing.
	Prefix string
	// Limit is the size of a page.
	Limit  int
	Cursor string
	// WithoutStates leaves the states out, which is cheaper.
	WithoutStates bool
	// Include has fields that refer to relatives, whose states the matches then have.
	Include     []string
	Consistency Consistency
	// Partial allows an answer without the entities that the index cannot hold, instead of [CodeIncomplete].
	Partial bool
}

// Key names an entity.
type Key struct{ Kind, ID string }

// Match is an entity of a query.
type Match[S any] struct {
	Update[S]
	// Fields are those of the index that was used. Numbers are [json.Number].
	Fields map[string]any
	// Included has the relatives that [Query.Include] has added to the page.
	Included map[Key]Update[json.RawMessage]
}

// Page is a page of a query. It may be short or empty although Next is set.
type Page[S any] struct {
	Entities []Match[S]
	// Next is the cursor of the next page, and empty on the last one.
	Next string
	// Unreadable is not 0 if entities may be missing, which needs [Query.Partial].
	Unreadable uint64
}

// TotalsQuery asks for counts, and for the sums, minimums and maximums of fields, by group.
type TotalsQuery struct {
	Where                []Condition
	Group, Sum, Min, Max []string
	Consistency          Consistency
	// Partial is as in [Query].
	Partial bool
}

// Totals has the groups, sorted by key.
type Totals struct {
	Groups     []Total
	Unreadable uint64
}

// Total has the totals of one group, by field. Numbers are [json.Number].
type Total struct {
	Count              uint64
	Key, Sum, Min, Max map[string]any
}

// Matches yields the entities of all pages of a query.
func Matches[S any](ctx context.Context, client *Client, kind string, query Query) iter.Seq2[Match[S], error] {
	return sequence(func(yield func(Match[S]) bool) error {
		for query := query; ; {
			page, err := ReadPage[S](ctx, client, kind, query)
			if err != nil {
				return err
			}
			for _, match := range page.Entities {
				if !yield(match) {
					return nil
				}
			}
			if query.Cursor = page.Next; page.Next == "" {
				return nil
			}
		}
	})
}

// ReadPage reads one page of a query.
func ReadPage[S any](ctx context.Context, client *Client, kind string, query Query) (Page[S], error) {
	return read(ctx, client, query.call(kind), pageOf[S])
}

// WatchQuery yields the first page of a query whenever it changes.
func WatchQuery[S any](ctx context.Context, client *Client, kind string, query Query) iter.Seq2[Page[S], error] {
	return watchResults(ctx, client, query.call(kind), pageOf[S])
}

// Totals counts the entities of a kind, and adds up their fields.
func (c *Client) Totals(ctx context.Context, kind string, query TotalsQuery) (Totals, error) {
	return read(ctx, c, query.call(kind), totalsOf)
}

// WatchTotals yields totals whenever they change.
func (c *Client) WatchTotals(ctx context.Context, kind string, query TotalsQuery) iter.Seq2[Totals, error] {
	return watchResults(ctx, c, query.call(kind), totalsOf)
}

func read[T any](ctx context.Context, c *Client, call *call, parse func([]byte) (T, error)) (result T, err error) {
	err = c.send(ctx, call, func(_ *http.Response, body []byte) (err error) {
		result, err = parse(body)
		return err
	})
	return result, err
}

func (q Query) call(kind string) *call {
	call := kindCall(http.MethodGet, "/v1/entities/", kind)
	call.consistency = q.Consistency
	if q.Partial {
		call.set("partial", "true")
	}
	call.set("order", q.Order)
	call.set("prefix", q.Prefix)
	call.set("cursor", q.Cursor)
	if q.Limit != 0 {
		call.set("limit", strconv.Itoa(q.Limit))
	}
	if call.query["include"] = slices.Clone(q.Include); !q.WithoutStates {
		call.query.Add("include", "state")
	}
	call.addConditions("where", q.Where)
	return call
}

func (q TotalsQuery) call(kind string) *call {
	call := kindCall(http.MethodGet, "/v1/totals/", kind)
	call.consistency = q.Consistency
	if q.Partial {
		call.set("partial", "true")
	}
	call.query["group"], call.query["sum"], call.query["min"], call.query["max"] = q.Group, q.Sum, q.Min, q.Max
	call.addConditions("where", q.Where)
	return call
}

func pageOf[S any](body []byte) (Page[S], error) {
	var answer struct {
		Kind, Next string
		Unreadable uint64
		Included   []item
		Entities   []struct {
			item
			Fields map[string]any
		}
	}
	if err := decodeWith(body, "entities", &answer); err != nil {
		return Page[S]{}, err
	}
	page, included := Page[S]{Next: answer.Next, Unreadable: answer.Unreadable}, map[Key]Update[json.RawMessage]{}
	for _, one := range answer.Included {
		included[Key{one.Kind, one.ID}] = Update[json.RawMessage]{one.Kind, one.ID, one.Tag, one.State, one.State != nil}
	}
	for _, found := range answer.Entities {
		found.Kind = answer.Kind
		update, err := updateOf[S](found.item)
		if err != nil {
			return Page[S]{}, err
		}
		page.Entities = append(page.Entities, Match[S]{update, found.Fields, included})
	}
	return page, nil
}

func totalsOf(body []byte) (totals Totals, err error) {
	err = decodeWith(body, "groups", &totals)
	return totals, err
}

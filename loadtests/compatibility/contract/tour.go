// The manual's REST examples with the client that openapi-generator makes for Go: one call for each curl command at the public port, in
// the API page's order. Prints a line of JSON for each, which `reported_tour.py` compares.
package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"

	"berth"
)

const streamLines = 6

// Recorder keeps what was sent and answered last.
type Recorder struct {
	Method   string            `json:"method"`
	URL      string            `json:"url"`
	Headers  map[string]string `json:"headers"`
	Body     string            `json:"body"`
	Status   int               `json:"status"`
	Answered map[string]string `json:"answered"`
	Parsed   any               `json:"parsed"`
	Lines    []string          `json:"lines"`
	follows  bool
}

// RoundTrip also reads the beginning of an event stream: generated calls return when there is nothing more to come.
func (r *Recorder) RoundTrip(request *http.Request) (*http.Response, error) {
	var body []byte
	if request.Body != nil {
		var err error
		if body, err = io.ReadAll(request.Body); err != nil {
			return nil, err
		}
		request.Body = io.NopCloser(bytes.NewReader(body))
	}
	if r.follows {
		request.Header.Set("Accept", "text/event-stream")
	}
	response, err := http.DefaultTransport.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	follows := r.follows
	*r = Recorder{Method: request.Method, URL: request.URL.String(), Headers: flat(request.Header), Body: string(body),
		Status: response.StatusCode, Answered: flat(response.Header)}
	if follows {
		lines := bufio.NewScanner(response.Body)
		for len(r.Lines) < streamLines && lines.Scan() {
			r.Lines = append(r.Lines, lines.Text())
		}
		response.Body.Close()
		response.Body = io.NopCloser(strings.NewReader(""))
	}
	return response, nil
}

func flat(headers http.Header) map[string]string {
	one := map[string]string{}
	for name, values := range headers {
		one[strings.ToLower(name)] = values[0]
	}
	return one
}

func main() {
	recorder := &Recorder{}
	configuration := berth.NewConfiguration()
	configuration.Servers = berth.ServerConfigurations{{URL: os.Args[1]}}
	configuration.HTTPClient = &http.Client{Transport: recorder}
	client := berth.NewAPIClient(configuration)
	ctx := context.Background()

	deposit := func() (any, error) {
		call := client.AccountAPI.AccountDeposit(ctx, "bob").AccountDeposit(*berth.NewAccountDeposit(1000))
		return first(call.IdempotencyKey("order-17").Execute())
	}
	getCart := func() berth.ApiGetEntityCartRequest { return client.CartAPI.GetEntityCart(ctx, "alice") }
	add := berth.NewCounterAdd()
	add.SetBy(1)
	calls := []func() (any, error){
		func() (any, error) { return first(client.CounterAPI.CounterAdd(ctx, "visits").CounterAdd(*add).Execute()) },
		func() (any, error) { return first(client.CounterAPI.GetEntityCounter(ctx, "visits").Execute()) },
		func() (any, error) { return first(client.AccountAPI.AccountOpen(ctx, "bob").Execute()) },
		deposit,
		deposit,
		func() (any, error) {
			call := client.AccountAPI.AccountWithdraw(ctx, "bob").AccountWithdraw(*berth.NewAccountWithdraw(5000))
			return first(call.Execute())
		},
		func() (any, error) {
			return first(client.AccountAPI.GetEntityAccount(ctx, "bob").Consistency("strict").Execute())
		},
		func() (any, error) {
			return first(client.CartAPI.CartAddItem(ctx, "alice").CartAddItem(*berth.NewCartAddItem(2, "tea", 450)).Execute())
		},
		func() (any, error) { return first(client.CartAPI.CartCheckout(ctx, "alice").IfMatch(`"7"`).Execute()) },
		func() (any, error) { return first(client.CartAPI.CartCheckout(ctx, "alice").IfMatch(`"1"`).Execute()) },
		func() (any, error) {
			return first(client.EntitiesAPI.GetHistory(ctx, "cart", "alice").After(0).Limit(10).Execute())
		},
		func() (any, error) { return first(getCart().Version(1).Execute()) },
		func() (any, error) {
			recorder.follows = true
			// It makes nothing of a stream, which was read on the way.
			_, _, _ = client.EntitiesAPI.GetHistory(ctx, "cart", "alice").LastEventID("1").Execute()
			return nil, nil
		},
		func() (any, error) { return first(getCart().Consistency("session").Execute()) },
		func() (any, error) {
			_, err := client.CartAPI.DeleteEntityCart(ctx, "alice").IfMatch(`"2"`).Execute()
			return nil, err
		},
		func() (any, error) { return first(getCart().Execute()) },
		func() (any, error) {
			_, err := client.CartAPI.DeleteEntityCart(ctx, "alice").Erase(true).Execute()
			return nil, err
		},
		func() (any, error) { return first(client.EntitiesAPI.GetHistory(ctx, "cart", "alice").Execute()) },
		func() (any, error) {
			return first(client.EntitiesAPI.ListEntities(ctx, "account").Prefix("b").Limit(10).Execute())
		},
		func() (any, error) { return first(client.AccountAPI.AccountOpen(ctx, "carol").Execute()) },
		func() (any, error) {
			start := berth.TransferStart{From: "bob", To: "carol", AmountCents: 300}
			return first(client.TransferAPI.TransferStart(ctx, "17").TransferStart(start).Execute())
		},
		func() (any, error) {
			return first(client.EntitiesAPI.GetHistory(ctx, "transfer", "17").After(2).Wait(10).Execute())
		},
		func() (any, error) { return first(client.AccountAPI.GetEntityAccount(ctx, "carol").Execute()) },
		// The command's own types do not let this through.
		func() (any, error) {
			wrong := map[string]any{"sku": 7, "quantity": 0, "unitPriceCents": 450}
			return first(client.EntitiesAPI.RunCommand(ctx, "cart", "dora", "add-item").Body(wrong).Execute())
		},
	}
	for number, call := range calls {
		parsed, err := call()
		var refused *berth.GenericOpenAPIError
		if errors.As(err, &refused) && refused.Model() != nil {
			parsed = refused.Model()
		} else if err != nil {
			fmt.Fprintf(os.Stderr, "call %d: %v\n", number+1, err)
			os.Exit(1)
		}
		recorder.Parsed = parsed
		if err := json.NewEncoder(os.Stdout).Encode(recorder); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
	}
}

func first[T any](parsed T, _ *http.Response, err error) (any, error) {
	return parsed, err
}

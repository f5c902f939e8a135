package kinds

import (
	"encoding/json"
	"errors"
	"net/http"
	"testing"

	"berth.invalid/berth"
)

// forbidding makes a client whose requests call during, and are then refused.
func forbidding(during func()) *berth.Client {
	answer := transport(func() (*http.Response, error) {
		during()
		return &http.Response{StatusCode: http.StatusForbidden, Body: http.NoBody}, nil
	})
	return must(berth.NewClient(berth.Config{URLs: []string{"http://127.0.0.1"}, Transport: answer}))
}

func TestSequenceNumbersMustNotOverlap(t *testing.T) {
	var client *berth.Client
	isSent := func(id, sender string, offset uint64) bool {
		_, err := client.Session("").Entity("tally", id).Execute(t.Context(), "add", nil, berth.Sequence(sender, offset, 0))
		return !errors.Is(err, berth.ErrInvalid)
	}
	requests := 0
	client = forbidding(func() {
		if requests++; requests == 1 && (isSent("a", "s", 2) || !isSent("b", "s", 1) || !isSent("a", "other", 1)) {
			t.Error("only the number of the same entity and sender must be refused")
		}
	})
	if !isSent("a", "s", 1) || !isSent("a", "s", 2) || requests != 4 {
		t.Error("numbers that follow each other must be sent", requests)
	}
}

func TestInvalidTextIsNotSent(t *testing.T) {
	const latin = "Gr\xf6\xdfe"
	requests := 0
	client := forbidding(func() { requests++ })
	bodies := []any{latin, map[string]int{latin: 1}, struct{ Notes berth.List[string] }{[]string{latin}}, json.RawMessage(`"` + latin + `"`)}
	for _, body := range bodies {
		if _, err := client.Entity("tally", "a").Execute(t.Context(), "add", body); !errors.Is(err, berth.ErrInvalid) {
			t.Errorf("%#v: %v", body, err)
		}
	}
	for _, err := range client.Entity("tally", latin).Watch(t.Context()) {
		if !errors.Is(err, berth.ErrInvalid) {
			t.Error(err)
		}
	}
	if _, err := client.Entity("tally", "a").Execute(t.Context(), "add", "\ufffd"); requests != 1 {
		t.Error("only the valid text must be sent", requests, err)
	}
}

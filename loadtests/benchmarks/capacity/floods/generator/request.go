// Reads the requests, and fills in their placeholders. ../request.py explains both.

package main

import (
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"regexp"
	"strconv"
	"sync"
)

type request struct {
	Transport, Method string
	Path, Body        template
	Headers           map[string]string
	Items             int
	Success           string
	IsStream          bool `json:"is_stream"`
	MayBeMissing      bool `json:"may_be_missing"`

	complaint sync.Once
}

func readRequests(path string) ([]*request, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	var requests []*request
	for decoder := json.NewDecoder(file); decoder.More(); {
		next := new(request)
		if err := decoder.Decode(next); err != nil {
			return nil, fmt.Errorf("line %d of %s: %w", len(requests)+1, path, err)
		}
		requests = append(requests, next)
	}
	return requests, nil
}

var placeholder = regexp.MustCompile(`<(new|[1-9][0-9]{0,8})>`)

// A template has a random number between each two of its texts.
type template struct {
	texts  []string
	bounds []int64
}

func (t *template) UnmarshalText(text []byte) error {
	t.texts = placeholder.Split(string(text), -1)
	for _, match := range placeholder.FindAllStringSubmatch(string(text), -1) {
		bound := int64(math.MaxInt64)
		if number, err := strconv.ParseInt(match[1], 10, 64); err == nil {
			bound = number
		}
		t.bounds = append(t.bounds, bound)
	}
	return nil
}

func (t *template) fill() []byte {
	var filled []byte
	for place, text := range t.texts {
		filled = append(filled, text...)
		if place < len(t.bounds) {
			filled = strconv.AppendInt(filled, rand.Int64N(t.bounds[place]), 10)
		}
	}
	return filled
}

// Clients in Go: net/http with HTTP/1.1 and HTTP/2, and Berth's own. Only the last repeats a request that may have run.
// test_protocols.py says what they print.
//
//	load URL HTTP2_URL PAUSE_SECONDS
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"berth.invalid/berth"
)

// adder adds to a counter, and returns its version.
type adder func(counter string) (uint64, error)

func main() {
	url, http2URL := os.Args[1], os.Args[2]
	pause, err := time.ParseDuration(os.Args[3] + "s")
	if err != nil {
		log.Fatal(err)
	}
	stopping, cancel := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer cancel()

	var writers sync.WaitGroup
	start := func(name string, busy, slow int, connect func() adder) {
		for number := range busy + slow {
			writers.Add(1)
			go func() {
				defer writers.Done()
				write(stopping, fmt.Sprintf("%s.%d", name, number), connect(), number >= busy, pause)
			}()
		}
	}

	// Many slow clients make it likely that one of them sends just when its connection is closed.
	start("http1", 4, 150, func() adder { return plain(url, false) })
	start("http2", 2, 20, func() adder { return plain(http2URL, true) })
	start("go", 1, 3, func() adder { return own(url) })
	go follow("go-stream.0", url, "go.0")
	writers.Wait()
}

func write(stopping context.Context, name string, add adder, isSlow bool, pause time.Duration) {
	if !isSlow {
		pause = 60 * time.Millisecond
	}
	for next := rand.N(pause); ; {
		select {
		case <-stopping.Done():
			return
		case <-time.After(next):
		}

		if version, err := add(name); err != nil {
			report(name, "failed", err.Error())
		} else {
			report(name, "version", version)
		}

		if next = pause; !isSlow {
			next = rand.N(pause)
		}
	}
}

// plain keeps one connection. Its commands have no idempotency key, because net/http would repeat those.
func plain(url string, isHTTP2 bool) adder {
	var protocols http.Protocols
	protocols.SetHTTP1(!isHTTP2)
	protocols.SetHTTP2(isHTTP2)
	protocols.SetUnencryptedHTTP2(isHTTP2)
	client := http.Client{Transport: &http.Transport{Protocols: &protocols}, Timeout: time.Minute}

	return func(counter string) (uint64, error) {
		request, err := http.NewRequest("POST", url+"/v1/entities/counter/"+counter+"/add", strings.NewReader(`{"by":1}`))
		if err != nil {
			return 0, err
		}
		request.Header = http.Header{"Content-Type": {"application/json"}, "Prefer": {"wait=30"}}

		response, err := client.Do(request)
		if err != nil {
			return 0, err
		}
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		if err != nil || response.StatusCode != http.StatusOK {
			return 0, fmt.Errorf("%s %q %v", response.Status, body, err)
		}

		var answer struct{ Version uint64 }
		err = json.Unmarshal(body, &answer)
		return answer.Version, err
	}
}

func own(url string) adder {
	client := newClient(url)
	return func(counter string) (uint64, error) {
		outcome, err := client.Entity("counter", counter).Execute(context.Background(), "add", map[string]int{"by": 1})
		return outcome.Version, err
	}
}

func follow(name, url, counter string) {
	for event, err := range newClient(url).Entity("counter", counter).Follow(context.Background()) {
		if err != nil {
			report(name, "failed", err.Error())
			return
		}
		report(name, "event", event.Version)
	}
}

func newClient(url string) *berth.Client {
	client, err := berth.NewClient(berth.Config{URLs: []string{url}})
	if err != nil {
		log.Fatal(err)
	}
	return client
}

func report(client, outcome string, detail any) {
	if err := json.NewEncoder(os.Stdout).Encode([]any{client, outcome, detail}); err != nil {
		log.Fatal(err)
	}
}

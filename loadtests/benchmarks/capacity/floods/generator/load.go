// Decides when requests start. Knows no protocol.

package main

import (
	"context"
	"time"
)

const (
	// Bounds the generator's memory. Further requests count as not sent.
	openRequestsMax = 50_000
	// Twice a gateway's deadline.
	requestTimeout = 10 * time.Second
	// Keeps a waiting client from spinning on refusals.
	failurePause = 10 * time.Millisecond
	tickInterval = 2 * time.Millisecond
)

// A client sends a request once, and returns the statuses of its items. The last status also holds for any further
// items. It calls sent once a connection has taken the request.
type client interface {
	send(ctx context.Context, request *request, sent func()) []status
}

type offer struct {
	rate    float64 // arrivals per second, whatever the answers are
	clients int     // requests that are kept open
	burst   int     // arrivals at once
}

type load struct {
	requests []*request
	clients  map[string]client
	records  *recorder

	// Only the goroutine of run uses the counts.
	started, open int
	ended         chan struct{}
}

// run follows the offers until their channel closes, and then waits for the open requests.
func (l *load) run(offers <-chan offer) {
	l.ended = make(chan struct{}, openRequestsMax)
	ticks := time.Tick(tickInterval)
	var current offer
	since, arrived := time.Now(), 0

	for offers != nil || l.open > 0 {
		select {
		case next, isOpen := <-offers:
			current, since, arrived = next, time.Now(), 0
			if !isOpen {
				offers = nil
			}
		case <-l.ended:
			l.open--
		case <-ticks:
			l.records.flush()
		}

		due := current.burst + int(current.rate*time.Since(since).Seconds())
		for ; arrived < due; arrived++ {
			l.start(0)
		}
		for l.open < min(current.clients, openRequestsMax) {
			l.start(failurePause)
		}
	}
	l.records.flush()
}

func (l *load) start(pauseAfterFailure time.Duration) {
	line := l.started % len(l.requests)
	request := l.requests[line]
	entry := record{Sent: now(), Number: uint32(l.started), Line: uint32(line), Attempts: 1}
	l.started++
	if l.open == openRequestsMax {
		l.records.add(entry, request.Items, []status{notSent})
		return
	}

	l.open++
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
		isSent := false
		statuses := l.clients[request.Transport].send(ctx, request, func() { entry.Sent, isSent = now(), true })
		cancel()
		if !isSent {
			statuses = []status{notSent}
		}

		l.records.add(entry, request.Items, statuses)
		if statuses[0] != served {
			time.Sleep(pauseAfterFailure)
		}
		l.ended <- struct{}{}
	}()
}

package berth

import (
	"context"
	"sync/atomic"
	"time"
)

const (
	// inFlightMax is as many requests as a gateway takes for one entity.
	inFlightMax = 256
	waitingMax  = 512
)

// queue limits the requests in flight, so that any number of calls needs only so many connections.
type queue struct {
	places chan struct{}
	// answered is the last time that a call of this queue got its final answer.
	answered atomic.Pointer[time.Time]
}

func newQueue(places int) *queue {
	return &queue{places: make(chan struct{}, places)}
}

// enter waits for a place, and returns false if the context or the deadline ends first. It postpones the deadline by the time in
// which earlier calls were being answered. So a long queue finishes, and an outage still ends all its calls in time.
func (q *queue) enter(ctx context.Context, deadline *time.Time) bool {
	select {
	case q.places <- struct{}{}:
		return true
	default:
	}
	began, original, hasPlace := time.Now(), *deadline, false
	for !hasPlace && ctx.Err() == nil && time.Now().Before(*deadline) {
		select {
		case q.places <- struct{}{}:
			hasPlace = true
		case <-ctx.Done():
		case <-time.After(time.Until(*deadline)):
		}
		if answered := q.answered.Load(); answered != nil && answered.After(began) {
			*deadline = original.Add(answered.Sub(began))
		}
	}
	return hasPlace
}

func (q *queue) leave(wasAnswered bool) {
	if wasAnswered {
		now := time.Now()
		q.answered.Store(&now)
	}
	<-q.places
}

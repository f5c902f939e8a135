package berth

// A member of a consumer group is a goroutine that renews the lease, and one for each partition that reads its next page.
//
//  1. A partition has one page at a time, and its cursor moves only when that page is committed or empty.
//  2. Pages are delivered only under a lease, and never from a partition that is lost or surplus.
//  3. A partition is released only while the user has no page of it.

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"iter"
	"net/http"
	"slices"
	"sync"
	"time"
)

const (
	// lease is the group's 10 seconds, less a margin for clocks that run at different rates.
	lease        = 9 * time.Second
	syncInterval = 2 * time.Second
	// Attempts are short, so that a member leaves a silent gateway for another before its lease ends.
	syncAttempt, syncDeadline = 2 * time.Second, 7 * time.Second
	// A long poll counts as idle after this time. Events that were already waiting would have ended it by then.
	idleAfter       = 500 * time.Millisecond
	redeliveryPause = time.Second
)

// Group describes a consumer group. All its members must have the same kinds, prefix and view.
type Group struct {
	Name string
	Filter
	// AcceptHistoryChanges delivers a page with HistoryChanged after a restore, in place of the error.
	AcceptHistoryChanges bool
}

// GroupPage has the next events of one partition. Unless it is committed in its turn of the loop, it comes again after a second.
type GroupPage struct {
	Events    []Event
	Partition int
	// If HistoryChanged is set, undo the partition's events after its Time, and commit the page to resume.
	HistoryChanged *Problem

	cursor string
	member *member
	slot   *slot
}

// Commit marks the page as processed. The group stores its cursor within about 2 seconds, unless the partition is lost by then.
func (p *GroupPage) Commit() {
	p.member.mutex.Lock()
	defer p.member.mutex.Unlock()
	if p.slot.page != p {
		return
	}
	for _, event := range p.Events {
		if event.Time.After(p.slot.upTo) {
			p.slot.upTo = event.Time
		}
	}
	p.slot.cursor, p.slot.page = p.cursor, nil
	signal(p.slot.wantsPage)
}

// IsHeld is false if the lease has ended or the partition is lost. Another member may then be working on the same events.
func (p *GroupPage) IsHeld() bool {
	p.member.mutex.Lock()
	defer p.member.mutex.Unlock()
	return time.Now().Before(p.slot.leaseEnd)
}

// Consume joins a group, and creates it if need be. It yields pages, at least once each, and keeps its lease while you work. The
// end of the loop stores the cursors and frees the partitions. If that fails, it is logged, and they are free when the lease ends.
func (c *Client) Consume(ctx context.Context, group Group) iter.Seq2[*GroupPage, error] {
	return sequence(func(yield func(*GroupPage) bool) error {
		// Its requests overlap, which would send the reads of the user's session to owners.
		m := &member{client: c.Session(""), group: group, name: rand.Text(), isUrgent: make(chan bool, 1), hasNews: make(chan bool, 1)}
		// The lease outlasts the user's context, so that the current page can be finished.
		background, stop := context.WithCancel(context.WithoutCancel(ctx))
		defer m.leave(context.WithoutCancel(ctx), stop)
		if err := m.sync(ctx, background, false); err != nil {
			return err
		}
		m.start(func() error { return m.keep(background) })
		for ctx.Err() == nil {
			if page, err := m.take(); err != nil {
				return err
			} else if page == nil {
				await(ctx, m.hasNews, redeliveryPause)
			} else if !yield(page) {
				return nil
			}
		}
		return ctx.Err()
	})
}

type member struct {
	client            *Client
	group             Group
	name              string
	isUrgent, hasNews chan bool
	running           sync.WaitGroup
	// mayReport is false before the member has joined, and after the group has refused it. One sync at a time uses it.
	mayReport bool

	// mutex guards the following, and the fields of all slots.
	mutex     sync.Mutex
	slots     []*slot
	delivered *GroupPage
	err       error
}

// slot is one period in which the member holds a partition.
type slot struct {
	grant
	isSurplus                     bool
	cursor                        string
	page                          *GroupPage
	leaseEnd, upTo, idle, retryAt time.Time
	wantsPage                     chan bool
	stop                          context.CancelFunc
}

type grant struct {
	Partition int    `json:"partition"`
	Epoch     uint64 `json:"epoch"`
}

type report struct {
	grant
	Cursor   string    `json:"cursor,omitzero"`
	UpTo     time.Time `json:"upTo,omitzero"`
	CaughtUp bool      `json:"caughtUp"`
	Release  bool      `json:"release"`
}

type synced struct {
	Reply struct {
		Held []struct {
			grant
			Surplus bool
		}
	}
	// State may be missing or newer than the reply, if a gateway has repeated the sync.
	State struct {
		From       string
		Partitions []struct {
			Cursor string
			Epoch  uint64
		}
	}
}

// take gives back the last page, and returns the next one, if there is one.
func (m *member) take() (*GroupPage, error) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	now := time.Now()
	if last := m.delivered; last != nil {
		if m.delivered = nil; last.slot.page == last {
			last.slot.retryAt = now.Add(redeliveryPause)
		}
		if last.slot.isSurplus {
			signal(m.isUrgent)
		}
	}
	for i, slot := range m.slots {
		if m.err == nil && slot.page != nil && !slot.isSurplus && now.Before(slot.leaseEnd) && !now.Before(slot.retryAt) {
			// It goes to the end of the line, so that a busy partition cannot starve the others.
			m.slots, m.delivered = append(slices.Delete(m.slots, i, i+1), slot), slot.page
			return slot.page, nil
		}
	}
	return nil, m.err
}

// start runs a goroutine whose error ends the membership.
func (m *member) start(work func() error) {
	m.running.Add(1)
	go func() {
		defer m.running.Done()
		err := work()
		m.mutex.Lock()
		defer m.mutex.Unlock()
		m.err = cmp.Or(m.err, err)
		signal(m.hasNews)
	}()
}

func (m *member) keep(background context.Context) error {
	for began := time.Now(); ; {
		sleep(background, stallPause)
		if await(background, m.isUrgent, syncInterval-time.Since(began)); background.Err() != nil {
			return nil
		}
		began = time.Now()
		// It is not cancelled, because it might then arrive after the one that leaves.
		if err := m.sync(context.WithoutCancel(background), background, false); err != nil {
			if err = m.client.outlast(background, err); err != nil && !errors.Is(err, context.Canceled) {
				// Cursors that were read with too few permissions must never be reported.
				m.mayReport = false
				return err
			}
		}
	}
}

func (m *member) leave(ctx context.Context, stop context.CancelFunc) {
	stop()
	if m.running.Wait(); !m.mayReport {
		return
	}
	if err := m.sync(ctx, ctx, true); err != nil {
		m.client.config.Logger.Warn("berth: cannot leave the group, so its last pages may be delivered again", "error", err)
	}
}

// sync stores the cursors and renews the lease. The readers of new partitions end with background.
func (m *member) sync(ctx, background context.Context, leave bool) error {
	call := entityCall(http.MethodPost, "berth-consumer", m.group.Name, "/sync")
	sent, group := time.Now(), m.group
	filter := map[string]any{"kinds": List[string](group.Kinds), "prefix": group.Prefix, "view": cmp.Or(group.View, "events")}
	body := map[string]any{"member": m.name, "filter": filter, "from": cmp.Or(group.From, "start"), "reports": m.reports(), "leave": leave}
	call.setBody(body)
	if call.attempt = syncAttempt; m.mayReport {
		// Otherwise a member would create a deleted group again, and read everything once more.
		call.header.Set("If-Match", "*")
	}
	if m.mayReport && !leave {
		call.deadline = syncDeadline
	}
	var answer synced
	if err := m.client.send(ctx, call, func(_ *http.Response, body []byte) error { return decodeWith(body, "held", &answer) }); err != nil {
		return err
	}
	if m.mayReport = true; leave {
		answer = synced{}
	}
	m.assign(background, answer, sent.Add(lease))
	return nil
}

func (m *member) reports() List[report] {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	var reports List[report]
	for _, slot := range m.slots {
		// A long poll that takes longer than its wait is being retried, and says nothing about the lag.
		waited := time.Since(slot.idle)
		isIdle := waited >= 0 && waited < pollSeconds*time.Second
		reports = append(reports, report{slot.grant, slot.cursor, slot.upTo, isIdle, m.canRelease(slot)})
	}
	return reports
}

func (m *member) canRelease(slot *slot) bool {
	return slot.isSurplus && (slot.page == nil || slot.page != m.delivered)
}

func (m *member) assign(background context.Context, answer synced, leaseEnd time.Time) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	for _, slot := range m.slots {
		slot.leaseEnd = time.Time{}
	}
	stored := answer.State.Partitions
	for _, held := range answer.Reply.Held {
		i := slices.IndexFunc(m.slots, func(s *slot) bool { return s.Partition == held.Partition && s.Epoch == held.Epoch })
		if i < 0 {
			// Without its stored cursor, a new partition waits for the next sync.
			if held.Partition < 0 || held.Partition >= len(stored) || stored[held.Partition].Epoch != held.Epoch {
				continue
			}
			ctx, stop := context.WithCancel(background)
			slot := &slot{grant: held.grant, cursor: stored[held.Partition].Cursor, wantsPage: make(chan bool, 1), stop: stop}
			i, m.slots = len(m.slots), append(m.slots, slot)
			m.start(func() error { return m.read(ctx, slot, answer.State.From, len(stored)) })
		}
		// Never withdrawn, because a sync that seemed to fail may have released the partition.
		m.slots[i].isSurplus, m.slots[i].leaseEnd = m.slots[i].isSurplus || held.Surplus, leaseEnd
		if m.canRelease(m.slots[i]) {
			signal(m.isUrgent)
		}
	}
	m.slots = slices.DeleteFunc(m.slots, func(slot *slot) bool {
		if slot.leaseEnd.IsZero() {
			slot.stop()
		}
		return slot.leaseEnd.IsZero()
	})
	signal(m.hasNews)
}

// read reads a partition's next page whenever the previous one is done.
func (m *member) read(ctx context.Context, slot *slot, from string, partitions int) error {
	filter := m.group.Filter
	filter.From = from
	for isCaughtUp := false; ctx.Err() == nil; {
		m.mutex.Lock()
		// Gateways allow few requests without a wait at once, and the partitions of a few members would exceed that.
		position, wait := Position{slot.cursor, slot.Partition, partitions}, 1
		if isCaughtUp {
			slot.idle, wait = time.Now().Add(idleAfter), pollSeconds
		}
		m.mutex.Unlock()
		page, err := m.client.feedPage(ctx, filter, position, wait)
		isCaughtUp = err == nil && page.CaughtUp
		if m.keepPage(slot, page, err) {
			signal(m.hasNews)
			select {
			case <-slot.wantsPage:
			case <-ctx.Done():
			}
		} else if err != nil {
			if err := m.client.outlast(ctx, err); err != nil && ctx.Err() == nil {
				return err
			}
		} else if !page.CaughtUp && page.Cursor == position.Cursor {
			sleep(ctx, stallPause)
		}
	}
	return nil
}

// keepPage returns true if the result of a read is for the user.
func (m *member) keepPage(slot *slot, page FeedPage, err error) bool {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	slot.idle = time.Time{}
	var refused *Refused
	switch {
	case errors.As(err, &refused) && refused.Resume != "" && m.group.AcceptHistoryChanges:
		slot.page = &GroupPage{nil, slot.Partition, &refused.Problem, refused.Resume, m, slot}
	case err == nil && len(page.Events) > 0:
		slot.page = &GroupPage{page.Events, slot.Partition, nil, page.Cursor, m, slot}
	case err == nil:
		slot.cursor = page.Cursor
	}
	return slot.page != nil
}

func signal(channel chan bool) {
	select {
	case channel <- true:
	default:
	}
}

func await(ctx context.Context, channel chan bool, limit time.Duration) {
	select {
	case <-channel:
	case <-ctx.Done():
	case <-time.After(limit):
	}
}

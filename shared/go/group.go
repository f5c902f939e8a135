package berth

// A member of a consumer group is a goroutine that renews the lease, and one for each partition that reads its next page.
//
//  1. A partition has one page at a time, and its cursor moves only when that page is committed or has no news.
//  2. Pages are delivered only under a lease, and never from a partition that is lost or surplus.
//  3. A partition is released only while the user has no page of it.
//  4. A commit that the group does not store is logged.

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"iter"
	"math"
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
	// Together, these outlast a failover, and do not hold up a program that stops during an outage.
	lastSyncMax, leaveMax = time.Second, 4 * time.Second
	// A long poll counts as idle after this time. Events that were already waiting would have ended it by then.
	idleAfter       = 500 * time.Millisecond
	redeliveryPause = time.Second
)

// Group describes a consumer group. All its members must have the same kinds, prefix and view. A new group needs From.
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
	// RestoredTo is not zero if a restore or a recovery may have lost events after this time. If you have processed such events,
	// read their entities again. The page may have no events.
	RestoredTo time.Time

	cursor string
	member *member
	slot   *slot
}

// Commit marks the page as processed. The group stores its cursor within about 2 seconds. If the partition is lost by then,
// the page may come again, and the client logs a warning.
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
	p.slot.commits++
	if p.slot.isLost {
		p.member.lose(p.slot)
	}
	signal(p.slot.wantsPage)
}

// IsHeld is false if the lease has ended or the partition is lost. Another member may then be working on the same events.
func (p *GroupPage) IsHeld() bool {
	p.member.mutex.Lock()
	defer p.member.mutex.Unlock()
	return time.Now().Before(p.slot.leaseEnd)
}

// Consume joins a group, and creates it if need be. It yields pages, at least once each, and keeps its lease while you work. The
// end of the loop stores the cursors and frees the partitions. If that takes over 5 seconds, it is logged, and the lease frees them.
func (c *Client) Consume(ctx context.Context, group Group) iter.Seq2[*GroupPage, error] {
	return c.ConsumeWithin(ctx, group, math.MaxInt64)
}

// ConsumeWithin is [Client.Consume] with a limit on each turn of the loop. After pageTimeout, the member leaves the group, so that
// others take over its partitions. It joins again when that turn ends.
func (c *Client) ConsumeWithin(ctx context.Context, group Group, pageTimeout time.Duration) iter.Seq2[*GroupPage, error] {
	return sequence(func(yield func(*GroupPage) bool) error {
		if pageTimeout <= 0 {
			return invalid("the time limit for a page must be positive")
		}
		ctx, cancel := c.untilClosed(ctx)
		defer cancel()
		var late *lateCommit
		for ctx.Err() == nil {
			m := c.join(ctx, group, late)
			if m == nil {
				return closed.err()
			}
			err := m.deliver(ctx, pageTimeout, yield)
			if err != nil && err == ctx.Err() && !m.mayReport {
				return &Unavailable{Err: fmt.Errorf("the member has not joined: %w", err)}
			}
			if err != errOverdue {
				return err
			}
			late = m.lateCommit()
		}
		return whyEnded(ctx)
	})
}

var errOverdue = errors.New("a page has exceeded its time limit")

// lateCommit moves a partition past an overdue page, if nobody has moved it meanwhile. A slow page would otherwise repeat for ever.
type lateCommit struct {
	start        Position
	from, cursor string
}

// lateCommit leaves the cursor at its start if the page was not committed.
func (m *member) lateCommit() *lateCommit {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	slot := m.delivered.slot
	return &lateCommit{Position{m.deliveredFrom, slot.Partition, slot.partitions}, slot.from, slot.cursor}
}

// join starts a member, or returns nil if the client is closed. Late is nil unless it joins again.
func (c *Client) join(ctx context.Context, group Group, late *lateCommit) *member {
	c.membersMutex.Lock()
	defer c.membersMutex.Unlock()
	if c.lifetime.Err() != nil {
		return nil
	}
	m := &member{group: group, name: rand.Text(), late: late, mayReport: late != nil, isUrgent: make(chan bool, 1), hasNews: make(chan bool, 1)}
	// Its requests overlap, which would send the reads of the user's session to owners.
	m.client = c.Session("")
	m.client.isMember = true
	// The lease outlasts the user's context, so that the current page can be finished.
	ctx = context.WithoutCancel(ctx)
	background, stop := context.WithCancel(ctx)
	syncing, stopSyncing := context.WithCancel(ctx)
	m.leave = sync.OnceFunc(func() {
		stop()
		// A sync that is cut off might arrive after the one that leaves, and would join again.
		defer time.AfterFunc(lastSyncMax, stopSyncing).Stop()
		m.running.Wait()
		m.reportLeaving(ctx)
		m.assign(ctx, synced{}, time.Time{})
		c.membersMutex.Lock()
		defer c.membersMutex.Unlock()
		delete(c.members, m)
	})
	c.members[m] = true
	m.start(func() error { return m.keep(syncing, background) })
	return m
}

// deliver yields pages, and leaves the group before it returns.
func (m *member) deliver(ctx context.Context, pageTimeout time.Duration, yield func(*GroupPage) bool) error {
	defer m.leave()
	overdue := time.AfterFunc(math.MaxInt64, func() {
		m.client.config.Logger.Warn("berth: a page has exceeded its time limit, so the member leaves until it is done", "group", m.group.Name)
		m.leave()
	})
	defer overdue.Stop()
	for ctx.Err() == nil {
		page, err := m.take()
		if err != nil {
			return err
		}
		if page == nil {
			await(ctx, m.hasNews, redeliveryPause)
			continue
		}
		overdue.Reset(pageTimeout)
		if !yield(page) {
			return nil
		}
		if !overdue.Stop() {
			return errOverdue
		}
	}
	return whyEnded(ctx)
}

type member struct {
	client            *Client
	group             Group
	name              string
	isUrgent, hasNews chan bool
	running           sync.WaitGroup
	// leave ends the goroutines, and frees the partitions. Further calls wait for the first.
	leave func()
	// mayReport is false before the member has joined, and after the group has refused it. One sync at a time uses it.
	mayReport bool

	// mutex guards the following, and the fields of all slots.
	mutex     sync.Mutex
	slots     []*slot
	delivered *GroupPage
	// deliveredFrom is the cursor before that page.
	deliveredFrom string
	late          *lateCommit
	err           error
}

// slot is one period in which the member holds a partition.
type slot struct {
	grant
	from                          string
	partitions                    int
	isSurplus, isLost             bool
	commits, storedCommits        int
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

	slot    *slot
	commits int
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
			m.deliveredFrom = slot.cursor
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

// keep joins the group, and renews the lease until background ends. Its requests end with syncing.
func (m *member) keep(syncing, background context.Context) error {
	for background.Err() == nil {
		began := time.Now()
		err := m.sync(syncing, background, false)
		if err != nil && m.mayReport {
			err = m.client.outlast(background, err)
		}
		if err != nil && (background.Err() == nil || !errors.Is(err, context.Canceled)) {
			// Cursors that were read with too few permissions must never be reported.
			m.mayReport = false
			return err
		}
		sleep(background, stallPause)
		await(background, m.isUrgent, syncInterval-time.Since(began))
	}
	return nil
}

func (m *member) reportLeaving(ctx context.Context) {
	m.mutex.Lock()
	for _, slot := range m.slots {
		slot.leaseEnd = time.Time{}
	}
	m.mutex.Unlock()
	if !m.mayReport {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, leaveMax)
	defer cancel()
	if err := m.sync(ctx, ctx, true); err != nil {
		m.client.config.Logger.Warn("berth: cannot leave the group, so its last pages may be delivered again", "error", err)
	}
}

// sync stores the cursors and renews the lease. The readers of new partitions end with background.
func (m *member) sync(ctx, background context.Context, leave bool) error {
	call := entityCall(http.MethodPost, "berth-consumer", m.group.Name, "/sync")
	sent, group, reports := time.Now(), m.group, m.reports()
	filter := map[string]any{"kinds": List[string](group.Kinds), "prefix": group.Prefix, "view": cmp.Or(group.View, "events")}
	body := map[string]any{"member": m.name, "filter": filter, "from": group.From, "reports": reports, "leave": leave}
	call.setBody(body)
	if call.attempt = syncAttempt; m.mayReport {
		// Otherwise a member would create a deleted group again, and read everything once more.
		call.header.Set("If-Match", "*")
		call.deadline = syncDeadline
	}
	var answer synced
	if err := m.client.send(ctx, call, func(_ *http.Response, body []byte) error { return decodeWith(body, "held", &answer) }); err != nil {
		return err
	}
	m.noteStored(reports, answer)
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
		reports = append(reports, report{slot.grant, slot.cursor, slot.upTo, isIdle, m.canRelease(slot), slot, slot.commits})
	}
	return reports
}

// noteStored finds the reports that the group has taken. It ignores those of a partition that it has given to another member.
func (m *member) noteStored(reports []report, answer synced) {
	m.mutex.Lock()
	defer m.mutex.Unlock()

	stored := answer.State.Partitions
	for _, sent := range reports {
		isStored := sent.Partition < len(stored) && stored[sent.Partition].Cursor == sent.Cursor
		for _, held := range answer.Reply.Held {
			isStored = isStored || held.grant == sent.grant
		}
		if isStored {
			sent.slot.storedCommits = sent.commits
		}
	}
}

// lose notes that a slot will never be reported again. The caller holds the mutex.
func (m *member) lose(slot *slot) {
	slot.isLost = true
	if slot.commits > slot.storedCommits {
		const message = "berth: a commit came too late: the member has given up or lost the partition, so the page may come again"
		m.client.config.Logger.Warn(message, "group", m.group.Name, "partition", slot.Partition)
	}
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
			slot.from, slot.partitions = answer.State.From, len(stored)
			if m.late != nil && m.late.from == slot.from && m.late.start == (Position{slot.cursor, slot.Partition, slot.partitions}) {
				slot.cursor = m.late.cursor
			}
			i, m.slots = len(m.slots), append(m.slots, slot)
			m.start(func() error { return m.read(ctx, slot) })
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
			m.lose(slot)
		}
		return slot.leaseEnd.IsZero()
	})
	signal(m.hasNews)
}

// read reads a partition's next page whenever the previous one is done.
func (m *member) read(ctx context.Context, slot *slot) error {
	filter := m.group.Filter
	filter.From = slot.from
	for isCaughtUp := false; ctx.Err() == nil; {
		m.mutex.Lock()
		// Gateways allow few requests without a wait at once, and the partitions of a few members would exceed that.
		position, wait := Position{slot.cursor, slot.Partition, slot.partitions}, 1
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
		slot.page = &GroupPage{nil, slot.Partition, &refused.Problem, time.Time{}, refused.Resume, m, slot}
	case err == nil && page.hasNews():
		slot.page = &GroupPage{page.Events, slot.Partition, nil, page.RestoredTo, page.Cursor, m, slot}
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

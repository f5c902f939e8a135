//! Makes requests wait while the gateway lacks processor time. Routes, kinds and families take turns.
//!
//! If a saturated gateway began all requests at once, each of their steps would wait behind thousands of others in the scheduler.
//! So the excess waits here, where it costs nothing.
//!
//! The limit on running requests falls while no thread runs out of work, and otherwise rises. So it settles where the threads are
//! just busy, whatever a request costs.
//!
//! The [cheapest requests](Excess::Held) wait for their refusals too. Each refusal frees a connection for the next request, so
//! with thousands of connections, refusing all of them on time would take the whole processor.
//!
//! Any other refusal is prompt, but counts against a [budget](super::refusals).
//!
//! A request on a new connection has cost most of its time before it gets here. So the limit also [governs](RunQueue::starting_max)
//! how many new connections the port reads from.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use berth_shared::seam::{BootInstant, Seams};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::fair_queue::{FairQueue, Number, Tenant};
use super::refusals::Refusals;
use crate::outcomes::PATIENCE_MIN;

/// The interval at which the threads are looked at.
const TICK: Duration = Duration::from_millis(100);
/// With more tasks than this waiting for a thread, the limit applies before the next tick.
const RUNNABLE_MAX: usize = 256;
const LIMIT_START: usize = 1024;
/// This many requests run however busy the threads are, so that streams cannot take the whole processor.
const LIMIT_MIN: usize = 128;
/// A request counts as running for one or two periods of this many ticks. If it takes longer, it waits for something else.
const PERIOD_TICKS: u64 = 5;
/// This many requests of each tenant may wait, however old they are.
const WAITING_MIN: usize = 32;
/// While other requests wait, one in this many turns goes to a refusal.
const TURNS_PER_REFUSAL: u64 = 8;
/// The patience of a client that has given up its wait is remembered for this long.
const PATIENCE_REMEMBERED_FOR: Duration = Duration::from_secs(10);

/// What becomes of the requests that the gateway has no time for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Excess {
    /// They are refused at once while their tenant's queue is older than `wait_max`.
    Refused,
    /// They hold up their connections. That suits requests which cost little more than a refusal, and have a connection each.
    Held,
}

/// Cheap to clone; clones share the queue.
#[derive(Clone, Debug)]
pub(crate) struct RunQueue(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    waiters_max: usize,
    wait_max: Duration,
    /// True while the limit applies, and a task adjusts it. It changes only under the lock.
    is_active: AtomicBool,
    /// The [`BootInstant`] from which a request looks at the threads, while that task does not.
    next_look: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    limit: usize,
    waiting: FairQueue<Waiter>,
    /// Those that have waited too long, and now wait for their refusal.
    overdue: VecDeque<oneshot::Sender<Grant>>,
    /// The running requests that began in this period, and in the one before.
    running: [usize; 2],
    ticks: u64,
    turns: u64,
    /// The time of the last arrival or tick.
    now: BootInstant,
    busy_period: Option<u64>,
    refused_at: Option<BootInstant>,
    refusals: Refusals,
    /// When a client has last given up its wait, and how long that had taken.
    last_leaver: Option<(BootInstant, Duration)>,
}

#[derive(Debug)]
struct Waiter {
    sender: oneshot::Sender<Grant>,
    since: BootInstant,
    until: BootInstant,
    excess: Excess,
}

#[derive(Clone, Copy, Debug)]
struct Grant {
    period: u64,
    is_served: bool,
}

/// Counts a request as waiting, and then as running, until it is dropped.
#[derive(Debug)]
pub(crate) struct Turn {
    queue: RunQueue,
    place: Place,
}

#[derive(Debug)]
enum Place {
    Running(Grant),
    Waiting(Tenant, Number, oneshot::Receiver<Grant>),
}

impl RunQueue {
    pub(super) fn new(waiters_max: usize, wait_max: Duration) -> Self {
        let (waiting, overdue, running, ticks, turns, busy_period, refused_at, last_leaver) = Default::default();
        let state = State {
            limit: LIMIT_START,
            waiting,
            overdue,
            running,
            ticks,
            turns,
            now: BootInstant(0),
            busy_period,
            refused_at,
            refusals: Refusals::new(),
            last_leaver,
        };
        let (is_active, next_look) = Default::default();
        Self(Arc::new(Shared { waiters_max, wait_max, is_active, next_look, state: Mutex::new(state) }))
    }

    /// True if a new request must [take a turn](Self::take_turn) before any work is done for it.
    pub(crate) fn applies(&self, seams: &Seams, now: BootInstant) -> bool {
        if self.is_active() || seams.spawner.runnable_tasks() > RUNNABLE_MAX {
            return true;
        }

        let advance = |next| (now.0 >= next).then_some((now + TICK).0);
        let is_due = self.0.next_look.try_update(Ordering::Relaxed, Ordering::Relaxed, advance).is_ok();
        is_due && self.0.state.lock().has_stayed_busy(seams.spawner.busy_period())
    }

    /// `None` if the turn has not come within `patience`, or if too many requests wait.
    pub(crate) async fn take_turn(
        &self,
        seams: &Seams,
        tenant: Tenant,
        patience: Duration,
        excess: Excess,
    ) -> Option<Turn> {
        let mut turn = self.join(seams, tenant, patience, excess)?;
        if let Place::Waiting(.., grant) = &mut turn.place {
            turn.place = Place::Running(grant.await.ok()?);
        }
        matches!(turn.place, Place::Running(Grant { is_served: true, .. })).then_some(turn)
    }

    /// True if a new request would be [refused](Excess::Refused) at once.
    pub(crate) fn refuses(&self, tenant: Tenant, now: BootInstant) -> bool {
        self.0.state.lock().refuses(tenant, now, self.0.wait_max)
    }

    /// Counts a refusal, and returns the time for which its connection is not to be read.
    pub(crate) fn charge_refusal(&self, now: BootInstant) -> Duration {
        if self.is_active() { self.0.state.lock().refusals.charge(now) } else { Duration::ZERO }
    }

    /// True if requests have just been refused at once.
    pub(crate) fn is_refusing(&self) -> bool {
        self.is_active() && {
            let state = self.0.state.lock();
            state.refused_at.is_some_and(|at| state.now.since(at) < self.0.wait_max)
        }
    }

    pub(crate) fn is_active(&self) -> bool {
        self.0.is_active.load(Ordering::Relaxed)
    }

    /// Limit on the new connections whose first request has not ended. It lets as many wait here as run, and only a few while the
    /// queue is about to outlast its clients. Each connection that is kept makes the queue longer.
    pub(crate) fn starting_max(&self) -> usize {
        if !self.is_active() {
            return usize::MAX;
        }
        let state = self.0.state.lock();
        if state.tries_patience() { state.limit / 4 } else { state.limit.saturating_mul(2) }
    }

    /// True if the threads have been busy for most of the recent ticks.
    pub(crate) fn is_saturated(&self) -> bool {
        self.0.state.lock().limit <= LIMIT_START / 2
    }

    /// Makes [`Self::is_saturated`] true, although no request has to wait.
    #[cfg(test)]
    pub(crate) fn pretend_saturation(&self) {
        self.0.state.lock().limit = LIMIT_MIN;
    }

    /// Makes every request wait for a turn that never comes.
    #[cfg(test)]
    pub(crate) fn pretend_standstill(&self) {
        self.0.is_active.store(true, Ordering::Relaxed);
        self.0.state.lock().limit = 0;
    }

    pub(crate) fn len(&self) -> usize {
        self.0.state.lock().len()
    }

    fn join(&self, seams: &Seams, tenant: Tenant, patience: Duration, excess: Excess) -> Option<Turn> {
        let now = seams.clock.now();
        let mut state = self.0.state.lock();
        state.now = now;
        if !self.0.is_active.swap(true, Ordering::Relaxed) {
            seams.spawner.spawn(self.clone().adjust(seams.clone()));
        }

        let place = if state.has_room() {
            state.running[0] += 1;
            Place::Running(Grant { period: state.period(), is_served: true })
        } else if excess == Excess::Refused && state.refuses(tenant, now, self.0.wait_max) {
            return None;
        } else if state.len() + state.waiting.len_of(tenant) / 8 < self.0.waiters_max {
            // The longest queue has left the last places to the others.
            let (sender, grant) = oneshot::channel();
            let waiter = Waiter { sender, since: now, until: now + patience, excess };
            Place::Waiting(tenant, state.waiting.push(tenant, waiter), grant)
        } else {
            return None;
        };
        Some(Turn { queue: self.clone(), place })
    }

    async fn adjust(self, seams: Seams) {
        loop {
            seams.spawner.sleep(TICK).await;
            let mut state = self.0.state.lock();
            let is_busy = state.has_stayed_busy(seams.spawner.busy_period());
            state.tick(is_busy, seams.clock.now());

            if !is_busy && state.limit >= LIMIT_START && state.len() == 0 {
                state.limit = LIMIT_START;
                return self.0.is_active.store(false, Ordering::Relaxed);
            }
        }
    }
}

impl State {
    fn len(&self) -> usize {
        self.waiting.len() + self.overdue.len()
    }

    fn period(&self) -> u64 {
        self.ticks / PERIOD_TICKS
    }

    fn has_room(&self) -> bool {
        self.running[0] + self.running[1] < self.limit
    }

    /// A long queue is there for bursts. Once requests are refused, a short one keeps the threads just as busy.
    fn refuses(&mut self, tenant: Tenant, now: BootInstant, wait_max: Duration) -> bool {
        let is_refusing = self.refused_at.is_some_and(|at| now.since(at) < wait_max);
        let wait_max = if is_refusing { wait_max / 8 } else { wait_max };
        let is_old = |first: &Waiter| now.since(first.since) > wait_max;

        let refuses = self.waiting.len_of(tenant) >= WAITING_MIN && self.waiting.first_of(tenant).is_some_and(is_old);
        if refuses {
            self.refused_at = Some(now);
        }
        refuses
    }

    /// True if the next request has waited half as long as a client that has recently given up.
    fn tries_patience(&self) -> bool {
        let (Some((left_at, patience)), Some((_, next))) = (self.last_leaver, self.waiting.peek()) else {
            return false;
        };
        self.now.since(left_at) < PATIENCE_REMEMBERED_FOR && self.now.since(next.since) > patience / 2
    }

    fn leave(&mut self, tenant: Tenant, number: Number) {
        let waited = self.waiting.remove(tenant, number).map(|waiter| self.now.since(waiter.since));
        if let Some(waited) = waited.filter(|waited| *waited >= PATIENCE_MIN) {
            self.last_leaver = Some((self.now, waited));
        }
    }

    fn has_stayed_busy(&mut self, busy_period: Option<u64>) -> bool {
        std::mem::replace(&mut self.busy_period, busy_period) == busy_period && busy_period.is_some()
    }

    fn tick(&mut self, is_busy: bool, now: BootInstant) {
        self.limit = if is_busy { LIMIT_MIN.max(self.limit * 3 / 4) } else { self.limit + self.limit / 8 };
        (self.ticks, self.now) = (self.ticks + 1, now);
        self.refusals.tick(TICK);
        if self.ticks.is_multiple_of(PERIOD_TICKS) {
            self.running = [0, self.running[0]];
        }
        self.release();
    }

    fn finish(&mut self, grant: Grant) {
        let age = (self.period() - grant.period) as usize;
        if let Some(running) = self.running.get_mut(age) {
            *running -= 1;
        }
        if grant.is_served {
            self.refusals.count_served();
        }
        self.release();
    }

    fn release(&mut self) {
        while self.has_room()
            && let Some((waiter, is_served)) = self.next()
        {
            if waiter.send(Grant { period: self.period(), is_served }).is_ok() {
                self.running[0] += 1;
                self.turns += 1;
            }
        }
    }

    /// Also says whether that waiter is to be served.
    fn next(&mut self) -> Option<(oneshot::Sender<Grant>, bool)> {
        let now = self.now;
        while let Some(waiter) = self.waiting.take_next_if(|waiter| now > waiter.until) {
            // The others learn of their refusal when their sender is dropped.
            if waiter.excess == Excess::Held {
                self.overdue.push_back(waiter.sender);
            }
        }

        let is_turn_of_refusal = self.turns.is_multiple_of(TURNS_PER_REFUSAL) || self.waiting.len() == 0;
        if is_turn_of_refusal && let Some(waiter) = self.overdue.pop_front() {
            return Some((waiter, false));
        }
        self.waiting.pop().map(|(_, waiter)| (waiter.sender, true))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut state = self.queue.0.state.lock();
        match &mut self.place {
            Place::Running(grant) => state.finish(*grant),
            Place::Waiting(tenant, number, grant) => {
                // An overdue waiter stays in its queue, and must get no turn.
                grant.close();
                match grant.try_recv() {
                    Ok(grant) => state.finish(grant),
                    Err(_) => state.leave(*tenant, *number),
                }
            }
        }
    }
}

#[cfg(test)]
mod floods;

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    const PATIENCE: Duration = Duration::from_millis(500);

    /// The queue of a gateway whose threads stay busy. Only the test makes it tick.
    pub(super) fn saturated(waiters_max: usize) -> RunQueue {
        let queue = RunQueue::new(waiters_max, PATIENCE / 2);
        queue.0.is_active.store(true, Ordering::Relaxed);
        tick(&queue, 2 * PERIOD_TICKS, true);
        queue
    }

    pub(super) fn tick(queue: &RunQueue, count: u64, is_busy: bool) {
        (0..count).for_each(|_| queue.0.state.lock().tick(is_busy, BootInstant(0)));
    }

    #[tokio::test(start_paused = true)]
    async fn busy_threads_get_requests_only_as_others_end() {
        let (seams, queue) = (Seams::simulated(1), saturated(1000));
        let mut turns: Vec<_> = (0..500).map(|_| queue.join(&seams, 1, PATIENCE, Excess::Held).unwrap()).collect();
        assert!(queue.is_saturated() && queue.applies(&seams, seams.clock.now()));
        assert_eq!(queue.len(), 500 - LIMIT_MIN);

        turns.drain(..5);
        turns.truncate(400);
        assert_eq!(queue.len(), 400 - LIMIT_MIN);
        tick(&queue, 2 * PERIOD_TICKS, true);
        assert_eq!(queue.len(), 400 - 2 * LIMIT_MIN, "long polls keep nobody out");
        tick(&queue, 7, false);
        assert_eq!(queue.len(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_quiet_route_passes_a_flood() {
        let (seams, queue) = (Seams::simulated(1), saturated(1000));
        let mut flood: Vec<_> = std::iter::from_fn(|| queue.join(&seams, 1, PATIENCE, Excess::Held)).collect();
        let end_two = async { drop(flood.drain(..2)) };

        let quiet = seams.spawner.timeout(PATIENCE, queue.take_turn(&seams, 2, PATIENCE, Excess::Held));
        assert!(futures_util::future::join(quiet, end_two).await.0.flatten().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_queue_refuses_at_once_unless_it_holds() {
        let (seams, queue) = (Seams::simulated(1), saturated(1000));
        let join = |tenant, excess| queue.join(&seams, tenant, PATIENCE, excess);
        let _burst: Vec<_> = (0..500).map(|_| join(1, Excess::Refused).unwrap()).collect();

        seams.spawner.sleep(PATIENCE).await;
        assert!(join(1, Excess::Refused).is_none());
        assert!(join(1, Excess::Held).is_some() && join(2, Excess::Refused).is_some());
    }

    /// Each client sends its next request as soon as it has an answer. A refusal takes as long as a success.
    #[tokio::test(start_paused = true)]
    async fn refusals_leave_most_turns_to_others() {
        let (seams, queue, outcomes) = (Seams::simulated(1), saturated(4000), Mutex::new([0, 0]));
        let client = async |_| {
            while outcomes.lock().iter().sum::<u32>() < 10_000 {
                let turn = queue.take_turn(&seams, 1, PATIENCE, Excess::Held).await;
                outcomes.lock()[usize::from(turn.is_some())] += 1;
                seams.spawner.sleep(Duration::from_millis(128)).await;
            }
        };
        join_all((0..2000).map(client)).await;

        let [refused, served] = *outcomes.lock();
        assert!(served > 8000 && refused > 1000, "{served} served, {refused} refused");
    }

    #[tokio::test(start_paused = true)]
    async fn the_limit_ends_once_threads_are_idle() {
        let (seams, queue) = (Seams::simulated(1), RunQueue::new(5000, PATIENCE));
        let turns = join_all((0..1500).map(|_| queue.take_turn(&seams, 1, PATIENCE, Excess::Held))).await;
        assert!(turns.iter().all(Option::is_some) && !queue.applies(&seams, seams.clock.now()));
    }

    #[tokio::test]
    async fn a_thread_that_never_rests_is_noticed() {
        let (seams, queue) = (Seams::system(), RunQueue::new(1, PATIENCE));
        let applies_at = |ticks| queue.applies(&seams, BootInstant(0) + TICK * ticks);
        assert_eq!([0, 1].map(applies_at), [false, true]);

        seams.spawner.sleep(TICK).await;
        assert!(!applies_at(2));
    }
}

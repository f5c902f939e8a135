//! Makes requests wait in order of arrival while the gateway lacks processor time.
//!
//! A refusal costs a gateway almost as much as a success, so a saturated one cannot help itself by refusing. And if it began
//! all requests at once, each of their steps would wait behind thousands of others in the scheduler. So the excess waits here,
//! where it costs nothing, and holds up its clients' connections.
//!
//! Refusals wait for their turn too. Each one frees a connection for the next request, so with thousands of connections,
//! refusing every late request on time would take the whole processor.
//!
//! No number of requests is released per turn of the scheduler. Tokio prefers a worker's own queue to the tasks that have
//! overflowed from it, so the releasing task can have many turns while those have none.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use berth_shared::seam::{BootInstant, Seams};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

/// New requests wait while more tasks than this wait for a thread.
const RUNNABLE_MAX: usize = 256;
/// This many requests run however many tasks wait, so that busy streams cannot take the whole processor.
const RUNNING_MIN: usize = 128;
/// Those may all be stuck at one node. So after a pause of this length, a few more are released.
const PAUSE_MAX: Duration = Duration::from_millis(100);
const RELEASED_AFTER_PAUSE: usize = 16;
/// While other requests wait, one in this many turns goes to a refusal.
const TURNS_PER_REFUSAL: u64 = 8;

/// Cheap to clone; clones share the queue.
#[derive(Clone, Debug)]
pub(crate) struct RunQueue {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    waiters_max: usize,
    /// A longer wait is reported as overload.
    latency_target: Duration,
    /// The permits of the gateway's requests in flight, and their number.
    permits: (Arc<Semaphore>, usize),
    /// True while the task that releases the waiters runs. It changes only under the lock of `waiters`.
    is_in_use: AtomicBool,
    waiters: Mutex<Waiters>,
    overloaded_at: Mutex<Option<BootInstant>>,
}

#[derive(Debug, Default)]
struct Waiters {
    /// In order of arrival, each with the end of its patience.
    waiting: VecDeque<(oneshot::Sender<Turn>, BootInstant)>,
    /// Those that have waited too long, and now wait for their refusal.
    overdue: VecDeque<oneshot::Sender<Turn>>,
    turns: u64,
    released_at: Option<BootInstant>,
    /// Each [`Turn`] has a clone, so this counts the requests that are released, but have not run since.
    unused_turns: Arc<()>,
}

#[derive(Debug)]
struct Turn {
    is_served: bool,
    _counted: Arc<()>,
}

impl RunQueue {
    /// None of the `permits` may be taken yet.
    pub(super) fn new(waiters_max: usize, latency_target: Duration, permits: &Arc<Semaphore>) -> Self {
        let (is_in_use, waiters, overloaded_at) = Default::default();
        let permits = (permits.clone(), permits.available_permits());
        Self { shared: Arc::new(Shared { waiters_max, latency_target, permits, is_in_use, waiters, overloaded_at }) }
    }

    /// True while requests wait.
    pub(crate) fn is_in_use(&self) -> bool {
        self.shared.is_in_use.load(Ordering::Relaxed)
    }

    /// True if a new request must [wait](Self::wait) before any work is done for it.
    pub(crate) fn must_wait(&self, seams: &Seams) -> bool {
        self.is_in_use() || seams.spawner.runnable_tasks() > RUNNABLE_MAX
    }

    /// Waits for the request's turn. False if that has not come within `patience`, or if too many requests wait.
    pub(crate) async fn wait(&self, seams: &Seams, patience: Duration) -> bool {
        let began = seams.clock.now();
        let is_served = match self.join(seams, began + patience) {
            Some(turn) => turn.await.is_ok_and(|turn| turn.is_served),
            None => false,
        };

        let now = seams.clock.now();
        if !is_served || now.since(began) > self.shared.latency_target {
            *self.shared.overloaded_at.lock() = Some(now);
        }
        is_served
    }

    /// The last time that a request was refused here, or had waited for longer than the latency target.
    pub(super) fn overloaded_at(&self) -> Option<BootInstant> {
        *self.shared.overloaded_at.lock()
    }

    pub(crate) fn len(&self) -> usize {
        self.shared.waiters.lock().len()
    }

    fn join(&self, seams: &Seams, until: BootInstant) -> Option<oneshot::Receiver<Turn>> {
        let mut waiters = self.shared.waiters.lock();
        if waiters.len() >= self.shared.waiters_max {
            return None;
        }

        let (sender, turn) = oneshot::channel();
        waiters.waiting.push_back((sender, until));
        if !self.shared.is_in_use.swap(true, Ordering::Relaxed) {
            let (queue, spawner, clock) = (self.clone(), seams.spawner, seams.clock.clone());
            spawner.spawn(async move {
                while queue.release(spawner.runnable_tasks(), clock.now()) {
                    tokio::task::yield_now().await;
                }
            });
        }
        Some(turn)
    }

    /// Releases as many waiters as there is room for. Returns whether any are left.
    fn release(&self, runnable: usize, now: BootInstant) -> bool {
        let mut waiters = self.shared.waiters.lock();
        let (permits, most) = &self.shared.permits;
        let running = most - permits.available_permits() + Arc::strong_count(&waiters.unused_turns) - 1;

        let mut room = RUNNABLE_MAX.saturating_sub(runnable).max(RUNNING_MIN.saturating_sub(running));
        if waiters.released_at.is_none_or(|at| now.since(at) >= PAUSE_MAX) {
            room = room.max(RELEASED_AFTER_PAUSE);
        }
        while room > 0 && waiters.release_next(now) {
            room -= 1;
        }

        let is_in_use = waiters.len() > 0;
        self.shared.is_in_use.store(is_in_use, Ordering::Relaxed);
        is_in_use
    }
}

impl Waiters {
    fn len(&self) -> usize {
        self.waiting.len() + self.overdue.len()
    }

    /// Gives the next turn to a waiter that has not given up. False if there is none.
    fn release_next(&mut self, now: BootInstant) -> bool {
        while let Some((waiter, is_served)) = self.next(now) {
            if waiter.send(Turn { is_served, _counted: self.unused_turns.clone() }).is_ok() {
                self.turns += 1;
                self.released_at = Some(now);
                return true;
            }
        }
        false
    }

    /// Also says whether that waiter is to be served.
    fn next(&mut self, now: BootInstant) -> Option<(oneshot::Sender<Turn>, bool)> {
        while let Some((waiter, _)) = self.waiting.pop_front_if(|(_, until)| now > *until) {
            self.overdue.push_back(waiter);
        }

        let is_turn_of_refusal = self.turns.is_multiple_of(TURNS_PER_REFUSAL) || self.waiting.is_empty();
        if is_turn_of_refusal && let Some(waiter) = self.overdue.pop_front() {
            return Some((waiter, false));
        }
        self.waiting.pop_front().map(|(waiter, _)| (waiter, true))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::{join, join_all};

    use super::*;

    const TARGET: Duration = Duration::from_millis(500);
    const START: BootInstant = BootInstant(0);
    const CROWDED: usize = 10 * RUNNABLE_MAX;

    /// A queue whose waiters only the test releases, and its permits.
    fn held(waiters_max: usize) -> (RunQueue, Arc<Semaphore>) {
        let permits = Arc::new(Semaphore::new(1000));
        let queue = RunQueue::new(waiters_max, TARGET, &permits);
        queue.shared.is_in_use.store(true, Ordering::Relaxed);
        (queue, permits)
    }

    #[tokio::test(start_paused = true)]
    async fn waiters_leave_in_order_as_room_allows() {
        let (seams, (queue, _)) = (Seams::simulated(1), held(1000));
        let mut turns: Vec<_> = (0..500).map(|_| queue.join(&seams, START + TARGET).unwrap()).collect();
        turns.drain(..50);
        let mut released =
            || (1..).zip(&mut turns).filter_map(|(place, turn)| turn.try_recv().ok().map(|_| place)).max();

        assert!(queue.release(CROWDED, START));
        assert_eq!(released(), Some(RUNNING_MIN), "those that gave up do not count");
        assert!(queue.release(RUNNABLE_MAX - 200, START) && queue.must_wait(&seams));
        assert_eq!(released(), Some(RUNNING_MIN + 200));
        assert!(!queue.release(0, START) && !queue.must_wait(&seams));
    }

    #[tokio::test(start_paused = true)]
    async fn a_crowded_scheduler_gets_requests_only_as_others_end() {
        let (seams, (queue, permits)) = (Seams::simulated(1), held(1000));
        let mut turns: Vec<_> = (0..500).map(|_| queue.join(&seams, START + TARGET).unwrap()).collect();
        let released_until = |now| {
            for _ in 0..100 {
                queue.release(CROWDED, now);
            }
            500 - queue.len()
        };
        assert_eq!(released_until(START), RUNNING_MIN);

        let mut in_flight: Vec<_> = turns.drain(..RUNNING_MIN).map(|_| permits.try_acquire().unwrap()).collect();
        assert_eq!(released_until(START), RUNNING_MIN);
        in_flight.truncate(RUNNING_MIN - 5);
        assert_eq!(released_until(START), RUNNING_MIN + 5);
        assert_eq!(released_until(START + PAUSE_MAX), RUNNING_MIN + 5 + RELEASED_AFTER_PAUSE);
    }

    /// Each client sends its next request as soon as it has an answer. A refusal takes as long as a success.
    #[tokio::test(start_paused = true)]
    async fn refusals_leave_most_turns_to_others() {
        let (seams, (queue, _), answer_time) = (Seams::simulated(1), held(2000), TARGET / 500);
        let mut clients: Vec<_> = (0..2000).map(|_| queue.join(&seams, START + TARGET).unwrap()).collect();
        let (mut now, mut served, mut refused) = (START, 0, 0);

        while served + refused < 20_000 {
            queue.release(CROWDED, now);
            for client in &mut clients {
                let Ok(turn) = client.try_recv() else { continue };
                *(if turn.is_served { &mut served } else { &mut refused }) += 1;
                now = now + answer_time;
                *client = queue.join(&seams, now + TARGET).unwrap();
            }
        }
        assert!(served > 17_000 && refused > 2000, "{served} served, {refused} refused");
    }

    #[tokio::test(start_paused = true)]
    async fn long_or_crowded_waits_end_in_refusals() {
        let (seams, (queue, _)) = (Seams::simulated(1), held(1));
        let began = seams.clock.now();
        let release_late = async {
            assert!(!queue.wait(&seams, TARGET).await);
            assert_eq!(queue.overloaded_at(), Some(began), "a full queue refuses at once");
            seams.spawner.sleep(2 * TARGET).await;
            assert!(!queue.release(0, seams.clock.now()));
        };

        assert!(!join(queue.wait(&seams, TARGET), release_late).await.0);
        assert_eq!(queue.overloaded_at(), Some(began + 2 * TARGET));
    }

    #[tokio::test(start_paused = true)]
    async fn short_waits_are_no_overload() {
        let (seams, queue) = (Seams::simulated(1), RunQueue::new(5000, TARGET, &Arc::new(Semaphore::new(1))));
        let turns = join_all((0..2000).map(|_| queue.wait(&seams, TARGET))).await;

        assert!(turns.into_iter().all(|is_served| is_served));
        assert_eq!((queue.overloaded_at(), queue.is_in_use()), (None, false));
    }
}

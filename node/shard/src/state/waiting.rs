//! Requests that wait until a shard has applied more: reads at lagging replicas, long polls and the feed. Applying wakes them,
//! so that they need not poll.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use berth_shared::ids::LogIndex;
use berth_shared::key::EntityKey;

/// The condition that a request waits for. Indexes sort first, so that all reached ones form a range.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Awaited {
    /// The entry is applied.
    Index(LogIndex),
    /// The entity has another event.
    Entity(EntityKey),
    /// An entity of the family with this [hash](EntityKey::hash64) has another event. Families sort last.
    Family(u64),
}

/// The waiters of one shard. Callers bound their number.
#[derive(Debug, Default)]
pub struct Waiting {
    /// Invariant: the number of live waiters and watchers. If it is 0, applying takes no lock.
    count: AtomicUsize,
    state: Mutex<State>,
    closing: Notify,
}

#[derive(Debug, Default)]
struct State {
    is_closed: bool,
    places: BTreeMap<Awaited, Place>,
    /// By the number of their watcher.
    interests: BTreeMap<u64, Interest>,
    watchers_made: u64,
}

/// Selects entities. It runs while entries are applied, so it must be quick.
pub type Concerns = Box<dyn Fn(&EntityKey) -> bool + Send>;

/// The entities that a watcher waits for.
struct Interest {
    concerns: Concerns,
    changed: Arc<Notify>,
}

/// A registered reader of the feed. Dropping it ends the registration.
#[derive(Debug)]
pub struct Watcher {
    waiting: Arc<Waiting>,
    number: u64,
}

/// All waiters for the same condition.
#[derive(Debug, Default)]
struct Place {
    wake: watch::Sender<()>,
    waiters: usize,
}

/// A registered waiter. Dropping it ends the registration.
#[derive(Debug)]
pub struct Waiter {
    waiting: Arc<Waiting>,
    awaited: Awaited,
    woken: watch::Receiver<()>,
}

impl Waiting {
    /// Registers a waiter; `None` if the replica is closed. A caller that reads the shard afterwards misses nothing: it sees
    /// what was applied before, and is woken by what is applied later.
    pub fn begin(self: &Arc<Self>, awaited: Awaited) -> Option<Waiter> {
        let woken = {
            let mut state = self.state.lock();
            if state.is_closed {
                return None;
            }
            self.count.fetch_add(1, Ordering::SeqCst);
            let place = state.places.entry(awaited.clone()).or_default();
            place.waiters += 1;
            place.wake.subscribe()
        };
        Some(Waiter { waiting: self.clone(), awaited, woken })
    }

    /// Notifies `changed` of events of the entities that `concerns` selects. Many shards may share one `changed`. As with
    /// [`Self::begin`], a caller that reads the shard afterwards misses nothing.
    pub fn watch(self: &Arc<Self>, concerns: Concerns, changed: Arc<Notify>) -> Watcher {
        let mut state = self.state.lock();
        self.count.fetch_add(1, Ordering::SeqCst);
        state.watchers_made += 1;
        let number = state.watchers_made;
        state.interests.insert(number, Interest { concerns, changed });
        Watcher { waiting: self.clone(), number }
    }

    /// Wakes those who wait for `index` or an earlier one, or for an event of one of `entities`. To be called once readers can
    /// see them.
    pub fn applied<'a>(&self, index: LogIndex, entities: impl Iterator<Item = &'a EntityKey>) {
        if self.count.load(Ordering::SeqCst) == 0 {
            return;
        }
        let state = self.state.lock();
        let reached = state.places.range(..=Awaited::Index(index)).map(|(_, place)| place);
        reached.for_each(|place| place.wake.send_modify(|()| {}));
        let mut unwoken: Vec<&Interest> = state.interests.values().collect();
        let has_families = matches!(state.places.last_key_value(), Some((Awaited::Family(_), _)));
        for entity in entities {
            unwoken
                .extract_if(.., |interest| (interest.concerns)(entity))
                .for_each(|interest| interest.changed.notify_one());
            let family = has_families.then(|| Awaited::Family(entity.hash64()));
            let awaited = family.into_iter().chain([Awaited::Entity(entity.clone())]);
            for place in awaited.filter_map(|awaited| state.places.get(&awaited)) {
                place.wake.send_modify(|()| {});
            }
        }
    }

    /// Wakes all waiters, because any condition may have changed.
    pub fn wake_all(&self) {
        let state = self.state.lock();
        state.places.values().for_each(|place| place.wake.send_modify(|()| {}));
        state.interests.values().for_each(|interest| interest.changed.notify_one());
    }

    /// Closes a replica that is about to go: wakes all waiters and refuses new ones. Reads after this may miss data that was
    /// there.
    pub fn close(&self) {
        self.state.lock().is_closed = true;
        self.wake_all();
        self.closing.notify_waiters();
    }

    /// Returns once the replica is closed.
    pub async fn closed(&self) {
        let closing = self.closing.notified();
        if !self.is_closed() {
            closing.await;
        }
    }

    pub fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    /// Number of waiters and watchers.
    pub fn len(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl Waiter {
    /// Returns once there is something new to look at since this waiter was registered, or since the last return.
    pub async fn woken(&mut self) {
        // Never fails, because the sender lives as long as its waiters.
        let _ = self.woken.changed().await;
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let mut state = self.waiting.state.lock();
        self.waiting.count.fetch_sub(1, Ordering::SeqCst);
        if let Some(place) = state.places.get_mut(&self.awaited) {
            place.waiters -= 1;
            if place.waiters == 0 {
                state.places.remove(&self.awaited);
            }
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let mut state = self.waiting.state.lock();
        self.waiting.count.fetch_sub(1, Ordering::SeqCst);
        state.interests.remove(&self.number);
    }
}

impl fmt::Debug for Interest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Interest").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn entity(id: &str) -> EntityKey {
        EntityKey::new("counter", id).unwrap()
    }

    fn is_woken(waiter: &mut Waiter) -> bool {
        waiter.woken().now_or_never().is_some()
    }

    #[test]
    fn only_those_are_woken_who_wait_for_what_was_applied() {
        let waiting = Arc::new(Waiting::default());
        let mut begin = |awaited| waiting.begin(awaited).unwrap();
        let mut waiters =
            [Awaited::Index(5), Awaited::Index(6), Awaited::Entity(entity("a")), Awaited::Entity(entity("b"))]
                .map(&mut begin);
        waiting.applied(5, [entity("b")].iter());
        assert_eq!(waiters.each_mut().map(is_woken), [true, false, false, true]);
        assert_eq!(waiters.each_mut().map(is_woken), [false; 4], "once");
        waiting.applied(9, [entity("a"), entity("c")].iter());
        assert_eq!(waiters.each_mut().map(is_woken), [true, true, true, false]);
        waiting.wake_all();
        assert_eq!(waiters.each_mut().map(is_woken), [true; 4]);
    }

    #[test]
    fn a_family_hears_of_its_descendants() {
        let waiting = Arc::new(Waiting::default());
        let mut waiters = ["a", "b"].map(|id| waiting.begin(Awaited::Family(entity(id).hash64())).unwrap());
        waiting.applied(1, [EntityKey::new("counter.part", "b/1").unwrap()].iter());
        assert_eq!(waiters.each_mut().map(is_woken), [false, true]);
    }

    #[test]
    fn what_is_applied_between_looking_and_waiting_is_not_missed() {
        let waiting = Arc::new(Waiting::default());
        let mut waiter = waiting.begin(Awaited::Index(3)).unwrap();
        waiting.applied(3, std::iter::empty());
        assert!(is_woken(&mut waiter));
    }

    #[test]
    fn a_watcher_hears_only_of_its_entities_until_it_is_dropped() {
        let (waiting, changed) = (Arc::new(Waiting::default()), Arc::new(Notify::new()));
        let is_notified = || changed.notified().now_or_never().is_some();
        let watcher = waiting.watch(Box::new(|key| key.id() == "b"), changed.clone());
        waiting.applied(1, [entity("a")].iter());
        assert!(!is_notified());
        waiting.applied(2, [entity("a"), entity("b")].iter());
        assert!(is_notified());
        waiting.wake_all();
        assert!(is_notified());
        drop(watcher);
        waiting.wake_all();
        assert!(!is_notified() && waiting.is_empty());
    }

    #[test]
    fn dropped_waiters_leave_no_entries() {
        let waiting = Arc::new(Waiting::default());
        let first = waiting.begin(Awaited::Entity(entity("a"))).unwrap();
        let mut second = waiting.begin(Awaited::Entity(entity("a"))).unwrap();
        assert_eq!((waiting.len(), waiting.state.lock().places.len()), (2, 1));
        drop(first);
        waiting.applied(1, [entity("a")].iter());
        assert!(is_woken(&mut second));
        drop(second);
        assert!(waiting.is_empty() && waiting.state.lock().places.is_empty());
    }

    #[test]
    fn a_replica_that_goes_wakes_everybody_and_lets_nobody_wait() {
        let waiting = Arc::new(Waiting::default());
        let mut waiter = waiting.begin(Awaited::Entity(entity("a"))).unwrap();
        let mut closed = Box::pin(waiting.closed());
        assert!((&mut closed).now_or_never().is_none());
        waiting.close();
        assert!(closed.now_or_never().is_some() && waiting.closed().now_or_never().is_some());
        assert!(is_woken(&mut waiter) && waiting.is_closed());
        assert!(waiting.begin(Awaited::Index(1)).is_none());
    }
}

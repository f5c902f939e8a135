//! Fair queue for the commands of each entity. A hot entity gets a share of the capacity while others are busy too, and a
//! multiple of it while it is alone. Further commands wait in order of arrival. A family counts as one entity, its root.
//!
//! Each waiting command already holds a permit of its entity, which bounds the queue. Once a command has waited in vain, its
//! entity is *overloaded*: it may have only as many commands as it serves within the latency target, and others are refused
//! at once. That ends after a second without refusals.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use berth_shared::key::EntityKey;
use berth_shared::seam::BootInstant;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Time for which a command of another entity counts as competition.
const OTHERS_LAST: Duration = Duration::from_secs(1);
/// Minimum concurrency of an entity without competition: enough to write its log at about full speed, and few enough to keep the
/// queue short for the commands that follow.
const ALONE_MIN: usize = 64;
/// An entity is no longer overloaded after this time without a refusal. Its rate is measured over at least as long.
const CALM: Duration = Duration::from_secs(1);
/// If this many entities are overloaded, none of them is to blame.
const CROWD: usize = 8;

/// Cheap to clone; clones share the queues.
#[derive(Clone, Debug)]
pub(super) struct FairQueue {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    share: usize,
    /// Permits of its entity that a command takes under competition. Otherwise it takes one.
    weight: usize,
    state: Mutex<State>,
    /// A [`BootInstant`] after which no entity is overloaded. It spares the lock.
    calm_from: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    /// Those with running or waiting commands.
    entities: HashMap<EntityKey, Entity>,
    /// The last [`CROWD`] entities that were overloaded, each with its last refusal. The newest is last.
    refused: VecDeque<(EntityKey, BootInstant)>,
    newest: Option<(EntityKey, BootInstant)>,
    /// Time of the last command for any entity other than `newest`.
    before: Option<BootInstant>,
}

#[derive(Debug)]
struct Entity {
    /// Its running and waiting commands.
    count: usize,
    /// The semaphore of its share.
    turns: Arc<Semaphore>,
    /// The turns that have ended since a time.
    served: (u32, BootInstant),
    /// While it is overloaded: the limit on the commands beyond its share, and the time of the last refusal.
    overload: Option<(usize, BootInstant)>,
}

/// Turn of a command, which may run until this is dropped.
#[derive(Debug)]
pub(crate) struct Turn {
    shared: Arc<Shared>,
    key: EntityKey,
    /// `None` while the command waits.
    permits: Option<OwnedSemaphorePermit>,
}

impl FairQueue {
    pub(super) fn new(share: usize) -> Self {
        let weight = ALONE_MIN.div_ceil(share);
        Self { shared: Arc::new(Shared { share, weight, state: Mutex::default(), calm_from: AtomicU64::new(0) }) }
    }

    /// Waits for a turn of this entity.
    pub(super) async fn take(&self, key: &EntityKey, now: BootInstant) -> Turn {
        let (weight, turns) = {
            let mut state = self.shared.state.lock();
            let weight = if state.notice(key, now) { self.shared.weight } else { 1 };
            let turns = || Arc::new(Semaphore::new(self.shared.share * self.shared.weight));
            let new = || Entity { count: 0, turns: turns(), served: (0, now), overload: None };
            let entity = state.entities.entry(key.clone()).or_insert_with(new);
            entity.count += 1;
            (weight, entity.turns.clone())
        };
        // Created before the wait, so that a cancelled command is no longer counted.
        let mut turn = Turn { shared: self.shared.clone(), key: key.clone(), permits: None };
        // The semaphore is never closed.
        turn.permits = turns.acquire_many_owned(weight as u32).await.ok();
        turn
    }

    /// False if no entity is overloaded.
    pub(super) fn may_refuse(&self, now: BootInstant) -> bool {
        now.0 < self.shared.calm_from.load(Ordering::Relaxed)
    }

    /// True if a new command of this entity is to be refused at once.
    pub(super) fn refuses(&self, key: &EntityKey, now: BootInstant, latency_target: Duration) -> bool {
        let mut state = self.shared.state.lock();
        let Some(entity) = state.entities.get_mut(key) else { return false };
        let Some((waiting_max, refused_at)) = entity.overload.filter(|(_, at)| now.since(*at) < CALM) else {
            return false;
        };

        // The limit follows the rate. Otherwise one that an outage has set would last for as long as the load.
        let waiting_max = entity.measure(now, latency_target).unwrap_or(waiting_max);
        let is_refused = entity.count >= waiting_max.saturating_add(self.shared.share);
        entity.overload = Some((waiting_max, if is_refused { now } else { refused_at }));
        if is_refused {
            self.note_refusal(&mut state, key, now);
        }
        is_refused
    }

    /// Notes that a command of this entity has waited in vain.
    pub(super) fn note_overload(&self, key: &EntityKey, now: BootInstant, latency_target: Duration) {
        let mut state = self.shared.state.lock();
        let Some(entity) = state.entities.get_mut(key) else { return };
        let Some(waiting_max) = entity.measure(now, latency_target) else { return };

        entity.overload = Some((waiting_max, now));
        self.note_refusal(&mut state, key, now);
    }

    /// The last time since which many entities have been overloaded.
    pub(super) fn crowded_at(&self) -> Option<BootInstant> {
        let state = self.shared.state.lock();
        state.refused.front().filter(|_| state.refused.len() == CROWD).map(|(_, at)| *at)
    }

    fn note_refusal(&self, state: &mut State, key: &EntityKey, now: BootInstant) {
        self.shared.calm_from.store((now + CALM).0, Ordering::Relaxed);
        state.refused.retain(|(known, _)| known != key);
        if state.refused.len() == CROWD {
            state.refused.pop_front();
        }
        state.refused.push_back((key.clone(), now));
    }
}

impl Entity {
    /// Ends a measurement that has lasted long enough, and returns the commands that are served within the target. An entity that
    /// serves none has no result: it waits for an owner, and fewer commands would not help it.
    fn measure(&mut self, now: BootInstant, latency_target: Duration) -> Option<usize> {
        let (served, lasted) = (self.served.0, now.since(self.served.1));
        if served == 0 || lasted < CALM {
            return None;
        }

        self.served = (0, now);
        let within_target = u128::from(served) * latency_target.as_micros() / lasted.as_micros();
        Some(usize::try_from(within_target).unwrap_or(usize::MAX))
    }
}

impl State {
    /// Records a command for an entity, and returns whether others had any within [`OTHERS_LAST`].
    fn notice(&mut self, key: &EntityKey, now: BootInstant) -> bool {
        match &mut self.newest {
            Some((newest, at)) if newest == key => *at = now,
            newest => self.before = newest.replace((key.clone(), now)).map(|(_, at)| at),
        }
        self.before.is_some_and(|at| now.since(at) < OTHERS_LAST)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        if let Some(entity) = state.entities.get_mut(&self.key) {
            entity.served.0 = entity.served.0.saturating_add(u32::from(self.permits.is_some()));
            entity.count -= 1;
            if entity.count == 0 {
                state.entities.remove(&self.key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::BoxFuture;
    use proptest::prelude::*;

    use super::*;

    const START: BootInstant = BootInstant(1_000_000_000);

    fn key(id: &str) -> EntityKey {
        EntityKey::new("counter", id).unwrap()
    }

    /// The turns that `count` commands get at once, and the futures of those that wait.
    fn ask(queue: &FairQueue, id: &str, count: usize, now: BootInstant) -> (Vec<Turn>, Vec<BoxFuture<'static, Turn>>) {
        let (mut taken, mut waiting) = (Vec::new(), Vec::new());
        for _ in 0..count {
            let (queue, key) = (queue.clone(), key(id));
            let mut asking = async move { queue.take(&key, now).await }.boxed();
            match (&mut asking).now_or_never() {
                Some(turn) => taken.push(turn),
                None => waiting.push(asking),
            }
        }
        (taken, waiting)
    }

    fn ready(waiting: &mut [BoxFuture<'static, Turn>]) -> Vec<Option<Turn>> {
        waiting.iter_mut().map(FutureExt::now_or_never).collect()
    }

    #[test]
    fn an_entity_is_held_to_its_share_only_under_competition() {
        let queue = FairQueue::new(2);
        assert_eq!(ask(&queue, "hot", 90, START).0.len(), 64);
        assert_eq!(ask(&queue, "other", 1, START).0.len(), 1);
        assert_eq!(ask(&queue, "hot", 90, START).0.len(), 2);
        assert_eq!(ask(&queue, "hot", 90, START + OTHERS_LAST / 2).0.len(), 2);
        assert_eq!(ask(&queue, "hot", 90, START + OTHERS_LAST).0.len(), 64, "the other was long ago");
        assert_eq!(ask(&FairQueue::new(100), "hot", 900, START).0.len(), 100, "never fewer than the share");
    }

    #[test]
    fn waiters_are_served_in_order_and_cancelled_ones_are_skipped() {
        let queue = FairQueue::new(1);
        drop(ask(&queue, "other", 1, START));
        let (mut taken, mut waiting) = ask(&queue, "hot", 4, START);
        assert_eq!((taken.len(), waiting.len()), (1, 3));
        drop(waiting.remove(0));
        taken.clear();
        let mut answers = ready(&mut waiting[..1]);
        assert!(answers[0].is_some(), "the second of those that waited");
        assert!(ready(&mut waiting[1..])[0].is_none());
        answers.clear();
        assert!(ready(&mut waiting[1..])[0].is_some());
    }

    #[test]
    fn running_requests_count_towards_the_share_and_waiters_keep_their_order() {
        let queue = FairQueue::new(2);
        let mut alone = ask(&queue, "hot", 64, START).0;
        drop(ask(&queue, "other", 1, START));
        let (beside, mut waiting) = ask(&queue, "hot", 3, START);
        assert_eq!(beside.len(), 0);
        let (newer, mut newest) = ask(&queue, "hot", 1, START + OTHERS_LAST);
        assert_eq!(newer.len(), 0, "three came before it");
        alone.truncate(32);
        let first = ready(&mut waiting);
        assert!(first[0].is_some() && first[1].is_none() && ready(&mut newest)[0].is_none());
        alone.clear();
        assert!(ready(&mut waiting[1..2])[0].is_some());
        drop(first);
        assert!(ready(&mut waiting[2..])[0].is_some());
    }

    const TARGET: Duration = Duration::from_millis(500);
    const LATE: BootInstant = BootInstant(START.0 + 2_000_000_000);

    /// Overloads an entity that has served 32 commands in two seconds, so that eight may wait beside its share. Returns 32 turns.
    fn overload(queue: &FairQueue, id: &str) -> Vec<Turn> {
        let mut turns = ask(queue, id, 64, START).0;
        queue.note_overload(&key(id), LATE, TARGET);
        assert!(!queue.refuses(&key(id), LATE, TARGET), "nothing was served");

        turns.truncate(turns.len() / 2);
        queue.note_overload(&key(id), LATE, TARGET);
        turns
    }

    #[test]
    fn an_overloaded_entity_is_refused_at_once_until_it_is_calm() {
        let queue = FairQueue::new(4);
        let refuses = |id, after| queue.may_refuse(LATE + after) && queue.refuses(&key(id), LATE + after, TARGET);
        let _turns = overload(&queue, "hot");
        assert!(refuses("hot", CALM / 2) && refuses("hot", CALM) && !refuses("quiet", CALM));
        assert!(!refuses("hot", 2 * CALM));

        for number in 1..CROWD {
            assert_eq!(queue.crowded_at(), None);
            overload(&queue, &number.to_string());
        }
        assert!(queue.crowded_at().is_some());
    }

    #[test]
    fn the_limit_of_an_overloaded_entity_follows_its_rate() {
        let queue = FairQueue::new(4);
        let refuses = |after| queue.refuses(&key("hot"), LATE + after, TARGET);
        let mut turns = overload(&queue, "hot");
        turns.truncate(12);
        assert!(refuses(CALM / 2));
        turns.truncate(11);
        assert!(!refuses(CALM / 2));

        turns.extend(ask(&queue, "hot", 20, LATE).0);
        (0..100).for_each(|_| drop(ask(&queue, "hot", 1, LATE)));
        assert!(refuses(CALM * 3 / 4) && !refuses(CALM));
    }

    #[test]
    fn a_queued_entity_delays_no_other_entity() {
        let queue = FairQueue::new(1);
        let hot = ask(&queue, "hot", 5, START);
        let others: Vec<_> = (0..5).map(|number| ask(&queue, &format!("other-{number}"), 1, START)).collect();
        assert!(others.iter().all(|(taken, _)| taken.len() == 1));
        drop((hot, others));
        assert!(queue.shared.state.lock().entities.is_empty());
    }

    proptest! {
        /// However commands come, finish and stop waiting: no entity exceeds its share under competition, every waiter gets a
        /// turn, and no entry is left behind.
        #[test]
        fn what_is_given_back_leaves_nothing_behind(steps in prop::collection::vec((0_usize..3, 0_u8..4), 0..200)) {
            let queue = FairQueue::new(2);
            // Competition for all three entities.
            drop((ask(&queue, "x", 1, START), ask(&queue, "y", 1, START)));
            let mut all: [(Vec<Turn>, Vec<BoxFuture<'static, Turn>>); 3] = Default::default();
            for (entity, step) in steps {
                let (taken, waiting) = &mut all[entity];
                match step {
                    0 => taken.truncate(taken.len().saturating_sub(1)),
                    1 => waiting.truncate(waiting.len().saturating_sub(1)),
                    _ => {
                        let more = ask(&queue, ["a", "b", "c"][entity], 1, START);
                        taken.extend(more.0);
                        waiting.extend(more.1);
                    }
                }
                let mut still = Vec::new();
                for mut asking in waiting.drain(..) {
                    match (&mut asking).now_or_never() {
                        Some(turn) => taken.push(turn),
                        None => still.push(asking),
                    }
                }
                *waiting = still;
                prop_assert!(taken.len() <= 2);
                prop_assert!(waiting.is_empty() || taken.len() == 2);
            }
            drop(all);
            prop_assert!(queue.shared.state.lock().entities.is_empty());
        }
    }
}

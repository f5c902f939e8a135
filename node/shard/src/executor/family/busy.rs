//! Finds a family that keeps the other commands of its shard waiting, for operators. A shard without families counts nothing.

use std::time::Duration;

use hashbrown::HashMap;
use parking_lot::Mutex;

use berth_shared::key::EntityKey;
use berth_shared::seam::BootInstant;

use crate::Shard;

/// The time over which commands are counted. A result is shown for three times as long.
const PERIOD: Duration = Duration::from_secs(10);
/// A command has waited if at least this many others were queued when it was decided.
const QUEUE_MIN: usize = 64;
/// Fewer commands in a period are a burst.
const COMMANDS_MIN: u64 = 1000;
/// Limit on the families that are counted in a period. One with most of the commands is among the first.
const FAMILIES_MAX: usize = 1024;

/// The result of the last period.
#[derive(Debug, Default)]
pub struct BusiestFamily(Mutex<Option<Busiest>>);

#[derive(Clone, Debug)]
struct Busiest {
    root: EntityKey,
    percent: u8,
    until: BootInstant,
}

/// The commands of the present period.
pub(in crate::executor) struct Counting {
    began: BootInstant,
    all: u64,
    waited: u64,
    by_root: HashMap<EntityKey, u64>,
}

impl Counting {
    pub(in crate::executor) fn new(began: BootInstant) -> Self {
        Self { began, all: 0, waited: 0, by_root: HashMap::new() }
    }

    /// Counts a decision, and reports the result of a period that has ended. `queued` other commands are waiting.
    pub(in crate::executor) fn count(&mut self, shard: &Shard, root: Option<EntityKey>, queued: usize) {
        let now = shard.seams.clock.now();
        let elapsed = now.since(self.began);
        if elapsed >= PERIOD {
            let result = std::mem::replace(self, Self::new(now)).result();
            // After a longer time, the shard has been idle.
            let recent = result.filter(|_| elapsed < 2 * PERIOD);
            *shard.busiest_family.0.lock() =
                recent.map(|(root, percent)| Busiest { root, percent, until: now + 3 * PERIOD });
        }

        self.add(root, queued);
    }

    fn add(&mut self, root: Option<EntityKey>, queued: usize) {
        self.all += 1;
        self.waited += u64::from(queued >= QUEUE_MIN);
        if let Some(root) = root.filter(|root| self.by_root.len() < FAMILIES_MAX || self.by_root.contains_key(root)) {
            *self.by_root.entry(root).or_default() += 1;
        }
    }

    /// The family with most of the commands, and its share, if most commands have waited.
    fn result(self) -> Option<(EntityKey, u8)> {
        let all = Some(self.all).filter(|all| *all >= COMMANDS_MIN && 2 * self.waited > *all)?;
        let (root, count) = self.by_root.into_iter().find(|(_, count)| 2 * count > all)?;
        Some((root, (100 * count / all) as u8))
    }
}

impl BusiestFamily {
    /// The root of the family that has recently had most of the shard's commands while those had to wait, and its share in percent.
    pub fn get(&self, now: BootInstant) -> Option<(EntityKey, u8)> {
        let Busiest { root, percent, until } = self.0.lock().clone()?;
        (now < until).then_some((root, percent))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_family_is_busy_only_with_most_commands_and_a_queue() {
        let root = |id: u64| EntityKey::new("org", &id.to_string()).unwrap();
        let result = |own_of_ten: u64, queued: usize| {
            let mut counting = Counting::new(BootInstant(0));
            (0..10_000).for_each(|n| counting.add(Some(root(if n % 10 < own_of_ten { 0 } else { n })), queued));
            assert!(counting.by_root.len() <= FAMILIES_MAX);
            counting.result()
        };
        assert_eq!([result(7, 100), result(7, 3), result(4, 100)], [Some((root(0), 70)), None, None]);
    }
}

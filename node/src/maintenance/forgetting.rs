//! Has the shards that this node owns forget their old tombstones, in the background. It decides how old those must be.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_shared::seam::{BootInstant, Seams};

use crate::archive::Lag;
use crate::shard::kinds::Program;
use crate::shard::maintenance::driver::{Driver, Name, Queue};
use crate::shard::maintenance::jobs::{self, Age};
use crate::shard::table::ShardTable;

/// Interval between looks for a kind whose pass is due.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);
/// A kind gets this many passes within the time for which its tombstones stay, and at least one in the longest interval.
const PASSES: u32 = 32;
const INTERVAL_MAX: Duration = Duration::from_secs(900);

pub(crate) struct Forgetting {
    pub(crate) program: Arc<Program>,
    pub(crate) shard_table: Arc<ShardTable>,
    pub(crate) driver: Driver,
    /// `None` without an archive.
    pub(crate) lag: Option<Weak<Lag>>,
    /// A retry must find the entity that its first attempt has changed.
    pub(crate) key_lifetime: Duration,
    /// Takes the place of the interval between looks.
    pub(crate) forced_interval: Option<Duration>,
    pub(crate) seams: Seams,
}

impl Forgetting {
    pub(crate) async fn run(self: Arc<Self>) {
        let mut queue = Queue::default();
        let mut last_passes: BTreeMap<&'static str, BootInstant> = BTreeMap::new();
        loop {
            queue.idle(self.forced_interval.unwrap_or(LOOK_INTERVAL), &self.seams).await;
            let registry = self.program.newest().registry.clone();
            let kinds: Vec<_> =
                registry.iter().filter(|kind| kind.forget_after().is_some()).map(|kind| kind.name()).collect();

            for kind in kinds {
                let interval = self.wait_of(kind).map_or(INTERVAL_MAX, |wait| INTERVAL_MAX.min(wait / PASSES));
                let now = self.seams.clock.now();
                if last_passes.get(kind).is_none_or(|last| now.since(*last) >= interval) {
                    last_passes.insert(kind, now);
                    self.pass(kind, &mut queue).await;
                }
            }
        }
    }

    async fn pass(self: &Arc<Self>, kind: &'static str, queue: &mut Queue<jobs::Forgetting>) {
        let mut owned = self.shard_table.all();
        owned.retain(|hosted| hosted.group.term().is_some());
        for hosted in owned {
            let ages = self.clone();
            let job = jobs::Forgetting::new(hosted.clone(), kind, Box::new(move || ages.age_of(kind)));
            queue.run(self.driver.pass(&hosted.shard, Name::Forgetting, kind, job)).await;
        }
    }

    /// The time for which the kind's tombstones stay; `None` if it is for ever.
    fn wait_of(&self, kind: &str) -> Option<Duration> {
        let kinds = self.program.newest();
        let declared = kinds.registry.get(kind)?.forget_after()?;
        let for_feed = if kinds.definitions.is_in_feed(kind) { kinds.definitions.feed_keep() } else { Duration::ZERO };
        Some(declared.max(self.key_lifetime).max(for_feed))
    }

    fn age_of(&self, kind: &str) -> Option<Age> {
        // The archive learns of an erasure from the store, so it must have seen the tombstone. Twice its lag leaves room for clocks.
        let archived = match &self.lag {
            Some(lag) => lag.upgrade()?.known().map(|lag| lag.saturating_mul(2)),
            None => Some(Duration::ZERO),
        };
        Some(Age { declared: self.wait_of(kind)?, archived })
    }
}

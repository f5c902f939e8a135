//! Has the shards that this node owns forget their old tombstones, in the background. It decides how old those must be.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_shared::seam::{BootInstant, Seams};

use crate::archive::Lag;
use crate::shard::kinds::Program;
use crate::shard::messaging::forgetting::forget_some;
use crate::shard::state::time::{SharedTrust, Trust};
use crate::shard::table::ShardTable;

/// Interval between looks for a kind whose pass is due.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);
/// A kind gets this many passes within the time for which its tombstones stay, and at least one in the longest interval.
const PASSES: u32 = 32;
const INTERVAL_MAX: Duration = Duration::from_secs(900);

pub(crate) struct Forgetting {
    pub(crate) program: Arc<Program>,
    pub(crate) shard_table: Arc<ShardTable>,
    pub(crate) trust: Arc<SharedTrust>,
    /// `None` without an archive.
    pub(crate) lag: Option<Weak<Lag>>,
    /// A retry must find the entity that its first attempt has changed.
    pub(crate) key_lifetime: Duration,
    /// Takes the place of the interval between looks.
    pub(crate) forced_interval: Option<Duration>,
    /// With the time on which the nodes agree, because a wall clock that is far ahead would forget too early.
    pub(crate) seams: Seams,
}

impl Forgetting {
    pub(crate) async fn run(self) {
        let mut last_passes: BTreeMap<&'static str, BootInstant> = BTreeMap::new();
        loop {
            self.seams.spawner.sleep(self.forced_interval.unwrap_or(LOOK_INTERVAL)).await;
            let registry = self.program.newest().registry.clone();
            let kinds: Vec<_> =
                registry.iter().filter(|kind| kind.forget_after().is_some()).map(|kind| kind.name()).collect();

            for kind in kinds {
                let interval = self.wait_of(kind).map_or(INTERVAL_MAX, |wait| INTERVAL_MAX.min(wait / PASSES));
                let now = self.seams.clock.now();
                if last_passes.get(kind).is_none_or(|last| now.since(*last) >= interval) {
                    last_passes.insert(kind, now);
                    self.pass(kind).await;
                }
            }
        }
    }

    async fn pass(&self, kind: &str) {
        for hosted in self.shard_table.all() {
            let mut next = Some(String::new());
            // Computed for each step, because a deployment may have lengthened the time.
            while let Some((after, before_micros)) = next.zip(self.before_micros(kind)) {
                next = Box::pin(forget_some(&hosted, kind, before_micros, after)).await.unwrap_or_else(|error| {
                    // Such as while a snapshot is installed.
                    tracing::info!(kind, shard = %hosted.shard.id(), %error, "deleted entities are forgotten later");
                    None
                });
            }
        }
    }

    /// The time for which the kind's tombstones stay; `None` if it is for ever.
    fn wait_of(&self, kind: &str) -> Option<Duration> {
        let kinds = self.program.newest();
        let declared = kinds.registry.get(kind)?.forget_after()?;
        let for_feed = if kinds.definitions.is_in_feed(kind) { kinds.definitions.feed_keep() } else { Duration::ZERO };
        Some(declared.max(self.key_lifetime).max(for_feed))
    }

    /// The time before which a tombstone may be forgotten now; `None` if none may.
    fn before_micros(&self, kind: &str) -> Option<u64> {
        // By a clock that is far ahead, entities would be forgotten early.
        if self.trust.get() != Trust::Checked {
            return None;
        }

        // The archive learns of an erasure from the store, so it must have seen the tombstone. Twice its lag leaves room for clocks.
        let lag = match &self.lag {
            Some(lag) => lag.upgrade()?.known()?.saturating_mul(2),
            None => Duration::ZERO,
        };
        Some(self.seams.clock.wall_micros().saturating_sub(self.wait_of(kind)?.max(lag).as_micros() as u64))
    }
}

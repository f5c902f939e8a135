//! Compacts the shards that hold most of the journal when its live bytes exceed a limit. Old entries go too, because
//! they may have data that was erased since, which a quiet shard would keep for ever and send to new replicas.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use berth_node_storage::wiping;
use berth_shared::ids::{LogIndex, ShardId};
use berth_shared::seam::{BootInstant, Seams};

use crate::journal::{Journal, ShardSize};
use crate::shard::group::Group;
use crate::store::Store;

/// Interval between checks of the journal's size.
const INTERVAL: Duration = Duration::from_millis(100);
/// Enough live bytes for any journal while all members are up to date. The rest of the limit is for lagging members.
const LIVE_BYTES_USUAL: u64 = 64 << 20;
/// An entry goes when it is between one and two times this old. A member that lacks it then needs a snapshot.
const ENTRY_AGE: Duration = Duration::from_mins(30);

/// Finds the entries that are old, by noting at intervals where each log ends.
#[derive(Debug, Default)]
struct Ages {
    noted_at: Option<BootInstant>,
    noted: Vec<(ShardId, LogIndex)>,
    old: Vec<(ShardId, LogIndex)>,
}

impl Ages {
    /// Returns the next shard that may have old entries, with the last of them.
    fn next(
        &mut self,
        now: BootInstant,
        ends: impl FnOnce() -> Vec<(ShardId, LogIndex)>,
    ) -> Option<(ShardId, LogIndex)> {
        if self.old.is_empty() && self.noted_at.is_none_or(|at| now.since(at) >= ENTRY_AGE) {
            self.old = std::mem::replace(&mut self.noted, ends());
            self.noted_at = Some(now);
        }
        self.old.pop()
    }
}

/// Live bytes at which a journal with this limit is compacted. Up to half of the limit, voters that are away hold that back.
pub(crate) fn begins_at(live_bytes_max: u64) -> u64 {
    (live_bytes_max / 4).min(LIVE_BYTES_USUAL)
}

/// Runs until `shutdown`. When the journal's live bytes reach `compact_at`, compacts the largest shards that together hold half
/// of them. `group` returns the group of a shard hosted here.
pub(crate) async fn run(
    journal: Journal,
    compact_at: u64,
    group: impl Fn(ShardId) -> Option<Arc<dyn Group>> + Send + Sync,
    seams: Seams,
    shutdown: CancellationToken,
) {
    let end_of = |size: &ShardSize| Some((size.shard, journal.log_state(size.shard).last?.index));
    let mut ages = Ages::default();
    while shutdown.run_until_cancelled(seams.spawner.sleep(INTERVAL)).await.is_some() {
        let old = ages.next(seams.clock.now(), || journal.shard_sizes().iter().filter_map(end_of).collect());
        if let Some((group, last)) = old.and_then(|(shard, last)| Some((group(shard)?, last))) {
            group.compact_up_to(last).await;
        }
        let live_bytes = journal.live_bytes();
        if live_bytes < compact_at {
            continue;
        }
        let mut compacted = 0;
        for size in journal.shard_sizes() {
            if compacted >= live_bytes / 2 || size.bytes == 0 {
                break;
            }
            compacted += size.bytes;
            if let Some(group) = group(size.shard) {
                group.compact().await;
            }
        }
    }
}

/// Takes erased data out of the journal's files, until it is dropped.
pub(crate) fn wipe(
    journal: Journal,
    store: Store,
    group: impl Fn(ShardId) -> Option<Arc<dyn Group>> + Send + Sync + 'static,
    seams: Seams,
) -> impl Future<Output = ()> + Send {
    let purge: wiping::Purge = Box::new(move |shard, last| {
        let group = group(shard);
        Box::pin(async move {
            if let Some(group) = group {
                group.compact_up_to(last).await;
            }
        })
    });
    wiping::run(journal, store, purge, seams)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_old_after_half_an_hour_to_an_hour() {
        let mut ages = Ages::default();
        // Each log gets an entry a minute.
        let look = |minute: u64| {
            let ends = || vec![(ShardId(1), minute), (ShardId(2), minute)];
            let (shard, last) = ages.next(BootInstant(0) + Duration::from_mins(minute), ends)?;
            Some((minute, shard.0, last))
        };
        let found: Vec<_> = (0..80).filter_map(look).collect();
        assert_eq!(found, [(30, 2, 0), (31, 1, 0), (60, 2, 30), (61, 1, 30)]);
    }
}

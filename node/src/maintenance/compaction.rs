//! Compacts the shards that hold most of the journal when its live bytes exceed a limit.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use berth_shared::ids::ShardId;
use berth_shared::seam::Seams;

use crate::journal::Journal;
use crate::shard::group::Group;

/// Interval between checks of the journal's size.
const INTERVAL: Duration = Duration::from_millis(100);
/// Enough live bytes for any journal while all members are up to date. The rest of the limit is for lagging members.
const LIVE_BYTES_USUAL: u64 = 64 << 20;

/// Live bytes at which a journal with this limit is compacted.
pub(crate) fn begins_at(live_bytes_max: u64) -> u64 {
    (live_bytes_max / 2).min(LIVE_BYTES_USUAL)
}

/// Runs until `shutdown`. When the journal's live bytes reach `compact_at`, compacts the largest shards that together hold half
/// of them. `group` returns the group of a shard hosted here.
pub(crate) async fn run(
    journal: Journal,
    compact_at: u64,
    group: impl Fn(ShardId) -> Option<Arc<dyn Group>> + Send,
    seams: Seams,
    shutdown: CancellationToken,
) {
    while shutdown.run_until_cancelled(seams.spawner.sleep(INTERVAL)).await.is_some() {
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

//! Has every replica recount the idempotency keys that it has inherited in a split, in the background.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::seam::Seams;

use crate::shard::table::ShardTable;

/// Interval at which replicas are looked through.
const INTERVAL: Duration = Duration::from_secs(1);
/// Each segment is followed by a pause of this many times its duration, which leaves most of the disk to requests.
const PAUSE_PER_SEGMENT: u32 = 3;

pub(crate) async fn run(shard_table: Arc<ShardTable>, seams: Seams) {
    loop {
        let mut has_advanced = false;
        let shards: Vec<_> = shard_table.all().iter().map(|hosted| Arc::downgrade(&hosted.shard)).collect();
        for shard in shards {
            let (Some(shard), began) = (shard.upgrade(), seams.clock.now()) else { continue };
            match shard.recount_keys().await {
                Ok(true) => has_advanced = true,
                Ok(false) => continue,
                // Such as while a snapshot is installed.
                Err(error) => tracing::debug!(shard = %shard.id(), %error, "inherited keys are recounted later"),
            }
            drop(shard);
            seams.spawner.sleep(seams.clock.now().since(began) * PAUSE_PER_SEGMENT).await;
        }
        if !has_advanced {
            seams.spawner.sleep(INTERVAL).await;
        }
    }
}

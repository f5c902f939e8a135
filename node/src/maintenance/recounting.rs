//! Has every replica recount the idempotency keys that it has inherited in a split, in the background.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::seam::Seams;

use crate::shard::maintenance::driver::{Driver, Name, Queue};
use crate::shard::maintenance::jobs::Recounting;
use crate::shard::maintenance::jobs::recounting::needs_recount;
use crate::shard::table::ShardTable;

/// Interval at which replicas are looked through.
const INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn run(driver: Driver, shard_table: Arc<ShardTable>, seams: Seams) {
    let mut queue = Queue::default();
    loop {
        let mut due = shard_table.all();
        due.retain(|hosted| needs_recount(&hosted.shard));
        for hosted in due {
            queue.run(driver.pass(&hosted.shard, Name::Recounting, "", Recounting(hosted.shard.clone()))).await;
        }
        queue.idle(INTERVAL, &seams).await;
    }
}

//! Removes old events of kinds that do not keep them for ever, in the background.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::seam::Seams;

use super::cursors::CursorSurvey;
use crate::shard::maintenance::driver::{Driver, Name, Queue};
use crate::shard::maintenance::jobs::Trimming;
use crate::shard::table::ShardTable;

/// Interval between passes over the histories that have changed or are due.
const INTERVAL: Duration = Duration::from_secs(900);

pub(crate) async fn run(
    driver: Driver,
    shard_table: Arc<ShardTable>,
    cursors: CursorSurvey,
    forced_interval: Option<Duration>,
    seams: Seams,
) {
    let mut queue = Queue::default();
    loop {
        queue.idle(forced_interval.unwrap_or(INTERVAL), &seams).await;
        cursors.renew(forced_interval.unwrap_or(INTERVAL)).await;
        for hosted in shard_table.all() {
            let kinds: Vec<_> = hosted.shard.registry().iter().map(|kind| kind.name()).collect();
            for kind in kinds {
                let job = Trimming { shard: hosted.shard.clone(), kind };
                if job.retention().is_some() {
                    queue.run(driver.pass(&hosted.shard, Name::Trimming, kind, job)).await;
                }
            }
        }
    }
}

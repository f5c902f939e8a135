//! Removes old events of kinds that do not keep them for ever, in the background.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::seam::Seams;

use crate::entity::{Registry, Retention};
use crate::shard::state::time::{SharedTrust, Trust};
use crate::shard::table::ShardTable;

/// Interval between looks at all histories.
const INTERVAL: Duration = Duration::from_secs(900);
/// Pause after each step, which leaves most of the disk and the processor to requests.
const PAUSE: Duration = Duration::from_millis(10);

pub(crate) async fn run(
    registry: Arc<Registry>,
    shard_table: Arc<ShardTable>,
    trust: Arc<SharedTrust>,
    forced_interval: Option<Duration>,
    seams: Seams,
) {
    let kinds = registry.iter().map(|kind| (kind.name(), kind.retention()));
    let kinds: Vec<_> = kinds.filter(|(_, retention)| *retention != Retention::Forever).collect();
    if kinds.is_empty() {
        return;
    }
    loop {
        seams.spawner.sleep(forced_interval.unwrap_or(INTERVAL)).await;
        // By a clock that is far ahead, events would be removed early.
        if trust.get() != Trust::Checked {
            continue;
        }
        for hosted in shard_table.all() {
            for (kind, retention) in &kinds {
                let mut after = Some(String::new());
                while let Some(last) = after {
                    after = match hosted.shard.trim_histories(kind, *retention, last).await {
                        Ok(after) => after,
                        Err(error) => {
                            // Such as while a snapshot is installed.
                            tracing::info!(kind, shard = %hosted.shard.id(), %error, "old events are removed later");
                            None
                        }
                    };
                    seams.spawner.sleep(PAUSE).await;
                }
            }
        }
    }
}

//! Removes old events of kinds that do not keep them for ever, in the background.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::seam::Seams;

use crate::entity::Retention;
use crate::shard::kinds::Program;
use crate::shard::state::time::{SharedTrust, Trust};
use crate::shard::table::ShardTable;

/// Interval between looks at all histories.
const INTERVAL: Duration = Duration::from_secs(900);
/// Pause after each step, which leaves most of the disk and the processor to requests.
const PAUSE: Duration = Duration::from_millis(10);

pub(crate) async fn run(
    program: Arc<Program>,
    shard_table: Arc<ShardTable>,
    trust: Arc<SharedTrust>,
    forced_interval: Option<Duration>,
    seams: Seams,
) {
    loop {
        seams.spawner.sleep(forced_interval.unwrap_or(INTERVAL)).await;
        // By a clock that is far ahead, events would be removed early.
        if trust.get() != Trust::Checked {
            continue;
        }
        for hosted in shard_table.all() {
            for kind in hosted.shard.registry().iter().map(|kind| kind.name()) {
                let mut after = Some(String::new());
                // Looked up for each step, because a deployment may have lengthened it.
                while let Some((last, retention)) = after.zip(retention_of(&program, kind)) {
                    after = match hosted.shard.trim_histories(kind, retention, last).await {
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

/// `None` if the kind keeps its events for ever.
fn retention_of(program: &Program, kind: &str) -> Option<Retention> {
    Some(program.newest().registry.get(kind)?.retention()).filter(|retention| *retention != Retention::Forever)
}

//! Builds and removes the derived rows of all replicas in the background, one step at a time; see [`crate::shard::derived`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use berth_shared::seam::Seams;

use crate::shard::derived::Definitions;
use crate::shard::table::{Replica, ShardTable};

/// Entities per step.
const ENTITIES_AT_ONCE: usize = 64;
/// Each step is followed by a pause of its own duration, within these bounds. That leaves at least half of the time to requests.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// Pause after a round in which no replica could advance.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Steps of one replica before the next one is chosen.
const STEPS_PER_TURN: usize = 64;

pub(crate) struct Backfill {
    /// The program's own. Those of deployments share their activity.
    pub(crate) definitions: Arc<Definitions>,
    pub(crate) shard_table: Arc<ShardTable>,
    /// While it is set, nothing is built, because a node ends when its disk is full.
    pub(crate) disk_is_low: Arc<AtomicBool>,
    /// Called when a build begins or ends.
    pub(crate) announce: Box<dyn Fn() + Send + Sync>,
    pub(crate) forced_entities: Option<usize>,
    pub(crate) forced_pause: Option<Duration>,
    pub(crate) seams: Seams,
}

/// The number of replicas that lack rows of a declared feed or index.
pub(crate) fn building(shard_table: &ShardTable) -> usize {
    shard_table.all().iter().filter(|hosted| hosted.shard.is_building()).count()
}

impl Backfill {
    pub(crate) async fn run(self) {
        let (mut was_building, mut has_worked) = (false, false);
        loop {
            let replicas = building(&self.shard_table);
            if std::mem::replace(&mut was_building, replicas > 0) != was_building {
                match replicas {
                    0 => tracing::info!("the feed and all indexes are complete"),
                    _ => tracing::info!(replicas, "building the feed or indexes"),
                }
                (self.announce)();
            }
            let due = self.due();
            if due.is_empty() {
                let is_bare = || self.shard_table.all().iter().all(|hosted| hosted.shard.definitions().is_empty());
                if std::mem::take(&mut has_worked) && is_bare() {
                    tracing::info!("the rows of the former feed and indexes are removed");
                }
                self.definitions.activity.work.notified().await;
            } else if self.advance_one(due).await {
                has_worked = true;
            } else {
                self.seams.spawner.sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// The replicas with work. Those that requests are waiting for come first.
    fn due(&self) -> Vec<Arc<Replica>> {
        let mut due = self.shard_table.all();
        due.retain(|hosted| hosted.shard.needs_backfill());
        due.sort_by_cached_key(|hosted| (!hosted.shard.is_building(), hosted.group.term().is_none()));
        due
    }

    /// Gives a turn to the first replica that can advance. Returns false if none can.
    async fn advance_one(&self, due: Vec<Arc<Replica>>) -> bool {
        let shards: Vec<_> = due.into_iter().map(|hosted| hosted.shard.clone()).collect();
        for shard in shards {
            let mut steps = 0;
            while steps < STEPS_PER_TURN && !(self.disk_is_low.load(Ordering::Relaxed) && shard.is_adding_rows()) {
                let began = self.seams.clock.now();
                match shard.backfill(self.forced_entities.unwrap_or(ENTITIES_AT_ONCE)).await {
                    Ok(true) => steps += 1,
                    Ok(false) => return true,
                    Err(error) => {
                        // Such as while a snapshot is installed.
                        tracing::info!(shard = %shard.id(), %error, "the feed and indexes are built later");
                        break;
                    }
                }
                let pause = self.seams.clock.now().since(began).clamp(PAUSE_MIN, PAUSE_MAX);
                self.seams.spawner.sleep(self.forced_pause.unwrap_or(pause)).await;
            }
            if steps > 0 {
                return true;
            }
        }
        false
    }
}

//! Builds and removes the derived rows of all replicas in the background, one step at a time; see [`crate::shard::derived`].

use std::sync::Arc;
use std::time::Duration;

use berth_shared::seam::Seams;

use crate::shard::derived::Definitions;
use crate::shard::maintenance::derived::backfill::needs_backfill;
use crate::shard::maintenance::driver::{Driver, Name, Queue};
use crate::shard::maintenance::jobs::Backfilling;
use crate::shard::table::{Replica, ShardTable};

/// Pause after a round in which no replica could advance.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

pub(crate) struct Backfill {
    /// The program's own. Those of deployments share their activity.
    pub(crate) definitions: Arc<Definitions>,
    pub(crate) shard_table: Arc<ShardTable>,
    pub(crate) driver: Driver,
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
        let mut queue = Queue::default();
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
                queue = Queue::default();
                let is_bare = || self.shard_table.all().iter().all(|hosted| hosted.shard.definitions().is_empty());
                if std::mem::take(&mut has_worked) && is_bare() {
                    tracing::info!("the rows of the former feed and indexes are removed");
                }
                self.definitions.activity.work.notified().await;
            } else {
                has_worked = true;
                if !self.advance_one(due, &mut queue).await {
                    queue.idle(RETRY_PAUSE, &self.seams).await;
                }
            }
        }
    }

    /// The replicas with work. Those that requests are waiting for come first.
    fn due(&self) -> Vec<Arc<Replica>> {
        let mut due = self.shard_table.all();
        due.retain(|hosted| needs_backfill(&hosted.shard));
        due.sort_by_cached_key(|hosted| (!hosted.shard.is_building(), hosted.group.term().is_none()));
        due
    }

    /// Gives a turn to the first replica that can advance. Returns false if none can.
    async fn advance_one(&self, due: Vec<Arc<Replica>>, queue: &mut Queue<Backfilling>) -> bool {
        let shards: Vec<_> = due.into_iter().map(|hosted| hosted.shard.clone()).collect();
        for shard in shards {
            let job = Backfilling {
                shard: shard.clone(),
                forced_entities: self.forced_entities,
                forced_pause: self.forced_pause,
            };
            if queue.run(self.driver.pass(&shard, Name::Backfilling, "", job)).await {
                return true;
            }
        }
        false
    }
}

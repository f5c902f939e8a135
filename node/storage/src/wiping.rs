//! Decides when the journal is [wiped](Journal::wipe), so that erased data leaves its files. It knows neither consensus nor entities.
//!
//! An entity's data may be in any shard's log, as a message or from before a split. So a round notes how far each shard has applied its
//! log, and ends with the first wipe after all those entries were purged. That can take an hour for a quiet shard. Busy ones purge much
//! sooner, so the journal is also wiped in between.

use std::time::Duration;

use futures_util::future::BoxFuture;

use berth_shared::ids::{LogId, LogIndex, ShardId};
use berth_shared::seam::Seams;

use crate::journal::Journal;
use crate::store::{Backlog, Store};

const INTERVAL: Duration = Duration::from_secs(10);
/// A wipe is followed by a pause of this many times its duration, up to [`PAUSE_MAX`].
const PAUSE_FACTOR: u32 = 100;
const PAUSE_MAX: Duration = Duration::from_hours(1);
/// Age of an erasure at which its entries are purged on demand. The usual purge of old entries counts their age anew after each
/// restart. Purging sooner would cost members a snapshot that were away only briefly.
const PURGE_AFTER: Duration = Duration::from_hours(3);

/// Tries to purge a shard's log up to an entry.
pub type Purge = Box<dyn Fn(ShardId, LogIndex) -> BoxFuture<'static, ()> + Send + Sync>;

struct Wiping {
    journal: Journal,
    store: Store,
    purge: Purge,
    seams: Seams,
    /// The logs that the present round still waits for, each with the last entry that must go.
    awaited: Option<Vec<(ShardId, LogIndex)>>,
    /// The last purged entry of each log before the last wipe.
    wiped: Vec<(ShardId, LogId)>,
}

/// Runs until it is dropped.
pub fn run(journal: Journal, store: Store, purge: Purge, seams: Seams) -> BoxFuture<'static, ()> {
    Box::pin(Wiping { journal, store, purge, seams, awaited: None, wiped: Vec::new() }.run())
}

impl Wiping {
    async fn run(mut self) {
        let (spawner, clock) = (self.seams.spawner, self.seams.clock.clone());
        let mut rests_until = clock.now();
        loop {
            spawner.sleep(INTERVAL).await;
            // Read before the review, so that kept files are charged with these erasures before their round can end.
            let oldest = self.store.with_journal_erasures(|backlog| backlog.oldest_micros());
            let store = self.store.clone();
            if let Err(error) = spawner.blocking(move || store.review_erasures()).await {
                tracing::warn!(%error, "cannot look for erased data in the data directory");
                continue;
            }
            let Some(oldest) = oldest else { continue };
            let is_purged = self.follow_purges(Duration::from_micros(clock.wall_micros().abs_diff(oldest))).await;
            let (began, purged) = (clock.now(), self.purged());
            let has_room = self.store.with_journal_erasures(|backlog| backlog.lacking_bytes == 0);
            if began < rests_until || !has_room || (!is_purged && purged == self.wiped) {
                continue;
            }
            if self.journal.wipe().await.is_err() {
                // The journal is closed, or has reported its failure.
                return;
            }
            let duration = clock.now().since(began);
            tracing::info!(?duration, "purged entries are wiped from the journal's files");
            (self.wiped, rests_until) = (purged, clock.now() + PAUSE_MAX.min(duration * PAUSE_FACTOR));
            if is_purged {
                self.awaited = None;
                self.store.with_journal_erasures(Backlog::finish_round);
            }
        }
    }

    /// Begins a round unless one is under way. Returns true if all its entries are purged. `age` is that of its oldest erasure.
    async fn follow_purges(&mut self, age: Duration) -> bool {
        let Self { journal, store, purge, awaited, .. } = self;
        let awaited = awaited.get_or_insert_with(|| {
            store.with_journal_erasures(Backlog::begin_round);
            let applied = |shard| Some((shard, store.shard_head(shard)?.applied?.index));
            store.shards().into_iter().filter_map(applied).collect()
        });
        awaited.retain(|(shard, last)| {
            let log = journal.log_state(*shard);
            log.last.is_some() && log.last_purged.map_or(0, |purged| purged.index) < *last
        });
        if age >= PURGE_AFTER {
            for (shard, last) in awaited.clone() {
                purge(shard, last).await;
            }
        }
        awaited.is_empty()
    }

    fn purged(&self) -> Vec<(ShardId, LogId)> {
        let purged = |shard| Some((shard, self.journal.log_state(shard).last_purged?));
        self.journal.shards().into_iter().filter_map(purged).collect()
    }
}

//! Archives the shards that this node owns: their entries in a round every few seconds, and beside that one base after the other.
//! It checks that the archive still has what it wrote, and ends with a last round.

mod admission;
mod audit;
mod bases;
mod forks;
mod halves;
mod logs;
mod rivals;

use std::sync::atomic::{AtomicBool, AtomicU16};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use berth_node_shard::table::{Replica, ShardTable};
use berth_node_storage::journal::{Entry, Journal, Payload};
use berth_node_storage::record::SystemRecord;
use berth_node_storage::store::{self, Store};
use berth_shared::ids::{ClusterId, NodeId, ShardId};
use berth_shared::process::cause::in_one_line;
use berth_shared::seam::Seams;

use super::erasures::Erasures;
use super::index::{Mentions, Unindexed};
use super::positions::Progress;
use super::{Activity, Ancestors, Cause, Error, Lag, Location, maintain, names};
use logs::Rounds;

/// Size at which an object is closed, before compression.
const OBJECT_BYTES: usize = 16 << 20;
/// Interval between looks at the shards that this node owns.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// More new entries than this count as writes without being read.
const QUIET_ENTRIES_MAX: u64 = 2;
/// Time limit of the last round.
const LAST_ROUND_MAX: Duration = Duration::from_secs(10);
/// Interval between two runs of the maintenance …
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(3600);
/// … and the time before the first one, or after one that has failed.
const MAINTENANCE_PAUSE: Duration = Duration::from_secs(60);

/// What a [`Writer`] works with.
#[derive(Debug)]
pub struct Parts {
    pub archive: Location,
    pub cluster: ClusterId,
    pub node: NodeId,
    pub journal: Journal,
    pub store: Store,
    pub shard_table: Arc<ShardTable>,
    pub lag: Arc<Lag>,
    pub activity: Arc<Activity>,
    /// How long idempotency keys of clients are kept.
    pub key_lifetime: Duration,
    pub interval: Duration,
    /// How far back a restore can go.
    pub keep: Duration,
    pub seams: Seams,
}

#[derive(Debug)]
pub struct Writer {
    parts: Parts,
    /// The cluster's folder, with the current key only. So each key has whole bases and logs of its own, and earlier keys can be
    /// given up.
    location: Location,
    /// Set once it is known that this cluster may write to the archive.
    ancestors: OnceLock<Ancestors>,
    progress: Progress,
    unindexed: Mutex<Unindexed>,
    /// The count that the object `cluster` had when this node last looked.
    described_count: AtomicU16,
    has_described_calls: AtomicBool,
    has_described_scripts: AtomicBool,
    has_described_families: AtomicBool,
}

/// The last round has failed.
#[derive(Debug, thiserror::Error)]
#[error(
    "the node has stopped, but the archive may lack the last writes of {shards} of its shards: {why}. They are on its disk, and \
     stay unarchived until the shards have an owner that can write to an archive"
)]
pub struct Unarchived {
    shards: usize,
    why: String,
}

#[derive(Debug, thiserror::Error)]
enum Failed {
    #[error(transparent)]
    Archive(#[from] Error),
    #[error("the journal or the archive's folder cannot be used: {0}")]
    Disk(#[from] std::io::Error),
    #[error("the store cannot be read: {0}")]
    Store(#[from] store::Error),
    #[error(
        "the archive has writes that shard {0} lacks, so the cluster probably runs on older copies of its disks. Data that was erased \
         since then is back, and new writes are not archived. Restore from the archive to get the missing writes back, or set a new \
         archive.url to keep the present data and repeat the erasures"
    )]
    Forked(ShardId),
    #[error(
        "this cluster is a copy, so it never writes to {url}, where the cluster {original} is archived. Give it another archive.url \
         or none, also if it has replaced its original"
    )]
    Copy { url: String, original: String },
    #[error(
        "the cluster {other} has written to {url} since this one was restored, so this one does not take its place there. Give this \
         one another archive.url or none. To replace that cluster, stop it and restore again"
    )]
    Overtaken { url: String, other: String },
    #[error(
        "the cluster {successor} was restored from this one and has taken its place in {url}, so this one no longer writes there. \
         If this cluster was replaced, stop it and delete its data. If the other one was only a drill, stop that one and move its \
         folder {successor} out of the archive; this one then goes on by itself"
    )]
    Replaced { url: String, successor: String },
}

impl Writer {
    pub fn new(parts: Parts) -> Self {
        let location = parts.archive.of_cluster(parts.cluster).without_old_keys();
        Self {
            parts,
            location,
            ancestors: OnceLock::new(),
            progress: Progress::default(),
            unindexed: Mutex::default(),
            described_count: AtomicU16::new(0),
            has_described_calls: AtomicBool::new(false),
            has_described_scripts: AtomicBool::new(false),
            has_described_families: AtomicBool::new(false),
        }
    }

    /// Archives until `stop`, and then once more.
    pub fn run(self, stop: CancellationToken) -> BoxFuture<'static, Result<(), Unarchived>> {
        Box::pin(self.write_until(stop))
    }

    async fn write_until(self, stop: CancellationToken) -> Result<(), Unarchived> {
        let mut rounds = Rounds::default();
        let work = async {
            tokio::join!(
                self.watch(),
                self.write_logs(&mut rounds),
                self.write_bases(),
                self.maintain(),
                self.watch_rivals()
            )
        };
        stop.run_until_cancelled(Box::pin(work)).await;
        let why = match self.parts.seams.spawner.timeout(LAST_ROUND_MAX, self.last_round(&mut rounds)).await {
            Some(Ok(())) => return Ok(()),
            Some(Err(error)) => in_one_line(&error),
            None => format!("the storage did not take them within {} s", LAST_ROUND_MAX.as_secs()),
        };
        let shards = self.duties().iter().filter(|hosted| !self.is_archived(hosted)).count();
        if shards == 0 { Ok(()) } else { Err(Unarchived { shards, why }) }
    }

    async fn last_round(&self, rounds: &mut Rounds) -> Result<(), Failed> {
        let duties = self.duties();
        if !self.is_admitted().await? {
            return Ok(());
        }
        self.round(rounds, true).await?;
        let lacks_base = |hosted: &&Arc<Replica>| {
            hosted.group.term().is_some() && self.progress.get(hosted.shard.id()).is_none_or(|at| at.base.is_none())
        };
        let lacking: Vec<_> = duties.iter().filter(lacks_base).collect();
        for hosted in &lacking {
            self.write_base(hosted).await?;
        }
        if !lacking.is_empty() {
            self.round(rounds, true).await?;
        }
        self.put_index(true).await;
        Ok(())
    }

    /// Keeps track of the owned shards between rounds: an ownership may end at any moment, and other nodes must hear of writes soon.
    async fn watch(&self) {
        loop {
            self.look_for_writes().await;
            self.parts.seams.spawner.sleep(LOOK_INTERVAL).await;
        }
    }

    fn look(&self) {
        let Parts { shard_table, seams, .. } = &self.parts;
        let mut owned = shard_table.all();
        owned.retain(|hosted| hosted.group.term().is_some());
        self.progress.own(&owned.iter().map(|hosted| hosted.shard.id()).collect::<Vec<ShardId>>());
        for hosted in owned {
            let now_micros = seams.clock.wall_micros();
            let last = self.parts.journal.log_state(hosted.shard.id()).last;
            let (is_idle, time_micros) = {
                let machine = hosted.shard.machine();
                (machine.head().applied >= last, machine.head().shard_time_micros)
            };
            // Without the lease, another node may be writing.
            if hosted.group.term().is_some_and(|term| hosted.group.holds_lease(term)) {
                self.progress.observe(hosted.shard.id(), time_micros, is_idle.then_some(now_micros));
            }
        }
    }

    /// Counts this node as writing if an owned shard has writes that the archive lacks.
    async fn look_for_writes(&self) {
        let Parts { activity, interval, seams, .. } = &self.parts;
        for hosted in self.duties().iter().filter(|hosted| hosted.group.term().is_some() && !self.is_archived(hosted)) {
            if !self.is_quiet(hosted).await {
                return activity.wrote(seams.clock.now(), *interval);
            }
        }
    }

    /// True if the shard's new entries are only those of elections, or let its time pass, as happens hourly while it has keys.
    async fn is_quiet(&self, hosted: &Replica) -> bool {
        let (shard, applied) =
            (hosted.shard.id(), hosted.shard.machine().head().applied.map_or(0, |applied| applied.index));
        let position = self.progress.get(shard).filter(|position| position.base.is_some());
        let Some(position) = position.filter(|position| position.index + QUIET_ENTRIES_MAX >= applied) else {
            return false;
        };
        let entries = self.parts.journal.entries_within(shard, position.index + 1..applied + 1, u64::MAX).await;
        let is_quiet = |entry: &Entry| match &entry.payload {
            Payload::Batch(batch) => batch.records().iter().all(|record| record.system() == Some(SystemRecord::Time)),
            Payload::Blank | Payload::Membership(_) => true,
        };
        entries.is_ok_and(|entries| entries.iter().all(is_quiet))
    }

    /// The replicas that this node owns, or has owned since their last round.
    fn duties(&self) -> Vec<Arc<Replica>> {
        self.look();
        let mut duties = Vec::new();
        for shard in self.progress.duties() {
            match self.parts.shard_table.get(shard) {
                Some(hosted) => duties.push(hosted),
                None => self.progress.release(shard),
            }
        }
        duties
    }

    fn is_archived(&self, hosted: &Replica) -> bool {
        let applied = hosted.shard.machine().head().applied.map_or(0, |applied| applied.index);
        self.progress
            .get(hosted.shard.id())
            .is_some_and(|position| position.base.is_some() && !position.is_forked && position.index >= applied)
    }

    async fn put_marker(&self, erasures: &mut Erasures) -> Result<(), Error> {
        if !erasures.is_empty() {
            let Seams { clock, random, .. } = &self.parts.seams;
            let name = names::marker(clock.wall_micros(), random.next_u64());
            self.location.put(&name, std::mem::take(erasures), Vec::new()).await?;
        }
        Ok(())
    }

    /// Adds an archived object to the next index.
    async fn index(&self, name: String, mentions: Mentions) {
        self.unindexed.lock().add(name, mentions, self.parts.seams.clock.wall_micros());
        self.put_index(false).await;
    }

    async fn put_index(&self, at_once: bool) {
        let Seams { clock, random, .. } = &self.parts.seams;
        if at_once || self.unindexed.lock().is_due(clock.wall_micros()) {
            let unindexed = std::mem::take(&mut *self.unindexed.lock());
            let name = names::index(clock.wall_micros(), random.next_u64());
            if let Err(error) = unindexed.put(&self.location, &name).await {
                tracing::debug!("an index is not archived: {}", in_one_line(&error));
            }
        }
    }

    /// Maintains the archive, as long as this node leads the system shard.
    async fn maintain(&self) {
        let Parts { archive, cluster, keep, seams: Seams { clock, spawner, .. }, .. } = &self.parts;
        let mut last = None;
        loop {
            spawner.sleep(MAINTENANCE_PAUSE).await;
            let now = clock.now();
            let is_due = self.leads() && last.is_none_or(|last| now.since(last) >= MAINTENANCE_INTERVAL);
            // The folder of a cluster that was replaced is maintained by its successor.
            if is_due && Box::pin(self.is_admitted()).await.is_ok() {
                match maintain(archive, *cluster, clock.wall_micros(), *keep).await {
                    Ok(()) => last = Some(now),
                    Err(error) => tracing::warn!("old or erased data stays in the archive: {}", in_one_line(&error)),
                }
            }
        }
    }

    /// `None` after a success, and for a fork, which has a finding of its own.
    fn cause_of(&self, result: &Result<(), Failed>) -> Option<Cause> {
        match result.as_ref().err()? {
            Failed::Archive(error) => Some(Cause::of(error, self.location.is_folder())),
            Failed::Disk(error) if self.location.is_folder() => Some(Cause::of_folder(error)),
            Failed::Disk(_) | Failed::Store(_) => Some(Cause::Other),
            Failed::Copy { .. } => Some(Cause::Copy),
            Failed::Overtaken { .. } => Some(Cause::Overtaken),
            Failed::Replaced { .. } => Some(Cause::Replaced),
            Failed::Forked(_) => None,
        }
    }

    fn leads(&self) -> bool {
        self.parts.shard_table.system().is_some_and(|hosted| hosted.group.term().is_some())
    }
}

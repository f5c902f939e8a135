//! Archives the shards that this node owns: their entries every few seconds, and beside that one base after the other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use berth_shared::cause::in_one_line;
use berth_shared::ids::{ClusterId, LogIndex, NodeId, ShardId};
use berth_shared::seam::Seams;

use super::erasures::Erasures;
use super::names::{self, Base, Log};
use super::positions::{Position, Stored, Taken};
use super::prune::SKEW_MICROS;
use super::{Error, Lag, Location, Progress, maintain};
use crate::journal::{self, Journal};
use crate::shard::table::{Hosted, ShardTable};
use crate::shard::window::CLIENT_KEY_MICROS;
use crate::store::{self, Parts};

/// Size at which an object is closed, before compression.
const OBJECT_BYTES: usize = 16 << 20;
/// Log bytes read at once.
const READ_BYTES_MAX: u64 = 4 << 20;
/// Pause of the task that writes bases.
const BASE_PAUSE: Duration = Duration::from_secs(1);
/// Interval between looks for shards that this node has come to own.
const OWNER_PAUSE: Duration = Duration::from_millis(250);
/// Interval at which idle owners write their positions, and all nodes read them. A new owner overstates the lag by up to twice
/// this, until its first round has ended.
const HEARTBEAT: Duration = Duration::from_secs(15);
/// Interval between two runs of the maintenance …
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(3600);
/// … and the time before the first one, or after one that has failed.
const MAINTENANCE_PAUSE: Duration = Duration::from_secs(60);

/// Archives what this node owns, until it is dropped.
#[derive(Debug)]
pub struct Writer {
    pub archive: Location,
    pub cluster: ClusterId,
    /// The place of this cluster in the archive.
    pub location: Location,
    pub node: NodeId,
    pub journal: Journal,
    pub shard_table: Arc<ShardTable>,
    pub progress: Progress,
    pub lag: Arc<Lag>,
    /// How long idempotency keys of clients are kept.
    pub key_lifetime: Duration,
    pub interval: Duration,
    /// How far back a restore can go.
    pub keep: Duration,
    pub seams: Seams,
}

#[derive(Debug, thiserror::Error)]
enum Failed {
    #[error(transparent)]
    Archive(#[from] Error),
    #[error("the journal or the archive's folder cannot be used: {0}")]
    Disk(#[from] std::io::Error),
    #[error("the store cannot be read: {0}")]
    Store(#[from] store::Error),
}

/// Content of the object `cluster`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cluster {
    pub(super) shards: u16,
    /// Each lifetime that idempotency keys of clients have had. Earlier releases name none.
    #[serde(default)]
    pub(super) key_micros: BTreeSet<u64>,
    /// Its `archive.keep`, which successors respect. Earlier releases name none.
    #[serde(default)]
    pub(super) keep_micros: u64,
}

impl Cluster {
    pub(super) fn key_micros_max(&self) -> u64 {
        self.key_micros.last().copied().unwrap_or(CLIENT_KEY_MICROS)
    }
}

/// Entries of one shard in a log object, whose body has their rows in the order of these headers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stretch {
    pub(super) shard: u16,
    pub(super) incarnation: u32,
    /// Length of the rows.
    pub(super) bytes: usize,
    /// The shard's content hash after the last entry, if it was known at that moment, in hexadecimal digits.
    pub(super) hash: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) redacted: BTreeMap<LogIndex, Redacted>,
}

/// The redacted records of an entry: the position of each, and the amount that its content hash lacks. They are apart because
/// a record counts only if it is applied.
pub(super) type Redacted = Vec<(usize, u128)>;

/// Header of a base's part: the lengths of its chunks, which are the body.
pub(super) type Chunks = Vec<usize>;

struct Draft {
    log: Log,
    erasures: Erasures,
    stretches: Vec<Stretch>,
    body: Vec<u8>,
    /// The last entry and the bytes of each shard in the draft.
    reached: Vec<(ShardId, u64, u64)>,
}

impl Writer {
    pub async fn run(self) {
        tokio::join!(self.write_logs(), self.write_bases(), self.follow_positions(), self.maintain());
    }

    async fn write_logs(&self) {
        let (mut is_known, mut told, mut stored) = (false, false, Stored::new());
        loop {
            let round = async {
                if !is_known {
                    self.write_cluster().await?;
                    is_known = true;
                }
                self.write_log(&mut stored).await
            };
            match round.await {
                Ok(()) if told => {
                    tracing::info!(url = self.location.url(), "archiving goes on");
                    told = false;
                }
                Ok(()) => {}
                Err(error) => {
                    // The folder may be gone when the storage is back.
                    is_known = false;
                    if !std::mem::replace(&mut told, true) {
                        tracing::error!("writes are not archived until this is mended: {}", in_one_line(&error));
                    }
                }
            }
            self.retain();
            if told {
                self.seams.spawner.sleep(self.interval).await;
            } else {
                self.seams.spawner.timeout(self.interval, self.owns_another()).await;
            }
        }
    }

    async fn write_cluster(&self) -> Result<(), Failed> {
        self.location.prepare().await?;
        let mut key_micros = match self.location.get::<Cluster>(names::CLUSTER).await {
            Ok((cluster, _)) => cluster.key_micros,
            Err(error) if error.is_missing() => {
                (0..self.shard_table.shards()).for_each(|shard| self.progress.set(ShardId(shard), None));
                BTreeSet::new()
            }
            Err(error) if error.is_of_object() => BTreeSet::new(),
            Err(error) => return Err(error.into()),
        };
        key_micros.insert(self.key_lifetime.as_micros() as u64);
        let cluster =
            Cluster { shards: self.shard_table.shards(), key_micros, keep_micros: self.keep.as_micros() as u64 };
        self.location.put(names::CLUSTER, cluster, Vec::new()).await?;
        Ok(())
    }

    /// Returns once there is a shard to take over.
    async fn owns_another(&self) {
        loop {
            self.seams.spawner.sleep(OWNER_PAUSE).await;
            if !self.note_owned(&self.owned()).is_empty() {
                return;
            }
        }
    }

    /// Archives what has been applied since the last time. `stored` are the positions that the archive has.
    async fn write_log(&self, stored: &mut Stored) -> Result<(), Failed> {
        let owned = self.owned();
        let new = self.note_owned(&owned);
        if !new.is_empty() {
            let furthest = self.read_positions().await?;
            for shard in new {
                self.progress.take_over(shard, furthest.get(&shard.0).copied().map(Position::inherited));
            }
        }
        let log = Log { micros: self.seams.clock.wall_micros(), node: self.node, part: 0 };
        let mut draft =
            Draft { log, erasures: Erasures::default(), stretches: Vec::new(), body: Vec::new(), reached: Vec::new() };
        let mut whole = Vec::new();
        for hosted in &owned {
            let when = self.seams.clock.now();
            if self.add(hosted, &mut draft).await? {
                whole.push((hosted.shard.id(), when));
            }
        }
        self.put(&mut draft).await?;
        for (shard, when) in whole {
            if self.progress.caught_up(shard, log.micros) {
                self.lag.archived(shard, when);
            }
        }
        let positions = self.progress.stored();
        if is_news(&positions, stored) {
            self.location.put(&names::positions(self.node), positions.clone(), Vec::new()).await?;
            *stored = positions;
        }
        Ok(())
    }

    /// Has the logs keep what is not archived yet. [`Self::write_base`] does so for shards without a position.
    fn retain(&self) {
        for hosted in self.shard_table.all() {
            if hosted.group.leading().borrow().is_none() {
                hosted.group.retain_after(None);
            } else if let Some(position) = self.progress.get(hosted.shard.id()) {
                hosted.group.retain_after(Some(position.index));
            }
        }
    }

    /// Adds the shard's new entries. Returns whether that is everything applied so far.
    async fn add(&self, hosted: &Hosted, draft: &mut Draft) -> Result<bool, Failed> {
        let shard = hosted.shard.id();
        let head = hosted.shard.machine().head().clone();
        let applied = head.applied.map_or(0, |applied| applied.index);
        let Some(position) = self.progress.get(shard) else { return Ok(false) };
        if position.incarnation != head.incarnation {
            self.progress.set(shard, None);
            return Ok(false);
        }
        let mut next = position.index + 1;
        while next <= applied {
            let entries = self.journal.entries_within(shard, next..applied + 1, READ_BYTES_MAX).await?;
            let Some(last) = entries.last().filter(|_| entries[0].log_id.index == next) else {
                // The log was compacted meanwhile: what is missing is in the next base.
                self.progress.set(shard, None);
                return Ok(false);
            };
            draft.erasures.add_applied(&hosted.shard, &entries).await?;
            let rows = journal::rows::write(shard, &entries);
            let is_last = last.log_id.index == applied;
            draft.stretches.push(Stretch {
                shard: shard.0,
                incarnation: head.incarnation,
                bytes: rows.len(),
                hash: is_last.then(|| format!("{:032x}", head.content_hash)),
                redacted: BTreeMap::new(),
            });
            draft.reached.push((shard, last.log_id.index, rows.len() as u64));
            draft.body.extend_from_slice(&rows);
            next = last.log_id.index + 1;
            if draft.body.len() >= OBJECT_BYTES {
                self.put(draft).await?;
            }
        }
        Ok(true)
    }

    async fn put(&self, draft: &mut Draft) -> Result<(), Failed> {
        if draft.stretches.is_empty() {
            return Ok(());
        }
        self.put_marker(&mut draft.erasures).await?;
        let (stretches, body) = (std::mem::take(&mut draft.stretches), std::mem::take(&mut draft.body));
        self.location.put(&draft.log.name(), stretches, body).await?;
        draft.log.part += 1;
        for (shard, index, bytes) in draft.reached.drain(..) {
            self.progress.advance(shard, index, bytes);
        }
        Ok(())
    }

    async fn put_marker(&self, erasures: &mut Erasures) -> Result<(), Error> {
        if !erasures.is_empty() {
            let name = names::marker(self.seams.clock.wall_micros(), self.seams.random.next_u64());
            self.location.put(&name, std::mem::take(erasures), Vec::new()).await?;
        }
        Ok(())
    }

    /// Keeps track of the lag of all shards, because the storage may be away when this node comes to own one.
    async fn follow_positions(&self) {
        loop {
            if let Err(error) = self.read_positions().await {
                tracing::debug!("positions cannot be read: {}", in_one_line(&error));
            }
            self.seams.spawner.sleep(HEARTBEAT.max(self.interval)).await;
        }
    }

    /// Finds out how far all owners have archived each shard.
    async fn read_positions(&self) -> Result<Stored, Failed> {
        let mut furthest = Stored::new();
        for name in self.location.list(names::POSITIONS).await? {
            let positions: Stored = match self.location.get(&name).await {
                Ok((positions, _)) => positions,
                Err(error) if error.is_of_object() => continue,
                Err(error) => return Err(error.into()),
            };
            for (shard, position) in positions {
                let based_micros = position.base.map_or(0, |base| base.micros);
                self.lag.read(ShardId(shard), position.whole_micros.max(based_micros));
                let known = furthest.entry(shard).or_insert(position);
                if (position.incarnation, position.index) > (known.incarnation, known.index) {
                    *known = position;
                }
            }
        }
        Ok(furthest)
    }

    async fn write_bases(&self) {
        loop {
            self.note_owned(&self.owned());
            let next = self.progress.next_base(self.seams.clock.wall_micros(), self.keep);
            let hosted = next.and_then(|shard| self.shard_table.get(shard));
            let written = match &hosted {
                Some(hosted) => self.write_base(hosted).await,
                None => Ok(()),
            };
            if let Err(error) = &written {
                tracing::warn!("a base is not archived, and tried again: {}", in_one_line(error));
            }
            if hosted.is_none() || written.is_err() {
                self.seams.spawner.sleep(BASE_PAUSE).await;
            }
        }
    }

    async fn write_base(&self, hosted: &Hosted) -> Result<(), Failed> {
        let shard = hosted.shard.id();
        let taken_micros = self.seams.clock.wall_micros();
        if self.progress.get(shard).is_none() {
            let applied = hosted.shard.machine().head().applied;
            hosted.group.retain_after(applied.map(|applied| applied.index));
        }
        let mut reader = hosted.shard.snapshot().await?;
        let head = reader.head();
        let (incarnation, index) = (head.incarnation, head.applied.map_or(0, |applied| applied.index));
        let base = Base { shard, incarnation, index, time_micros: head.shard_time_micros, taken_micros };
        // Entries after it are archived from now on, while it is on its way.
        let log_bytes = match self.progress.get(shard).filter(|position| position.incarnation == incarnation) {
            Some(position) => position.log_bytes,
            None => {
                let begun = Position { incarnation, after: index, index, base: None, log_bytes: 0, whole_micros: 0 };
                self.progress.set(shard, Some(begun));
                0
            }
        };
        let (mut number, mut bytes, mut chunks, mut body) = (0, 0, Chunks::new(), Vec::new());
        // Erasures since the last base have no marker if their entries were never archived, or by an earlier release.
        let before = self.progress.get(shard).and_then(|position| position.base);
        let since_micros = before.map_or(0, |before| before.micros.saturating_sub(SKEW_MICROS));
        let (mut parts, mut erasures) = (Parts::new(shard), Erasures::default());
        let mut next = reader.next_chunk().await?;
        while let Some(chunk) = next {
            let read = chunk.clone();
            let taken;
            (taken, parts) = self.seams.spawner.blocking(move || (parts.take(&read), parts)).await;
            for part in taken.map_err(store::Error::from)? {
                erasures.add_stored(&part, since_micros);
            }
            chunks.push(chunk.len());
            body.extend_from_slice(&chunk);
            next = reader.next_chunk().await?;
            if next.is_none() || body.len() >= OBJECT_BYTES {
                let (name, chunks) = (base.part(number, next.is_none()), std::mem::take(&mut chunks));
                bytes += body.len() as u64;
                self.put_marker(&mut erasures).await?;
                self.location.put(&name, chunks, std::mem::take(&mut body)).await?;
                number += 1;
            }
        }
        self.progress.based(shard, incarnation, index, Taken { micros: taken_micros, bytes }, log_bytes);
        Ok(())
    }

    /// Maintains the archive, as long as this node leads the system shard.
    async fn maintain(&self) {
        let Seams { clock, spawner, .. } = &self.seams;
        let mut last = None;
        loop {
            spawner.sleep(MAINTENANCE_PAUSE).await;
            let leads = self.shard_table.system().is_some_and(|hosted| hosted.group.leading().borrow().is_some());
            let now = clock.now();
            if leads && last.is_none_or(|last| now.since(last) >= MAINTENANCE_INTERVAL) {
                match maintain(&self.archive, self.cluster, clock.wall_micros(), self.keep).await {
                    Ok(()) => last = Some(now),
                    Err(error) => tracing::warn!("old or erased data stays in the archive: {}", in_one_line(&error)),
                }
            }
        }
    }

    /// Returns the shards that are to be taken over.
    fn note_owned(&self, owned: &[Arc<Hosted>]) -> Vec<ShardId> {
        let ids: Vec<ShardId> = owned.iter().map(|hosted| hosted.shard.id()).collect();
        self.progress.own(&ids)
    }

    fn owned(&self) -> Vec<Arc<Hosted>> {
        let mut hosted = self.shard_table.all();
        hosted.retain(|hosted| hosted.group.leading().borrow().is_some());
        hosted
    }
}

/// True if positions are worth writing over the stored ones: they have moved, or a heartbeat is due.
fn is_news(positions: &Stored, stored: &Stored) -> bool {
    let is_stored = |(shard, position): (&u16, &Position)| {
        stored.get(shard).is_some_and(|stored| {
            *stored == Position { whole_micros: stored.whole_micros, ..*position }
                && position.whole_micros.abs_diff(stored.whole_micros) < HEARTBEAT.as_micros() as u64
        })
    };
    positions.len() != stored.len() || !positions.iter().all(is_stored)
}

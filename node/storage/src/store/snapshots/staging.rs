//! Receives a snapshot: its rows are written under a generation that no head names, and a final commit makes that generation
//! the shard's content. Until then the shard stays as it was, whatever happens.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use berth_shared::ids::{LogId, ShardId};

use super::chunk::{FileRow, Received, SnapshotError, Taken};
use crate::record::{AgendaChange, RowSort};
use crate::store::model::{OutcomeIndexRow, Prefix, ShardHead};
use crate::store::place::Place;
use crate::store::plain::{Rows, Scan};
use crate::store::tables::Table;
use crate::store::{Error, Shared, Store, deleted, generation};

/// Bytes on the disk per byte of a chunk, at most: its keys get prefixes, and pages may be half empty.
const DISK_BYTES_PER_BYTE: u64 = 3;
/// While room is scarce, the file's pages are counted again whenever this fraction of it has changed.
const COUNTS_PER_FILE: u64 = 32;

/// A snapshot being received. Dropping it abandons it, and its rows are deleted.
pub struct Staging {
    store: Store,
    reservation: Arc<Reservation>,
    received: Received,
    /// Bounded by the size of the sender's idempotency window.
    outcomes: Vec<OutcomeIndexRow>,
    /// Rows of the agenda that replicas keep in memory.
    agenda: Vec<AgendaChange>,
    states: BTreeSet<(String, u32)>,
    keeps_derived: bool,
    limit: Limit,
}

/// The point at which a snapshot has taken too much room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Limit {
    Headroom,
    AboveReserve,
    WithinReserve,
}

/// A snapshot that is on disk as the content of its shard, but not yet visible to readers. See [`Self::publish`].
pub struct Installed {
    shared: Arc<Shared>,
    reservation: Arc<Reservation>,
    applied: Option<LogId>,
    outcomes: Vec<OutcomeIndexRow>,
    agenda: Vec<AgendaChange>,
}

/// The room for snapshots on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotRoom {
    /// Bytes that they may take without reaching the disk's reserve.
    pub spare_bytes: u64,
    /// The same for those that [may use a part of the reserve](Staging::using_reserve).
    pub replacing_bytes: u64,
    /// Size of the store's file.
    pub file_bytes: u64,
}

/// Protects a generation from being cleared or reused.
pub(in crate::store) struct Reservation {
    shared: Arc<Shared>,
    shard: ShardId,
    generation: u32,
}

impl Store {
    pub async fn room_for_snapshots(&self) -> SnapshotRoom {
        let shared = self.shared.clone();
        let measure = move || (shared.spare_bytes(), shared.replacing_bytes());
        let (spare_bytes, replacing_bytes) = self.shared.seams.spawner.blocking(measure).await;
        SnapshotRoom { spare_bytes, replacing_bytes, file_bytes: self.shared.file_size.lock().bytes() }
    }

    /// Fails unless so many bytes of a snapshot or a restore fit above the disk's reserve.
    pub async fn check_room_for_copy(&self, bytes: u64) -> Result<(), Error> {
        self.check_fits(DISK_BYTES_PER_BYTE * bytes, Limit::AboveReserve).await
    }

    async fn check_fits(&self, bytes: u64, limit: Limit) -> Result<(), Error> {
        let shared = self.shared.clone();
        let headroom_bytes = match limit {
            Limit::Headroom => self.shared.seams.spawner.blocking(move || shared.headroom_bytes()).await,
            Limit::AboveReserve | Limit::WithinReserve => 0,
        };
        let fits = |room: SnapshotRoom| {
            let room_bytes = if limit == Limit::WithinReserve { room.replacing_bytes } else { room.spare_bytes };
            room_bytes > bytes + headroom_bytes
        };

        let room = self.room_for_snapshots().await;
        if fits(room) {
            return Ok(());
        }
        // That estimate is cautious about pages that are not synced or not counted.
        self.checkpoint().await?;
        self.count_pages(room.file_bytes / COUNTS_PER_FILE).await?;
        if fits(self.room_for_snapshots().await) { Ok(()) } else { Err(Error::NoRoom) }
    }

    /// Begins to receive a snapshot of `shard`. Waits until the rows of abandoned ones are deleted, so that the file holds no
    /// more than one per concurrent receiver.
    pub async fn stage(&self, shard: ShardId) -> Result<Staging, Error> {
        loop {
            // Created before the check, so that progress in between is not missed.
            let progress = self.shared.progress.notified();
            {
                let mut queue = self.shared.queue.lock();
                queue.check_open()?;
                if let Some(prefix) = queue.begin_generation(shard) {
                    let reservation = Reservation::new(self.shared.clone(), prefix);
                    return Ok(Staging {
                        store: self.clone(),
                        reservation: Arc::new(reservation),
                        received: Received::new(shard, prefix.generation),
                        outcomes: Vec::new(),
                        agenda: Vec::new(),
                        states: BTreeSet::new(),
                        keeps_derived: true,
                        limit: Limit::AboveReserve,
                    });
                }
            }
            progress.await;
        }
    }
}

impl Staging {
    pub fn shard(&self) -> ShardId {
        self.reservation.shard
    }

    /// Discards the snapshot's derived rows as they arrive, for a receiver that has no use for them.
    pub fn without_derived(mut self) -> Self {
        self.keeps_derived = false;
        self
    }

    /// Refuses the chunks that would take the [headroom](crate::disk::Space::headroom) for commands, for a replica that can go elsewhere
    /// or wait.
    pub fn leaving_headroom(mut self) -> Self {
        self.limit = Limit::Headroom;
        self
    }

    /// Lets the chunks take two thirds of the reserve, for a snapshot that frees the room of the data that it replaces.
    pub fn using_reserve(mut self) -> Self {
        self.limit = Limit::WithinReserve;
        self
    }

    /// Head of the snapshot's shard, once the first chunk has arrived. The generation and the shared prefix are the sender's.
    pub fn head(&self) -> Option<&ShardHead> {
        self.received.head()
    }

    /// True if the last chunk has arrived.
    pub fn is_whole(&self) -> bool {
        self.received.is_whole()
    }

    /// Kinds and state versions of the entities' states so far.
    pub fn states(&self) -> &BTreeSet<(String, u32)> {
        &self.states
    }

    /// Verifies and writes the next chunk, without an fsync, if the disk has room. A refused chunk has no effect, and a cancelled call can be
    /// repeated.
    pub async fn add(&mut self, chunk: Bytes) -> Result<(), Error> {
        self.store.check_fits(DISK_BYTES_PER_BYTE * chunk.len() as u64, self.limit).await?;

        let (received, reservation) = (self.received.clone(), self.reservation.clone());
        let keeps_derived = self.keeps_derived;
        // The closure holds the reservation: if this future is dropped, no rows may be written after they were cleared.
        let work = move || {
            let (mut taken, shared) = (received.take(&chunk)?, &reservation.shared);
            taken.rows.retain(|row| keeps_derived || row.kind != Table::Derived);
            deleted::sort(&mut taken.rows);
            shared.stage_rows(std::mem::take(&mut taken.rows))?;
            Ok(taken)
        };
        let taken: Result<Taken, Error> = self.store.shared.seams.spawner.blocking(work).await;
        let Taken { received, outcomes, agenda, states, .. } = taken?;
        let is_kept =
            |change: &AgendaChange| change.key.first().is_some_and(|lane| RowSort::LANES_IN_MEMORY.contains(lane));
        self.agenda.extend(agenda.into_iter().filter(is_kept));
        self.received = received;
        self.outcomes.extend(outcomes);
        self.states.extend(states);
        Ok(())
    }

    /// Makes the received snapshot the durable content of the shard, if it is complete and once the journal has flushed
    /// everything it was given. Until [`Installed::publish`], readers see the former content and the shard takes no changes.
    /// An error leaves the shard as it was, unless the store has stopped.
    ///
    /// If this future or its result is dropped, the shard takes no changes until the store is reopened.
    pub async fn commit(self) -> Result<Installed, Error> {
        let Self { store, reservation, received, outcomes, agenda, .. } = self;
        let head = received.head().filter(|_| received.is_whole()).ok_or(SnapshotError::Unfinished)?;
        let head =
            ShardHead { generation: reservation.generation, installed: head.applied, shared: None, ..head.clone() };
        let (shared, applied) = (store.shared.clone(), head.applied);
        let answer = {
            let mut queue = shared.queue.lock();
            // The snapshot may include erasures of what it replaces, and does not tell how old they are. They are noted under the
            // queue's lock, so that the checkpoint which installs it saves the note first.
            if queue.head(reservation.shard).is_some_and(|head| head.applied.is_some()) {
                shared.note_replaced();
            }
            queue.install(reservation.shard, head)?
        };
        shared.work.notify_one();
        answer.await.unwrap_or_else(|_| Err(shared.stopped()))?;
        Ok(Installed { shared, reservation, applied, outcomes, agenda })
    }
}

impl Installed {
    /// The last entry that the new content includes.
    pub fn applied(&self) -> Option<LogId> {
        self.applied
    }

    /// Reads rows of a plain table in the new content. Blocks.
    pub fn rows(&self, scan: Scan<'_>) -> Result<Rows, Error> {
        let place = Place { own: self.reservation.prefix(), shared: None };
        scan.read(&*self.shared.begin_read()?, place, BTreeMap::new())
    }

    /// Index rows of the shard's new outcomes, in the store's order.
    pub fn take_outcomes(&mut self) -> Vec<OutcomeIndexRow> {
        std::mem::take(&mut self.outcomes)
    }

    /// Rows of the shard's new agenda that are kept in memory.
    pub fn take_agenda(&mut self) -> Vec<AgendaChange> {
        std::mem::take(&mut self.agenda)
    }

    /// Makes the new content visible, and accepts changes that follow it. Returns the shard's head.
    ///
    /// Does not wait, so that a caller that keeps state of the shard in memory can switch both under one lock.
    pub fn publish(self) -> ShardHead {
        let head = self.shared.queue.lock().publish(self.reservation.shard).unwrap_or_default();
        self.shared.work.notify_one();
        head
    }
}

impl Shared {
    /// Writes rows of a staged generation, without an fsync. Blocks.
    pub(in crate::store) fn stage_rows(&self, rows: Vec<FileRow>) -> Result<(), Error> {
        let stage = || self.change(|database| generation::stage(database, &rows));
        let written = self.write_beside(stage)?;
        self.counters.count_growth(written.bytes, written.removed);
        let now = self.seams.clock.now();
        self.queue.lock().wrote(written.bytes, now);
        self.work.notify_one();
        Ok(())
    }
}

impl Reservation {
    /// Takes over a generation that the queue has staged.
    pub(in crate::store) fn new(shared: Arc<Shared>, Prefix { shard, generation }: Prefix) -> Self {
        Self { shared, shard, generation }
    }

    pub(in crate::store) fn prefix(&self) -> Prefix {
        Prefix { shard: self.shard, generation: self.generation }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shared.queue.lock().end_generation(self.prefix());
        self.shared.work.notify_one();
    }
}

impl fmt::Debug for Staging {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Reservation { shard, generation, .. } = &*self.reservation;
        f.debug_struct("Staging").field("shard", shard).field("generation", generation).finish_non_exhaustive()
    }
}

impl fmt::Debug for Installed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Installed").field("shard", &self.reservation.shard).finish_non_exhaustive()
    }
}

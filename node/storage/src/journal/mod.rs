//! The journal: one write-ahead log for the Raft logs of all shards of a node, so that one fsync serves them all. Appended
//! entries are readable at once, from memory; a callback reports when they are on disk. The journal knows shards, terms and
//! indexes, but neither the consensus library nor the meaning of payloads.
//!
//! One task writes, by group commit. It takes everything queued, in order, as one *batch*, and writes that with one write and
//! one fsync; operations queued meanwhile form the next batch. So the log always holds a prefix of all operations of all
//! shards, and a crash loses only operations that were not acknowledged.
//!
//! # Layout
//!
//! The log consists of *segments*, the files `log.0`, `log.1`, … of 16 MiB each, which are reused in place. All numbers are
//! little-endian. A batch starts at a multiple of 512 bytes, with this header, and never crosses the end of its segment:
//!
//! | bytes | field |
//! | --- | --- |
//! | 4 | CRC32C of the checksums of all rows, and of the rest of this header |
//! | 1 | layout version, 1 |
//! | 1 | 1 in the first batch of a segment, else 0 |
//! | 8 | random id of the log, so that no payload passes for a batch |
//! | 8 | number of the batch, without gaps |
//! | 8 | number of the oldest batch still needed, which is the first of its segment |
//! | 4 + 8 | count and total bytes of the preallocated segments, which reveal a missing or truncated one |
//! | 4 | bytes of the rows |
//!
//! The rows follow:
//!
//! | bytes | field |
//! | --- | --- |
//! | 4 | CRC32C of everything after this field |
//! | 4 | payload length |
//! | 2 | shard |
//! | 1 | kind: 0 blank, 1 batch of records, 2 membership, 3 state; plus 128 if the entry is a copy of an earlier row |
//! | 8 + 8 | term and index of the entry; zeros in a state |
//! | … | payload: empty; a batch as laid out in [`crate::record`]; bytes of the consensus adapter; a state |
//!
//! An entry replaces everything from its index on in its shard's log; a copy does not. The *state* of a shard holds whatever
//! else is kept of it. The first batch of a segment has the states of all shards. Later batches have the states of the shards
//! that they change or append to, with the newest entry known to be committed. A state overrides the rows before it:
//! truncation, purge and deletion are written as states only.
//!
//! | bytes | field |
//! | --- | --- |
//! | 2 | flags, from the lowest bit: has a replica id, has a vote, the vote is committed, has a committed entry, has purged entries, has a vote floor, its deletion has begun, its deletion is done |
//! | 8 | replica id; this and the next four only if their flag is set |
//! | 8 + 8 | vote: term, replica |
//! | 8 + 8 | newest entry known to be committed: term, index |
//! | 8 + 8 | last purged entry: term, index |
//! | 8 + 8 | vote floor, the last entry of a deleted replica: term, index |
//! | 8 + 8 | index of the log's first entry, and one past its last |
//!
//! # Recovery
//!
//! The segment whose first batch has the highest number contains the last batch, which says where replay starts. Batches are
//! synced one at a time. So an invalid batch with a valid later one anywhere is corruption, and the journal refuses to open.
//! An invalid batch with nothing after it is a torn write that was never acknowledged.
//!
//! An idle or closed log ends with an empty *closing batch*, which makes damage to the batch before it detectable. Disks lose
//! whole pages of 4 KiB, and the two may share one. So the same write puts a *witness* at the start of the next page: an empty
//! batch that repeats the number of the batch before the closing one, and has 0 as the oldest batch needed. It is not part of
//! the sequence, and later batches overwrite it. But if the page before it is lost, it is a valid later batch.
//!
//! A log that has lost its whole end has no later batch. So another file records every second how far it reaches (`end`). One case
//! remains: the loss of only the batches after that record, on a node that was killed. A journal that is refused is set aside, and
//! begins anew without its votes (`anew`).
//!
//! The `journal.redb` of an earlier release is converted into a log once (`import`).
//!
//! # Deletion
//!
//! A replica that its group has removed is deleted in two steps. A deletion mark in its state drops the whole log at once.
//! [`crate::replica_files`] coordinates this with the store, and completes the deletion.
//!
//! The fact that there was a replica stays, so that its group is not bootstrapped twice. Nothing else binds the next replica:
//! it joins under an id that the group has never seen, so neither its peers nor the replica itself, when it replays old
//! memberships, take it for the deleted one.
//!
//! Replicas without an id of their own use their node's id: those that a group starts with, and all from before replica ids.
//! Data of that time may contain a replica that started anew under the same id. So two things stay of such a replica: its
//! vote, and the *vote floor*, which is its last log id. The next replica without an id grants no vote to a candidate whose
//! log ends before the floor, and does not stand for election until its own log has reached it. It votes as if it had never
//! been deleted, which is all that its earlier acknowledgements rest on.

mod anew;
mod copier;
mod end;
mod entry;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod import;
mod layout;
mod log;
mod open;
mod purge;
mod reader;
mod recover;
mod remains;
pub mod rows;
mod salvage;
mod scrub;
mod segments;
mod state;
mod wipe;
mod writer;

#[cfg(test)]
pub(crate) mod crash;
#[cfg(test)]
mod tests;

use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use berth_shared::ids::{LogId, LogIndex, ReplicaId, ShardId, Term};
use berth_shared::seam::Seams;

use crate::disk::{Disk, PlainFile};
use state::State;

pub use anew::{begin_anew, is_file, room_for};
pub use end::{EndRecorder, FILE as END_FILE};
pub use entry::{Entry, LogState, Payload, ShardSize, Vote};
pub use open::data_file;
pub use purge::Checkpoints;
pub use remains::remains;
pub use salvage::{Gap, Salvaged};
pub use scrub::ScrubPosition;

/// Concurrent disk reads, per journal.
const READERS_MAX: u32 = 8;

/// Handle to the journal; clones share it. The queue is still written after the last handle is dropped.
#[derive(Clone)]
pub struct Journal {
    shared: Arc<Shared>,
    /// Closes the journal when the last handle is dropped.
    _last_handle: Arc<CloseOnDrop>,
}

/// Called once, with the reason, when the journal cannot be written or is damaged. It should end the process.
pub type FatalHandler = Arc<dyn Fn(&str) + Send + Sync>;

#[derive(Clone)]
pub struct Config {
    /// File name prefix of the segments.
    pub name: String,
    /// Cache of the storage engine while an earlier release's journal is imported.
    pub cache_bytes: usize,
    /// Bytes of entries queued for the disk, per node; `append` waits for room. A larger append is admitted alone.
    pub queue_bytes_max: usize,
    /// Memory for recent entries, per node. Entries not yet on disk stay in memory beyond it.
    pub tail_bytes_max: usize,
    /// Bytes of live rows at which [`Journal::is_full`] asks owners to refuse writes. The journal itself refuses none,
    /// because a group whose log refuses an entry stops for good. The files can take about four times as much.
    pub size_bytes_max: u64,
    pub fatal: FatalHandler,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the journal {file} cannot be opened: {source}")]
    Disk { file: String, source: io::Error },
    #[error("the journal {file} cannot be opened: {source}")]
    Engine { file: String, source: Box<dyn std::error::Error + Send + Sync> },
    #[error("the journal {file} is damaged: {what}")]
    Damaged { file: String, what: String },
    #[error("the journal {file} is of a later release: {what}")]
    Newer { file: String, what: String },
}

impl Error {
    /// True if the journal's files have lost content, as opposed to a full disk, a missing permission or a later release's format.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Damaged { .. } => true,
            Self::Disk { source, .. } => crate::disk::is_damage(source),
            Self::Engine { .. } | Self::Newer { .. } => false,
        }
    }
}

struct Shared {
    config: Config,
    seams: Seams,
    /// Description of the log's location, for messages.
    file: String,
    file_bytes: AtomicU64,
    /// Number of the first batch since the journal was opened, and of the one after the last synced batch with rows.
    batches: (u64, AtomicU64),
    /// Random id of the log.
    log_id: u64,
    /// The last batch that is on disk.
    last_synced: Mutex<segments::Place>,
    state: Mutex<State>,
    /// Limits purges. Nothing is purged until it is set.
    checkpoints: Mutex<Option<Checkpoints>>,
    /// Wakes the writer when something is queued, or the journal closes.
    wake: Notify,
    /// Asks the writer for a step of a wipe.
    wipes: mpsc::Sender<wipe::Request>,
    /// One permit per byte of room in the queue.
    queue_room: Semaphore,
    readers: Semaphore,
    /// Segment files, for readers. Empty once the writer has ended.
    files: Mutex<Vec<PlainFile>>,
    /// Cancelled when the files are closed.
    closed: CancellationToken,
}

struct CloseOnDrop(Arc<Shared>);

impl Journal {
    /// Opens the journal, verifies every byte in use, and starts the writer. An earlier release's journal is imported first.
    pub async fn open(disk: &dyn Disk, config: Config, seams: Seams) -> Result<Self, Error> {
        let file = disk.describe(&config.name);
        let open = {
            let (disk, config, random) = (disk.share(), config.clone(), seams.random.clone());
            move || open::open(&disk, &config, &*random)
        };
        let recover::RecoveredLog { log, state, last } = seams.spawner.blocking(open).await?;
        let (wipes, requested_wipes) = mpsc::channel(1);
        let shared = Arc::new(Shared {
            queue_room: Semaphore::new(config.queue_bytes_max.min(Semaphore::MAX_PERMITS)),
            config,
            seams: seams.clone(),
            file,
            file_bytes: AtomicU64::new(log.file_bytes()),
            batches: (log.next_batch(), AtomicU64::new(0)),
            log_id: log.id(),
            last_synced: Mutex::new(last),
            state: Mutex::new(state),
            checkpoints: Mutex::default(),
            wake: Notify::new(),
            wipes,
            readers: Semaphore::new(READERS_MAX as usize),
            files: Mutex::new(log.files().to_vec()),
            closed: CancellationToken::new(),
        });
        seams.spawner.spawn_direct(writer::run(shared.clone(), log, requested_wipes));
        Ok(Self { _last_handle: Arc::new(CloseOnDrop(shared.clone())), shared })
    }

    /// Shards with a replica, ascending: they were written to, and not deleted since.
    pub fn shards(&self) -> Vec<ShardId> {
        self.shared.state.lock().shards()
    }

    /// Number of batches that the journal had ever had when it was opened, and a number that it has durably reached since. The
    /// first is never lower than an earlier second, unless the files were replaced by older ones.
    pub fn progress(&self) -> (u64, u64) {
        (self.shared.batches.0, self.shared.batches.1.load(Ordering::Relaxed))
    }

    pub fn log_state(&self, shard: ShardId) -> LogState {
        self.shared.state.lock().log_state(shard)
    }

    /// The last saved vote, even if it is not on disk yet.
    pub fn vote(&self, shard: ShardId) -> Option<Vote> {
        self.shared.state.lock().shard_state(shard).vote
    }

    pub fn committed(&self, shard: ShardId) -> Option<LogId> {
        self.shared.state.lock().shard_state(shard).committed
    }

    /// Returns when the vote is on disk.
    pub async fn save_vote(&self, shard: ShardId, vote: Vote) -> io::Result<()> {
        self.queue_and_wait(|state, done| {
            state.set_vote(shard, vote)?;
            state.when_flushed(done)
        })
        .await
    }

    /// Marks the last saved vote as granted by a majority, without waiting for the disk. The mark is written with the next
    /// batch, so before or together with every entry appended after this call.
    pub fn commit_vote(&self, shard: ShardId) -> io::Result<()> {
        let mut state = self.shared.state.lock();
        match state.shard_state(shard).vote {
            Some(vote) => state.set_vote(shard, Vote { committed: true, ..vote }),
            None => state.check_writable(),
        }
    }

    /// Saves the newest committed entry, without waiting for the disk. It is written with the next entries of the shard, or
    /// when the journal is idle for a second. If a crash loses it, the group establishes it again.
    pub fn save_committed(&self, shard: ShardId, committed: Option<LogId>) {
        self.shared.state.lock().set_committed(shard, committed);
    }

    /// Appends entries, which must follow the shard's last one without a gap. Waits for room in the queue, not for the disk:
    /// on return the entries are readable, and `done` is called when they are on disk. On an error nothing was appended, and
    /// `done` is not called.
    pub async fn append(
        &self,
        shard: ShardId,
        entries: Vec<Entry>,
        done: Box<dyn FnOnce(io::Result<()>) + Send>,
    ) -> io::Result<()> {
        self.append_with(shard, entries, None, done).await
    }

    /// Atomically appends entries and saves the vote that they rest on, and returns when both are on disk. The replica here
    /// takes the id of the replica that the vote elects.
    pub async fn append_as_leader(&self, shard: ShardId, entries: Vec<Entry>, vote: Vote) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        let done = Box::new(|result| {
            // The caller may have given up.
            let _ = sender.send(result);
        });
        self.append_with(shard, entries, Some(vote), done).await?;
        receiver.await.unwrap_or_else(|_| Err(io::Error::other("the journal's writer has ended")))
    }

    async fn append_with(
        &self,
        shard: ShardId,
        entries: Vec<Entry>,
        vote: Option<Vote>,
        done: state::Callback,
    ) -> io::Result<()> {
        let bytes: usize = entries.iter().map(layout::row_len).sum();
        let permits = bytes.min(self.shared.config.queue_bytes_max).min(u32::MAX as usize);
        match self.shared.queue_room.acquire_many(permits as u32).await {
            // The writer returns the permits when the entries are on disk.
            Ok(room) => {
                {
                    let mut state = self.shared.state.lock();
                    state.append(shard, entries, permits, done)?;
                    if let Some(vote) = vote {
                        state.lead(shard, vote)?;
                    }
                }
                room.forget();
                self.shared.wake.notify_one();
                Ok(())
            }
            Err(_) => self.shared.state.lock().check_writable(),
        }
    }

    /// Removes all entries after `last`, or the whole log. Queued like an append; readers see the effect at once.
    #[expect(clippy::unused_async, reason = "a change of the log is awaited, whether or not it must wait today")]
    pub async fn truncate_after(&self, shard: ShardId, last: Option<LogId>) -> io::Result<()> {
        self.shared.state.lock().truncate_after(shard, last)?;
        self.shared.wake.notify_one();
        Ok(())
    }

    /// Returns when everything queued or saved before is on disk, except what [`Self::save_committed`] saves.
    pub async fn flushed(&self) -> io::Result<()> {
        self.queue_and_wait(State::when_flushed).await
    }

    /// Shards whose deletion has begun and is not done, ascending.
    pub fn deleting(&self) -> Vec<ShardId> {
        self.shared.state.lock().deleting()
    }

    /// Marks a replica as deleted, and returns when the mark is on disk. Its log is then gone, except for what the section on
    /// deletion in the module documentation lists, and takes no writes until [`Self::delete`] has returned. `applied` is the
    /// last entry in the replica's store. Does nothing if the replica is marked already, or if there is neither a log nor
    /// `applied`.
    ///
    /// The group must have stopped here, and the node must no longer be a member of it.
    pub async fn begin_delete(&self, shard: ShardId, applied: Option<LogId>) -> io::Result<()> {
        self.queue_and_wait(|state, done| state.begin_delete(shard, applied, done)).await
    }

    /// Deletes a shard's log, except for what [`Self::begin_delete`] keeps. On return that is on disk, and the shard may
    /// start anew.
    pub async fn delete(&self, shard: ShardId) -> io::Result<()> {
        self.begin_delete(shard, None).await?;
        self.queue_and_wait(|state, done| state.end_delete(shard, done)).await
    }

    /// Drops the shard's log, so that it continues after `applied`, the last entry in its store. Returns when that is on
    /// disk. The replica keeps its id and its vote, and the end of its log becomes its vote floor. So it helps to elect
    /// nobody who lacks an entry that it has acknowledged. The group must not be running.
    pub async fn rewind(&self, shard: ShardId, applied: Option<LogId>) -> io::Result<()> {
        self.queue_and_wait(|state, done| state.rewind(shard, applied, done)).await
    }

    /// Binds a replica that may have forgotten votes and entries: it gives no further vote up to `term`, and none to a candidate
    /// whose log ends before `last`. Its log stays. Returns when that is on disk. The group must not be running.
    pub async fn raise_floor(&self, shard: ShardId, term: Term, last: Option<LogId>) -> io::Result<()> {
        self.queue_and_wait(|state, done| state.raise_floor(shard, term, last, done)).await
    }

    /// True if the shard has a replica here, or ever had one.
    pub fn knows(&self, shard: ShardId) -> bool {
        self.shared.state.lock().shard_state(shard) != layout::ShardState::default()
    }

    /// Id of the replica here. `None` if there is none, or if it uses its node's id.
    pub fn replica(&self, shard: ShardId) -> Option<ReplicaId> {
        self.shared.state.lock().shard_state(shard).replica
    }

    /// Creates a replica, whose id is on disk on return. Fails if there is one already, or if its deletion is not done.
    pub async fn create_replica(&self, shard: ShardId, replica: ReplicaId) -> io::Result<()> {
        self.queue_and_wait(|state, done| state.create_replica(shard, replica, done)).await
    }

    /// The vote floor: last log id of a replica deleted here that had the same id as this one, or of this one before
    /// [`Self::rewind`]. See the section on deletion in the module documentation.
    pub fn vote_floor(&self, shard: ShardId) -> Option<LogId> {
        self.shared.state.lock().shard_state(shard).floor
    }

    /// Bytes of all live rows.
    pub fn live_bytes(&self) -> u64 {
        self.shared.state.lock().live_bytes()
    }

    /// Bytes of all segments. They are reused and never removed.
    pub fn file_bytes(&self) -> u64 {
        self.shared.file_bytes.load(Ordering::Relaxed)
    }

    /// True if the live rows have reached the size limit. Owners should then refuse writes until shards are purged.
    pub fn is_full(&self) -> bool {
        self.live_bytes() >= self.shared.config.size_bytes_max
    }

    /// True if the live rows have reached half of the size limit.
    pub fn is_half_full(&self) -> bool {
        self.live_bytes() >= self.shared.config.size_bytes_max / 2
    }

    /// True if the live rows have reached five eighths of the size limit.
    pub fn is_mostly_full(&self) -> bool {
        self.live_bytes() >= self.shared.config.size_bytes_max / 8 * 5
    }

    /// True if the live rows have reached three quarters of the size limit.
    pub fn is_nearly_full(&self) -> bool {
        self.live_bytes() >= self.shared.config.size_bytes_max / 4 * 3
    }

    /// True if the shard's log contains this entry, or starts right after it.
    pub fn has(&self, shard: ShardId, entry: LogId) -> bool {
        self.shared.state.lock().has(shard, entry)
    }

    /// Log size of each shard, largest first: a snapshot of the first one frees the most.
    pub fn shard_sizes(&self) -> Vec<ShardSize> {
        self.shared.state.lock().shard_sizes()
    }

    /// Last index that can be purged so that the newest entries stay, at least `keep_bytes` of them but no more than
    /// necessary. `None` if all are needed.
    pub fn entries_to_purge(&self, shard: ShardId, keep_bytes: u64) -> Option<LogIndex> {
        self.shared.state.lock().entries_to_purge(shard, keep_bytes)
    }

    /// Writes the queue and closes the files. Other handles get only errors from then on.
    pub async fn close(self) {
        self.shared.state.lock().close();
        self.shared.wake.notify_one();
        self.shared.closed.cancelled().await;
    }

    async fn queue_and_wait(
        &self,
        queue: impl FnOnce(&mut State, state::Callback) -> io::Result<()>,
    ) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        let done = Box::new(|result| {
            // The caller may have given up.
            let _ = sender.send(result);
        });
        queue(&mut self.shared.state.lock(), done)?;
        self.shared.wake.notify_one();
        receiver.await.unwrap_or_else(|_| Err(io::Error::other("the journal's writer has ended")))
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            name: "log".to_owned(),
            cache_bytes: 16 << 20,
            queue_bytes_max: 32 << 20,
            tail_bytes_max: 64 << 20,
            size_bytes_max: 4 << 30,
            fatal: Arc::new(crate::fatal::abort),
        }
    }
}

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.state.lock().close();
        self.0.wake.notify_one();
    }
}

impl fmt::Debug for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Journal").field("file", &self.shared.file).finish_non_exhaustive()
    }
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config").field("name", &self.name).finish_non_exhaustive()
    }
}

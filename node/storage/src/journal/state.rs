//! The journal's state in memory: the location of every row, the newest entries, and pending writes. Operations take effect
//! here at once, and are written in the same order. It knows no files, tasks or clocks.

mod deletion;
mod queue;

use std::collections::VecDeque;
use std::io;
use std::ops::Range;

use berth_shared::ids::{LogId, LogIndex, ShardId, Term};
use hashbrown::HashMap;

use super::entry::{Entry, LogState, ShardSize, Vote};
use super::layout::{self, Deletion, ShardState};
use queue::Queue;

pub(super) use queue::{Callback, Operation, Transaction};

/// File number of a row that is not on disk yet.
const NOWHERE: u32 = u32::MAX;

#[derive(Default)]
pub(super) struct State {
    shards: HashMap<ShardId, Log>,
    /// Sequence number of the next row, over all shards.
    next_sequence: u64,
    /// Rows below this sequence number are on disk, unless they were removed.
    flushed: u64,
    /// Entries of all tails, oldest first, including some that have left their tail.
    tail_order: VecDeque<(ShardId, u64)>,
    tail_entries: usize,
    tail_bytes: usize,
    /// Full batches, oldest first. The journal's queue bounds their total size.
    waiting: VecDeque<Transaction>,
    queue: Queue,
    /// Entry bytes at which a batch is full. An append is never split.
    batch_bytes_max: usize,
    /// Indexed by file number.
    segments: Vec<SegmentRows>,
    /// Number of the first batch of the segment last written to.
    newest_segment: u64,
    live_bytes: u64,
    /// Reason why writes fail for good.
    failed: Option<String>,
    closing: bool,
}

/// Live rows of a segment.
#[derive(Clone, Copy, Debug, Default)]
struct SegmentRows {
    /// Number of its first batch.
    first: u64,
    rows: u64,
}

/// One shard's log.
#[derive(Default)]
struct Log {
    /// Its `first` and `end` are unused: they follow from `rows`.
    state: ShardState,
    /// Index of the first of `rows`.
    first: LogIndex,
    /// One per entry, without gaps.
    rows: VecDeque<Row>,
    /// The newest entries, in memory. Invariant: these are the last entries of `rows`, in the same order, and include every
    /// entry that is not on disk.
    tail: VecDeque<TailEntry>,
    bytes: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Row {
    /// Sequence number in order of appending, unique over the rows of all shards.
    pub(super) sequence: u64,
    pub(super) term: Term,
    pub(super) file: u32,
    pub(super) offset: u32,
    pub(super) bytes: u32,
}

struct TailEntry {
    sequence: u64,
    memory_bytes: usize,
    entry: Entry,
}

/// Position in a batch or file to which an entry's row was written.
#[derive(Clone, Copy, Debug)]
pub(super) struct Placed {
    pub(super) shard: ShardId,
    pub(super) index: LogIndex,
    pub(super) sequence: u64,
    pub(super) offset: u32,
}

/// Location of an entry on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RowPlace {
    pub(super) log_id: LogId,
    pub(super) file: u32,
    pub(super) offset: u32,
    pub(super) bytes: u32,
}

/// Plan of a read: entries on disk, followed by entries in memory.
#[derive(Debug)]
pub(super) struct ReadPlan {
    pub(super) on_disk: Vec<RowPlace>,
    pub(super) in_memory: Vec<Entry>,
}

/// A shard's log as found on disk, rows ordered by index.
#[derive(Debug)]
pub(super) struct Recovered {
    pub(super) state: ShardState,
    pub(super) rows: VecDeque<Row>,
}

impl State {
    /// `first_batches` has the number of each segment's first batch.
    pub(super) fn recovered(
        shards: impl IntoIterator<Item = (ShardId, Recovered)>,
        next_sequence: u64,
        first_batches: impl IntoIterator<Item = u64>,
        newest_segment: u64,
        batch_bytes_max: usize,
    ) -> Self {
        let segments = first_batches.into_iter().map(|first| SegmentRows { first, rows: 0 }).collect();
        let mut state = Self {
            next_sequence,
            flushed: next_sequence,
            segments,
            newest_segment,
            batch_bytes_max,
            ..Self::default()
        };
        for (shard, Recovered { state: shard_state, rows }) in shards {
            let bytes = rows.iter().map(|row| u64::from(row.bytes)).sum();
            rows.iter().for_each(|row| state.segments[row.file as usize].rows += 1);
            state.live_bytes += bytes;
            let log = Log { first: shard_state.first, state: shard_state, rows, tail: VecDeque::new(), bytes };
            state.shards.insert(shard, log);
        }
        state
    }

    /// Shards with a replica, ascending.
    pub(super) fn shards(&self) -> Vec<ShardId> {
        self.shards_where(Log::is_replica)
    }

    fn shards_where(&self, holds: impl Fn(&Log) -> bool) -> Vec<ShardId> {
        let mut shards: Vec<_> = self.shards.iter().filter(|(_, log)| holds(log)).map(|(shard, _)| *shard).collect();
        shards.sort_unstable();
        shards
    }

    pub(super) fn log_state(&self, shard: ShardId) -> LogState {
        self.shards.get(&shard).filter(|log| log.is_replica()).map_or_else(LogState::default, |log| LogState {
            last_purged: log.state.purged,
            last: log.last().or(log.state.purged),
        })
    }

    /// The last purged entry, the only one of them that is still known.
    pub(super) fn has(&self, shard: ShardId, entry: LogId) -> bool {
        let Some(log) = self.shards.get(&shard) else { return false };
        log.state.purged == Some(entry) || log.row(entry.index).is_some_and(|row| row.term == entry.term)
    }

    /// Everything kept of a shard besides its entries.
    pub(super) fn shard_state(&self, shard: ShardId) -> ShardState {
        self.shards.get(&shard).map_or_else(ShardState::default, |log| ShardState {
            first: log.first,
            end: log.first + log.rows.len() as u64,
            ..log.state
        })
    }

    pub(super) fn set_committed(&mut self, shard: ShardId, committed: Option<LogId>) {
        let log = self.shards.entry(shard).or_default();
        // Too late for a deleted replica. A new one has a vote, which resets `deletion`, before it commits anything.
        if log.state.deletion == Deletion::None {
            log.state.committed = committed;
            self.queue.committed.insert(shard);
        }
    }

    pub(super) fn set_vote(&mut self, shard: ShardId, vote: Vote) -> io::Result<()> {
        self.check_writable()?;
        self.begin_replica(shard)?;
        self.shards.entry(shard).or_default().state.vote = Some(vote);
        self.changed_by_the_way(shard);
        Ok(())
    }

    /// Saves the vote, and gives the replica here the id of the one that it elects.
    pub(super) fn lead(&mut self, shard: ShardId, vote: Vote) -> io::Result<()> {
        self.set_vote(shard, vote)?;
        let state = &mut self.shards.entry(shard).or_default().state;
        (state.replica, state.floor) = (Some(vote.replica), None);
        Ok(())
    }

    pub(super) fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    pub(super) fn shard_sizes(&self) -> Vec<ShardSize> {
        let size = |(shard, log): (&ShardId, &Log)| ShardSize {
            shard: *shard,
            entries: log.rows.len() as u64,
            bytes: log.bytes,
        };
        let mut sizes: Vec<_> = self.shards.iter().map(size).collect();
        sizes.sort_by_key(|size| (std::cmp::Reverse(size.bytes), size.shard));
        sizes
    }

    /// Last entry that can go while the newer ones still take at least `keep_bytes`.
    pub(super) fn entries_to_purge(&self, shard: ShardId, keep_bytes: u64) -> Option<LogIndex> {
        let log = self.shards.get(&shard).filter(|log| log.is_replica())?;
        let mut left = log.bytes;
        // Scans from the oldest entry, so that each is looked at about once in the life of a log.
        let too_many = log.rows.iter().take_while(|row| {
            left = left.saturating_sub(u64::from(row.bytes));
            left >= keep_bytes
        });
        (too_many.count() as u64).checked_sub(1).map(|place| log.first + place)
    }

    /// Fails if the journal is closed or could not be written.
    pub(super) fn check_writable(&self) -> io::Result<()> {
        match &self.failed {
            Some(reason) => Err(io::Error::other(reason.clone())),
            None if self.closing => Err(io::Error::other("the journal is closed")),
            None => Ok(()),
        }
    }

    /// Queues `entries`, which follow the shard's last one without a gap, and makes them readable.
    pub(super) fn append(
        &mut self,
        shard: ShardId,
        entries: Vec<Entry>,
        permits: usize,
        done: Callback,
    ) -> io::Result<()> {
        self.check_writable()?;
        self.begin_replica(shard)?;
        self.shards.entry(shard).or_default().check_follows(shard, &entries)?;
        self.make_room(shard, entries.iter().map(layout::row_len).sum());
        let log = self.shards.entry(shard).or_default();
        if let (true, Some(first)) = (log.rows.is_empty(), entries.first()) {
            log.first = first.log_id.index;
        }
        let first_sequence = self.next_sequence;
        for (entry, sequence) in entries.iter().zip(first_sequence..) {
            let bytes = layout::row_len(entry) as u32;
            let memory_bytes = entry.memory_bytes();
            log.rows.push_back(Row { sequence, term: entry.log_id.term, file: NOWHERE, offset: 0, bytes });
            log.tail.push_back(TailEntry { sequence, memory_bytes, entry: entry.clone() });
            log.bytes += u64::from(bytes);
            self.tail_order.push_back((shard, sequence));
            self.tail_bytes += memory_bytes;
            self.live_bytes += u64::from(bytes);
        }
        self.next_sequence += entries.len() as u64;
        self.tail_entries += entries.len();
        self.queue(shard, Operation::Append { shard, first_sequence, entries }, permits, done);
        Ok(())
    }

    /// Removes all entries after `last`, or all.
    pub(super) fn truncate_after(&mut self, shard: ShardId, last: Option<LogId>) -> io::Result<()> {
        self.check_writable()?;
        let Some(log) = self.shards.get_mut(&shard).filter(|log| log.is_replica()) else { return Ok(()) };
        let keep = last.map_or(0, |last| (last.index + 1).saturating_sub(log.first));
        let keep = usize::try_from(keep).map_or(log.rows.len(), |keep| keep.min(log.rows.len()));
        let removed: Vec<Row> = log.rows.drain(keep..).collect();
        let tail_keep = log.tail.len().saturating_sub(removed.len());
        let forgotten: Vec<TailEntry> = log.tail.drain(tail_keep..).collect();
        self.removed(shard, &removed, &forgotten);
        self.cut(shard);
        Ok(())
    }

    /// Removes all entries up to and including `last`, and records it as purged.
    pub(super) fn purge(&mut self, shard: ShardId, last: LogId) -> io::Result<()> {
        self.check_writable()?;
        self.begin_replica(shard)?;
        let log = self.shards.entry(shard).or_default();
        if log.state.purged.is_some_and(|purged| purged.index >= last.index) {
            return Ok(());
        }
        log.state.purged = Some(last);
        let count = (last.index + 1).saturating_sub(log.first);
        self.remove_first(shard, usize::try_from(count).unwrap_or(usize::MAX));
        let log = self.shards.entry(shard).or_default();
        if log.rows.is_empty() {
            log.first = last.index + 1;
        }
        self.cut(shard);
        Ok(())
    }

    /// Removes the first `count` entries, or as many as there are.
    fn remove_first(&mut self, shard: ShardId, count: usize) {
        let Some(log) = self.shards.get_mut(&shard) else { return };
        let removed: Vec<Row> = log.rows.drain(..count.min(log.rows.len())).collect();
        let tail_remove = log.tail.len().saturating_sub(log.rows.len());
        let forgotten: Vec<TailEntry> = log.tail.drain(..tail_remove).collect();
        log.first += removed.len() as u64;
        self.removed(shard, &removed, &forgotten);
    }

    fn removed(&mut self, shard: ShardId, removed: &[Row], forgotten: &[TailEntry]) {
        let bytes: u64 = removed.iter().map(|row| u64::from(row.bytes)).sum();
        if let Some(log) = self.shards.get_mut(&shard) {
            log.bytes -= bytes;
        }
        self.live_bytes -= bytes;
        for row in removed.iter().filter(|row| row.file != NOWHERE) {
            self.segments[row.file as usize].rows -= 1;
        }
        self.tail_entries -= forgotten.len();
        self.tail_bytes -= forgotten.iter().map(|entry| entry.memory_bytes).sum::<usize>();
    }

    /// Fails every operation from now on.
    pub(super) fn fail(&mut self, reason: &str) {
        self.failed.get_or_insert_with(|| reason.to_owned());
    }

    /// Rejects new operations; the queue is still written.
    pub(super) fn close(&mut self) {
        self.closing = true;
    }

    pub(super) fn is_closing(&self) -> bool {
        self.closing
    }

    /// Number of the oldest batch still needed, unless more is removed: the first batch of the oldest segment with a live
    /// row. Pending rows will be in the newest segment or a later one.
    pub(super) fn needed(&self) -> u64 {
        let live = self.segments.iter().filter(|segment| segment.rows > 0).map(|segment| segment.first);
        live.fold(self.newest_segment, u64::min)
    }

    /// Sequence number of an entry's row, if the row is at this position.
    pub(super) fn row_at(&self, shard: ShardId, index: LogIndex, file: u32, offset: u32) -> Option<u64> {
        let row = self.shards.get(&shard)?.row(index)?;
        (row.file == file && row.offset == offset).then_some(row.sequence)
    }

    /// Records that `transaction` was written to `file`, whose first batch is `first`: sets the positions of these rows, and
    /// lets its entries leave memory.
    pub(super) fn written(&mut self, transaction: &Transaction, rows: &[Placed], file: u32, first: u64) {
        let place = file as usize;
        if self.segments.len() <= place {
            self.segments.resize(place + 1, SegmentRows::default());
        }
        self.segments[place].first = first;
        self.newest_segment = first;
        for placed in rows {
            let log = self.shards.get_mut(&placed.shard);
            let Some(row) = log.and_then(|log| log.row_mut(placed.index)) else { continue };
            // A different sequence number means that the row was removed meanwhile, and another one took its place.
            if row.sequence == placed.sequence {
                if row.file != NOWHERE {
                    self.segments[row.file as usize].rows -= 1;
                }
                (row.file, row.offset) = (file, placed.offset);
                self.segments[place].rows += 1;
            }
        }
        self.flushed = transaction.next_sequence;
    }

    /// Drops the oldest entries that are on disk from memory until the rest fits into `tail_bytes_max`.
    pub(super) fn trim_tail(&mut self, tail_bytes_max: usize) {
        // `tail_order` also has entries that were truncated or purged; it may be twice as long as there are entries.
        while self.tail_bytes > tail_bytes_max || self.tail_order.len() > 2 * self.tail_entries + 1024 {
            let Some((shard, sequence)) = self.tail_order.pop_front_if(|(_, sequence)| *sequence < self.flushed) else {
                break;
            };
            let log = self.shards.get_mut(&shard);
            if let Some(entry) = log.and_then(|log| log.tail.pop_front_if(|entry| entry.sequence == sequence)) {
                self.tail_bytes -= entry.memory_bytes;
                self.tail_entries -= 1;
            }
        }
    }

    /// Locates the entries of `range` that the log has: at most `bytes_max`, but at least one.
    pub(super) fn plan_read(&self, shard: ShardId, range: Range<LogIndex>, bytes_max: u64) -> ReadPlan {
        let mut plan = ReadPlan { on_disk: Vec::new(), in_memory: Vec::new() };
        let Some(log) = self.shards.get(&shard).filter(|log| log.is_replica()) else { return plan };
        let start = range.start.max(log.first);
        let end = range.end.min(log.first + log.rows.len() as u64);
        let tail_first = log.first + (log.rows.len() - log.tail.len()) as u64;
        let mut bytes = 0;
        for index in start..end {
            let Row { term, file, offset, bytes: row_bytes, .. } = log.rows[(index - log.first) as usize];
            bytes += u64::from(row_bytes);
            if bytes > bytes_max && index > start {
                break;
            }
            if index >= tail_first {
                plan.in_memory.push(log.tail[(index - tail_first) as usize].entry.clone());
            } else {
                plan.on_disk.push(RowPlace { log_id: LogId { term, index }, file, offset, bytes: row_bytes });
            }
        }
        plan
    }
}

impl Log {
    /// True if there is a replica that is not being deleted.
    fn is_replica(&self) -> bool {
        let ShardState { replica, vote, committed, purged, deletion, .. } = self.state;
        let is_known = replica.is_some() || vote.is_some() || committed.is_some() || purged.is_some();
        deletion == Deletion::None && (is_known || !self.rows.is_empty())
    }

    fn row(&self, index: LogIndex) -> Option<&Row> {
        self.rows.get(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    fn row_mut(&mut self, index: LogIndex) -> Option<&mut Row> {
        self.rows.get_mut(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    fn last(&self) -> Option<LogId> {
        let row = self.rows.back()?;
        Some(LogId { term: row.term, index: self.first + self.rows.len() as u64 - 1 })
    }

    /// An empty log with nothing purged may start at any index, because a snapshot may precede it.
    fn check_follows(&self, shard: ShardId, entries: &[Entry]) -> io::Result<()> {
        let last = self.last().or(self.state.purged);
        let mut expected = last.map(|last| last.index + 1);
        for entry in entries {
            let index = entry.log_id.index;
            if expected.is_some_and(|expected| expected != index) {
                let message = format!("entry {index} of shard {shard} does not follow its last one, {last:?}");
                return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
            }
            expected = Some(index + 1);
        }
        Ok(())
    }
}

#[cfg(test)]
impl State {
    pub(super) fn tail_bytes(&self) -> usize {
        self.tail_bytes
    }

    pub(super) fn tail_order_len(&self) -> usize {
        self.tail_order.len()
    }
}

#[cfg(test)]
mod tests {
    use super::super::entry::Payload;
    use super::*;

    #[test]
    fn an_entry_leaves_memory_only_when_it_is_on_disk() {
        let mut state = State { batch_bytes_max: 1000, ..State::default() };
        let shard = ShardId(1);
        let append = |state: &mut State, index| {
            let entry = Entry { log_id: LogId { term: 1, index }, payload: Payload::Blank };
            state.append(shard, vec![entry], 0, Box::new(|_| {})).unwrap();
            state.take().unwrap()
        };
        let first = append(&mut state, 1);
        let second = append(&mut state, 2);
        let mut written = |transaction: &Transaction| {
            state.written(transaction, &[], 0, 1);
            state.trim_tail(0);
            let plan = state.plan_read(shard, 0..10, u64::MAX);
            (plan.on_disk.len(), plan.in_memory.len())
        };
        assert_eq!(written(&first), (1, 1));
        assert_eq!(written(&second), (2, 0));
    }
}

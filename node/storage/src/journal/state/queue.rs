//! Queue of pending writes, split into batches.

use std::collections::BTreeSet;
use std::io;
use std::mem::take;

use berth_shared::ids::ShardId;

use super::super::entry::Entry;
use super::super::layout::ShardState;
use super::State;

/// Called once with the result when an operation is on disk or has failed.
pub(in super::super) type Callback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// The next batch so far. The states of the shards that it touches are added when it is taken.
#[derive(Default)]
pub(super) struct Queue {
    operations: Vec<Operation>,
    callbacks: Vec<Callback>,
    /// Shards whose state is written with the batch.
    changed: BTreeSet<ShardId>,
    /// Shards of which only the committed entry changed, which does not cause a write.
    pub(super) committed: BTreeSet<ShardId>,
    /// Shards whose log was truncated or purged in this batch, and has had no entry since.
    cut: BTreeSet<ShardId>,
    permits: usize,
    bytes: usize,
    /// True if a caller waits for the batch.
    is_awaited: bool,
}

pub(in super::super) enum Operation {
    Append {
        shard: ShardId,
        first_sequence: u64,
        entries: Vec<Entry>,
    },
    /// State of a shard in the middle of a batch, after a truncation or purge: its log continues from there.
    State(ShardId, ShardState),
}

/// One batch.
pub(in super::super) struct Transaction {
    pub(in super::super) operations: Vec<Operation>,
    /// States that the batch leaves of the shards it touches.
    pub(in super::super) states: Vec<(ShardId, ShardState)>,
    pub(in super::super) callbacks: Vec<Callback>,
    /// Room in the queue to release afterwards.
    pub(in super::super) permits: usize,
    /// Number of the oldest batch still needed once this one is on disk.
    pub(in super::super) needed: u64,
    /// `State::flushed` once this batch is on disk.
    pub(super) next_sequence: u64,
}

impl State {
    /// Adds the shard's state to the next batch, which a caller waits for.
    pub(super) fn changed(&mut self, shard: ShardId) {
        self.queue.changed.insert(shard);
        self.queue.is_awaited = true;
    }

    /// Adds the shard's state to the next batch, without causing a write.
    pub(super) fn changed_by_the_way(&mut self, shard: ShardId) {
        self.queue.changed.insert(shard);
    }

    /// Records that entries were removed from the end or the start of a log.
    pub(super) fn cut(&mut self, shard: ShardId) {
        self.changed(shard);
        self.queue.cut.insert(shard);
    }

    /// Makes room for entries of `bytes`: starts another batch if this one would become too large.
    pub(super) fn make_room(&mut self, shard: ShardId, bytes: usize) {
        if self.queue.bytes > 0 && self.queue.bytes + bytes > self.batch_bytes_max {
            let full = self.take_queue();
            self.waiting.push_back(full);
        }
        self.queue.bytes += bytes;
        if self.queue.cut.remove(&shard) {
            let state = self.shard_state(shard);
            self.queue.operations.push(Operation::State(shard, state));
        }
    }

    pub(super) fn queue(&mut self, shard: ShardId, operation: Operation, permits: usize, done: Callback) {
        self.changed(shard);
        self.queue.operations.push(operation);
        self.queue.callbacks.push(done);
        self.queue.permits += permits;
    }

    /// Calls `done` when everything queued so far is on disk, which may be at once.
    pub(in super::super) fn when_flushed(&mut self, done: Callback) -> io::Result<()> {
        self.check_writable()?;
        self.queue.callbacks.push(done);
        self.queue.is_awaited = true;
        Ok(())
    }

    /// The next batch that a caller waits for.
    pub(in super::super) fn take(&mut self) -> Option<Transaction> {
        self.waiting.pop_front().or_else(|| self.queue.is_awaited.then(|| self.take_queue()))
    }

    /// Deferred state that no caller waits for, if nothing else is queued.
    pub(in super::super) fn take_deferred(&mut self) -> Option<Transaction> {
        let is_idle = self.waiting.is_empty() && !self.queue.is_awaited;
        is_idle.then(|| {
            let committed = take(&mut self.queue.committed);
            self.queue.changed.extend(committed);
            self.take_queue()
        })
    }

    /// Takes everything queued. The state in memory is exactly what the batch leaves, because nothing is queued behind it
    /// yet. So are the live rows, which determine the batches still needed.
    fn take_queue(&mut self) -> Transaction {
        let mut committed = take(&mut self.queue.committed);
        let queue = take(&mut self.queue);
        for shard in &queue.changed {
            committed.remove(shard);
        }
        self.queue.committed = committed;
        Transaction {
            operations: queue.operations,
            states: queue.changed.iter().map(|shard| (*shard, self.shard_state(*shard))).collect(),
            callbacks: queue.callbacks,
            permits: queue.permits,
            needed: self.needed(),
            next_sequence: self.next_sequence,
        }
    }
}

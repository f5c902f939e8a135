//! The senders whose sequence numbers are decided but not known to be applied, and the commands that wait for them. Pure; owned by
//! the executor's task.
//!
//! Replicas do not check sequence numbers, which would cost each of them a read from disk. Instead the owner has at most one
//! record per entity and sender under way, and decides the next command only on the stored row (rule Q1).

use bytes::Bytes;
use hashbrown::HashMap;

use crate::executor::command::Command;
use crate::executor::speculation::BatchNumber;

/// By the keys of their rows. Bounded by the records since the last batch that was applied.
#[derive(Debug, Default)]
pub(in crate::executor) struct Senders(HashMap<Bytes, Sender>);

#[derive(Debug)]
struct Sender {
    /// The batch that writes its row.
    batch: BatchNumber,
    /// In the order of their arrival.
    waiting: Vec<Command>,
}

impl Senders {
    /// Notes that `batch` writes the row with this key.
    pub(in crate::executor) fn record(&mut self, batch: BatchNumber, key: Bytes) {
        self.0.insert(key, Sender { batch, waiting: Vec::new() });
    }

    /// The commands that wait for this row, if a record for it is under way.
    pub(in crate::executor) fn waiting_for(&mut self, key: &[u8]) -> Option<&mut Vec<Command>> {
        self.0.get_mut(key).map(|sender| &mut sender.waiting)
    }

    pub(in crate::executor) fn has_waiting(&self) -> bool {
        self.0.values().any(|sender| !sender.waiting.is_empty())
    }

    /// Ends a batch, and returns the commands to decide again. A batch that was applied also settles all earlier ones, because the
    /// log is in order. Any other batch may still be applied, so its senders stay.
    pub(in crate::executor) fn finished(&mut self, batch: BatchNumber, is_applied: bool) -> Vec<Command> {
        let waiting = self.take_waiting(batch);
        self.0.retain(|_, sender| !is_applied || sender.batch > batch);
        waiting
    }

    /// Removes the commands that wait for batches up to `last`.
    pub(in crate::executor) fn take_waiting(&mut self, last: BatchNumber) -> Vec<Command> {
        let mut senders: Vec<_> =
            self.0.iter_mut().filter(|(_, sender)| sender.batch <= last && !sender.waiting.is_empty()).collect();
        // The order of a hash map would make simulations differ between runs.
        senders.sort_unstable_by_key(|(key, _)| *key);
        senders.into_iter().flat_map(|(_, sender)| sender.waiting.drain(..)).collect()
    }
}

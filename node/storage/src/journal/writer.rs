//! The one task that writes the journal, by group commit: everything queued → one batch → one write, one sync → all
//! callbacks, over and over. Operations queued during a sync form the next batch.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::mpsc;

use berth_shared::seam::direct;

use super::Shared;
use super::copier::Copier;
use super::layout::Rows;
use super::log::Log;
use super::state::{Callback, Operation, Placed, Transaction};
use super::wipe::{self, Progress};

/// Idle time after which deferred state and an empty final batch are written.
const REST_AFTER: Duration = Duration::from_secs(1);

/// State of the writer task, which moves to a blocking thread and back for each write.
pub(super) struct Writer {
    shared: Arc<Shared>,
    log: Log,
    copier: Copier,
}

/// The writer, or `None` after an error that all callers were told of.
type Outcome = Option<Writer>;

/// Writes until the journal is closed or fails, then closes the files.
pub(super) async fn run(shared: Arc<Shared>, log: Log, mut wipes: mpsc::Receiver<wipe::Request>) {
    let mut writer = Some(Writer { shared: shared.clone(), log, copier: Copier::default() });
    while let Some(current) = writer.take() {
        // The runtime runs a woken task next, so the first append of a round would get a sync of its own, and all others would wait
        // for it. This lets the tasks that are ready queue theirs first.
        direct::let_others_go_first().await;
        let (next, is_closing) = {
            let mut state = shared.state.lock();
            (state.take(), state.is_closing())
        };
        writer = match next {
            Some(transaction) => current.write(transaction).await,
            None if is_closing => {
                current.rest().await;
                break;
            }
            None if current.log.is_closed() => {
                shared.wake.notified().await;
                Some(current)
            }
            None => {
                let is_idle = shared.seams.spawner.timeout(REST_AFTER, shared.wake.notified()).await.is_none();
                if is_idle { current.rest().await } else { Some(current) }
            }
        };
        if let Ok(request) = wipes.try_recv()
            && let Some(current) = writer.take()
        {
            writer = Box::pin(current.wipe(request)).await;
        }
    }
    // Readers have files only while they hold a permit.
    let readers = shared.readers.acquire_many(super::READERS_MAX).await;
    shared.files.lock().clear();
    drop(readers);
    shared.closed.cancel();
}

impl Writer {
    async fn write(self, transaction: Transaction) -> Outcome {
        let is_written = transaction.operations.is_empty() && transaction.states.is_empty();
        if is_written { Some(self.done(transaction)) } else { self.write_batch(transaction).await }
    }

    /// Writes state that no caller waits for, and then an empty batch: damage to a batch is detectable only if another one
    /// follows.
    async fn rest(mut self) -> Outcome {
        loop {
            let rest = self.shared.state.lock().take_deferred();
            match rest {
                Some(rest) if !rest.states.is_empty() || !self.log.is_closed() => {
                    self = self.write_batch(rest).await?;
                }
                _ => return Some(self),
            }
        }
    }

    /// Takes one step of a wipe.
    async fn wipe(mut self, wipe::Request { mut wipe, answer }: wipe::Request) -> Outcome {
        let spawner = self.shared.seams.spawner;
        let work = move || {
            let progress = wipe.step(&mut self.log, &mut self.copier);
            (self, wipe, progress)
        };
        let (mut writer, wipe, progress) = spawner.blocking(work).await;
        let progress = progress.inspect_err(|error| writer.fail(Vec::new(), error)).ok()?;
        if progress == Progress::NeedsBatch {
            let next = {
                let mut state = writer.shared.state.lock();
                state.take().or_else(|| state.take_deferred())
            };
            if let Some(transaction) = next {
                writer = writer.write_batch(transaction).await?;
            }
        }
        // The caller may have given up.
        let _ = answer.send((progress != Progress::Done).then_some(wipe));
        Some(writer)
    }

    async fn write_batch(self, transaction: Transaction) -> Outcome {
        let spawner = self.shared.seams.spawner;
        let mut writer = self;
        let work = move || {
            let result = writer.commit(&transaction);
            (writer, transaction, result)
        };
        let (writer, transaction, result) = spawner.blocking_direct(work).await;
        if let Err(error) = result {
            writer.fail(transaction.callbacks, &error);
            return None;
        }
        let writer = writer.done(transaction);
        if !writer.log.is_to_prepare() {
            return Some(writer);
        }
        let mut writer = writer;
        let work = move || {
            let result = writer.log.prepare();
            (writer, result)
        };
        let (writer, result) = spawner.blocking(work).await;
        if let Err(error) = result {
            writer.fail(Vec::new(), &error);
            return None;
        }
        Some(writer)
    }

    fn commit(&mut self, transaction: &Transaction) -> io::Result<()> {
        let mut rows = Rows::new();
        let mut placed = Vec::new();
        for operation in &transaction.operations {
            match operation {
                Operation::Append { shard, first_sequence, entries } => {
                    for (entry, sequence) in entries.iter().zip(*first_sequence..) {
                        let offset = rows.push_entry(*shard, entry);
                        placed.push(Placed { shard: *shard, index: entry.log_id.index, sequence, offset });
                    }
                }
                Operation::State(shard, state) => rows.push_state(*shard, state),
            }
        }
        let shared = &self.shared;
        placed.extend(self.copier.copy(&self.log, &shared.state, &mut rows)?);
        let place = self.log.write(rows, &transaction.states, transaction.needed)?;
        placed.iter_mut().for_each(|placed| placed.offset += place.offset as u32);
        shared.publish(&self.log);
        *shared.last_synced.lock() = place;
        if !placed.is_empty() {
            shared.batches.1.store(place.number + 1, Ordering::Relaxed);
        }
        let mut state = shared.state.lock();
        state.written(transaction, &placed, place.file, place.first);
        state.trim_tail(shared.config.tail_bytes_max);
        Ok(())
    }

    /// Releases the room in the queue, and calls back.
    fn done(self, transaction: Transaction) -> Self {
        self.shared.queue_room.add_permits(transaction.permits);
        for done in transaction.callbacks {
            done(Ok(()));
        }
        self
    }

    /// Fails everything queued and reports the error as fatal. After a failed write or fsync the content of the disk is
    /// unknown, and a retry may report success over lost data. So the process ends, and the next one reads what the disk
    /// really has.
    fn fail(&self, mut callbacks: Vec<Callback>, error: &io::Error) {
        let shared = &self.shared;
        let message = format!("the journal {} cannot be written: {error}", shared.file);
        {
            let mut state = shared.state.lock();
            state.fail(&message);
            while let Some(waiting) = state.take() {
                callbacks.extend(waiting.callbacks);
            }
        }
        shared.queue_room.close();
        (shared.config.fatal)(&message);
        for done in callbacks {
            done(Err(io::Error::other(message.clone())));
        }
    }
}

impl Shared {
    /// Publishes new files to readers, and their size to the metrics.
    fn publish(&self, log: &Log) {
        self.file_bytes.store(log.file_bytes(), Ordering::Relaxed);
        let mut files = self.files.lock();
        if files.len() != log.files().len() {
            *files = log.files().to_vec();
        }
    }
}

//! Counts what the store has done, for metrics and for the watch over the disk's space.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use berth_shared::progress::Meters;

use super::Store;
use super::file::Written;

/// Statistics since the store was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    pub file_bytes: u64,
    /// Estimated free pages in the file, which new rows take before they need more of the disk. It is 0 until the pages were
    /// [counted](Store::count_pages).
    pub reusable_bytes: u64,
    /// Free space that the disk lacks for a vacuum that is due; 0 if none waits.
    pub vacuum_lacks_bytes: u64,
    /// Memory held by changes that are not in the file yet.
    pub queued_bytes: usize,
    /// Bytes of changes that may not have taken their space on the disk yet: they are queued, or in the engine's cache.
    pub pending_bytes: u64,
    /// Bytes of all changes that were queued.
    pub bytes_queued: u64,
    pub flushes: u64,
    pub rows_written: u64,
    pub bytes_written: u64,
    pub checkpoints: u64,
    /// Duration of the last checkpoint, including the wait for the journal.
    pub checkpoint_last: Duration,
    /// Time that the flusher has spent on its steps, including the waits for the disk. It takes one at a time.
    pub busy: Duration,
    /// How often a copy has replaced the file.
    pub vacuums: u64,
}

#[derive(Debug, Default)]
pub(super) struct Counters {
    flushes: AtomicU64,
    rows_written: AtomicU64,
    bytes_written: AtomicU64,
    checkpoints: AtomicU64,
    checkpoint_last_nanos: AtomicU64,
    busy_micros: AtomicU64,
    pub(super) vacuums: AtomicU64,
    pub(super) rewrites: Meters,
    pub(super) vacuum_lacks_bytes: AtomicU64,
    /// Bytes of rows that were added to the file, less those that were removed.
    pub(super) growth: AtomicI64,
}

impl Store {
    pub fn statistics(&self) -> Statistics {
        let counters = &self.shared.counters;
        let (queued_bytes, pending_bytes, bytes_queued) = {
            let queue = self.shared.queue.lock();
            (queue.bytes(), queue.pending_bytes(&self.shared.config), queue.bytes_queued())
        };
        let file_bytes = self.shared.file_size.lock().bytes();
        Statistics {
            file_bytes,
            reusable_bytes: self.shared.reusable_bytes(),
            vacuum_lacks_bytes: counters.vacuum_lacks_bytes.load(Ordering::Relaxed),
            queued_bytes,
            pending_bytes,
            bytes_queued,
            flushes: counters.flushes.load(Ordering::Relaxed),
            rows_written: counters.rows_written.load(Ordering::Relaxed),
            bytes_written: counters.bytes_written.load(Ordering::Relaxed),
            checkpoints: counters.checkpoints.load(Ordering::Relaxed),
            checkpoint_last: Duration::from_nanos(counters.checkpoint_last_nanos.load(Ordering::Relaxed)),
            busy: Duration::from_micros(counters.busy_micros.load(Ordering::Relaxed)),
            vacuums: counters.vacuums.load(Ordering::Relaxed),
        }
    }

    /// Waits until [`Statistics::bytes_queued`] has reached `bytes`.
    pub async fn until_queued(&self, bytes: u64) {
        loop {
            // Created before the check, so that a change in between is not missed.
            let queued = self.shared.queued.notified();
            let must_wait = self.shared.queue.lock().await_bytes(bytes);
            if !must_wait {
                return;
            }
            queued.await;
        }
    }
}

impl Counters {
    pub(super) fn count_flush(&self, written: Written) {
        self.flushes.fetch_add(1, Ordering::Relaxed);
        self.rows_written.fetch_add(written.rows, Ordering::Relaxed);
        self.bytes_written.fetch_add(written.bytes, Ordering::Relaxed);
        self.count_growth(written.bytes, written.removed);
    }

    pub(super) fn count_growth(&self, added: u64, removed: u64) {
        self.growth.fetch_add(added.cast_signed() - removed.cast_signed(), Ordering::Relaxed);
    }

    pub(super) fn count_step(&self, duration: Duration) {
        self.busy_micros.fetch_add(duration.as_micros() as u64, Ordering::Relaxed);
    }

    pub(super) fn count_checkpoint(&self, duration: Duration) {
        self.checkpoints.fetch_add(1, Ordering::Relaxed);
        self.checkpoint_last_nanos.store(duration.as_nanos() as u64, Ordering::Relaxed);
    }
}

//! A storage backend that can be shut. A store that is dropped without being closed must not write any more: the storage
//! engine would make everything it holds durable on drop, without waiting for the journal.

use std::io;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use redb::{BackendError, StorageBackend};

use super::Shared;
use super::sums::Summed;

#[derive(Debug)]
pub(super) struct FileGate {
    backend: Summed,
    switch: GateSwitch,
}

/// Shuts a [`FileGate`] for good.
#[derive(Clone, Debug, Default)]
pub(super) struct GateSwitch(Arc<AtomicBool>);

/// Stops the store when the last handle is dropped.
#[derive(Debug)]
pub(super) struct Abandon {
    pub(super) shared: Arc<Shared>,
    pub(super) tasks: [tokio::task::AbortHandle; 2],
}

impl Drop for Abandon {
    fn drop(&mut self) {
        self.shared.stop("it was dropped");
        self.shared.gate.shut();
        self.tasks.iter().for_each(tokio::task::AbortHandle::abort);
    }
}

impl FileGate {
    pub(super) fn new(backend: Summed, switch: GateSwitch) -> Self {
        Self { backend, switch }
    }

    fn check_open(&self) -> io::Result<()> {
        if self.switch.is_shut() { Err(io::Error::other("the store was dropped without being closed")) } else { Ok(()) }
    }
}

impl GateSwitch {
    pub(super) fn shut(&self) {
        self.0.store(true, Ordering::Release);
    }

    pub(super) fn is_shut(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

impl StorageBackend for FileGate {
    fn len(&self) -> Result<u64, BackendError> {
        self.backend.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.backend.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.check_open()?;
        self.backend.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.check_open()?;
        self.backend.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.check_open()?;
        self.backend.write(offset, data)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.backend.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.query_lock_range(start, end)
    }
}

//! An open file of a real directory. Its operations are watched, and it can move to a new file while it is in use.

use std::fs::File;
use std::io;
use std::ops::Bound;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex, RwLock};
use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};

use super::plain;
use super::progress::Progress;

/// What all files of a directory share.
#[derive(Debug, Default)]
pub(super) struct Activity {
    pub(super) progress: Progress,
    /// While it is set, no sync returns, so the node acknowledges nothing.
    is_suspended: Mutex<bool>,
    resumed: Condvar,
}

/// Locked for writing only while the content moves to a new file.
pub(super) type Descriptor = RwLock<File>;

#[derive(Debug)]
pub(super) struct OpenFile {
    pub(super) descriptor: Arc<Descriptor>,
    pub(super) activity: Arc<Activity>,
}

/// The file of a database. The storage engine's own backend takes the locks that its other users expect.
#[derive(Debug)]
pub(super) struct DatabaseFile {
    pub(super) file: OpenFile,
    pub(super) locks: FileBackend,
}

impl Activity {
    pub(super) fn suspend(&self) {
        *self.is_suspended.lock() = true;
    }

    pub(super) fn resume(&self) {
        *self.is_suspended.lock() = false;
        self.resumed.notify_all();
    }
}

impl OpenFile {
    fn with<T>(&self, operation: impl FnOnce(&File) -> T) -> T {
        let _running = self.activity.progress.begin();
        operation(&self.descriptor.read())
    }
}

impl plain::Storage for OpenFile {
    fn length(&self) -> io::Result<u64> {
        Ok(self.with(File::metadata)?.len())
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.with(|file| file.read_exact_at(out, offset))
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.with(|file| file.write_all_at(bytes, offset))
    }

    /// `fdatasync` on Linux, `F_FULLFSYNC` on Apple's systems, where less would leave bytes in the drive's cache.
    fn sync(&self) -> io::Result<()> {
        let Activity { is_suspended, resumed, .. } = &*self.activity;
        resumed.wait_while(&mut is_suspended.lock(), |is_suspended| *is_suspended);
        self.with(File::sync_data)
    }

    fn uncache(&self) {
        self.with(|file| uncache(file, 0, 0));
    }
}

/// A `len` of 0 reaches to the end of the file.
#[cfg(target_os = "linux")]
pub(super) fn uncache(file: &File, offset: u64, len: u64) {
    if let Err(error) = rustix::fs::fadvise(file, offset, std::num::NonZeroU64::new(len), rustix::fs::Advice::DontNeed)
    {
        tracing::debug!(%error, "a file stays in the page cache");
    }
}

#[cfg(not(target_os = "linux"))]
pub(super) fn uncache(_: &File, _offset: u64, _len: u64) {}

impl StorageBackend for DatabaseFile {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(plain::Storage::length(&self.file)?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(plain::Storage::read_at(&self.file, offset, out)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.file.with(|file| file.set_len(len))?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(plain::Storage::sync(&self.file)?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(plain::Storage::write_at(&self.file, offset, data)?)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.locks.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.locks.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.locks.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.locks.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.locks.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.locks.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.locks.query_lock_range(start, end)
    }
}

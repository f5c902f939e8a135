//! The disk seam: the only access to files. A disk is one flat directory with databases, which redb accesses through a
//! [`Backend`], plain files, and small files that are replaced atomically. [`DirectoryDisk`] is a real directory;
//! [`SimulatedDisk`] is its twin in memory, which can lose power, flip bits, fail, and never finish an fsync.
//! [`Limits`] make either one look smaller. Calls block: run them through the task seam.

mod directory;
mod limited;
mod open_file;
mod plain;
mod progress;
#[cfg(any(test, feature = "testing"))]
mod simulated;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use redb::{BackendError, StorageBackend};

use berth_shared::planted::{self, Bug};

pub use directory::DirectoryDisk;
pub use limited::Limits;
pub use plain::PlainFile;
#[cfg(any(test, feature = "testing"))]
pub use simulated::{Damage, Faults, Operation, SimulatedDisk, SyncGate, Watcher};

pub trait Disk: Send + Sync + Debug {
    /// Opens a database file, or creates an empty one. A power cut leaves a new file absent or complete, because redb refuses
    /// one that lost power while it was initialised.
    fn open(&self, name: &str) -> io::Result<Backend>;

    /// Reads a small file. `None` if it was never written.
    fn read_small(&self, name: &str) -> io::Result<Option<Vec<u8>>>;

    /// Atomically replaces a small file. A power cut leaves the old bytes or the new ones, and the new ones once this has
    /// returned.
    fn write_small(&self, name: &str, bytes: &[u8]) -> io::Result<()>;

    /// Opens the plain file `name`. `None` if there is none.
    fn open_plain(&self, name: &str) -> io::Result<Option<PlainFile>>;

    /// Atomically creates or replaces a plain file, whose content is `bytes`. A power cut leaves the previous state or all of
    /// `bytes`, and these once this has returned.
    fn create_plain(&self, name: &str, bytes: &[u8]) -> io::Result<PlainFile>;

    /// Removes a file of any sort that is not in use, if there is one. A power cut leaves it whole or gone, and gone once this has
    /// returned.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Renames a plain file or a database, and replaces the one that had the name. Open files stay what they were. A power cut
    /// leaves both names as before or as after, and as after once this has returned.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Another handle to this disk, for code that creates files later.
    fn share(&self) -> Arc<dyn Disk>;

    /// Size of the journal's segments. The disk chooses it, because a simulated one is copied at every power cut, and its
    /// short lives should reuse segments too.
    fn segment_bytes(&self) -> u64;

    /// True if a database or a plain file `name` exists.
    fn holds(&self, name: &str) -> io::Result<bool>;

    /// Location of the file `name`, for messages only.
    fn describe(&self, name: &str) -> String;

    /// Space of the file system.
    fn space(&self) -> io::Result<Space>;

    /// Names of all files, ascending. Some may not be the node's.
    fn names(&self) -> io::Result<Vec<String>>;

    /// Bytes that a database or a plain file takes on the disk, which leaves out its holes.
    fn allocated(&self, name: &str) -> io::Result<u64>;

    /// Like [`PlainFile::uncache`], for a part of any open file.
    fn uncache(&self, _name: &str, _part: Range<u64>) {}

    /// Returns for how many intervals between these calls one operation has been running. For one caller only. Does not block.
    fn check_progress(&self) -> u32 {
        0
    }

    /// Names the files in use that somebody has removed or replaced.
    fn displaced(&self) -> Vec<String> {
        Vec::new()
    }

    /// Puts those files back, with the content that this process has. No sync returns until a call has succeeded.
    fn put_back(&self) -> io::Result<()> {
        Ok(())
    }
}

/// Bytes of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    pub free: u64,
    pub total: u64,
}

impl Space {
    /// Bytes to keep free: the setting `store.reserve`, but at most a twentieth of the disk, so that small disks can be used.
    pub fn reserve(self, configured: u64) -> u64 {
        configured.min(self.total / 20)
    }

    /// Counts free pages inside the store's file as free space. They make up at most three quarters of it, because the journal
    /// cannot use them, and the storage engine may prefer new pages, or need adjacent ones.
    pub fn with_reusable(self, reusable_bytes: u64) -> Self {
        Self { free: self.free.saturating_add(reusable_bytes.min(self.free.saturating_mul(3))), ..self }
    }

    /// Bytes that Berth's own work leaves free: half as much again as the reserve, so that it never makes the node refuse commands.
    pub fn kept_by_work(self, configured: u64) -> u64 {
        let reserve = self.reserve(configured);
        reserve + reserve / 2
    }

    /// Bytes that a copy which can wait leaves free in addition, for the commands that keep coming. It is an eighth of what the node's
    /// data could take, and not of the disk, which other programs may have mostly filled.
    pub fn headroom(self, data_bytes: u64) -> u64 {
        self.free.saturating_add(data_bytes) / 8
    }

    /// True if deletions, erasures and trims may go on. They may use all but an eighth of the reserve.
    pub fn allows_removals(self, configured: u64) -> bool {
        self.free >= self.reserve(configured) / 8
    }
}

/// A database file on any disk: a storage backend for redb that tracks its size.
#[derive(Debug)]
pub struct Backend {
    storage: Box<dyn StorageBackend>,
    size: FileSize,
}

/// Size of a database file, known without asking the disk. Cheap to clone.
#[derive(Clone, Debug)]
pub struct FileSize(Arc<Sizes>);

#[derive(Debug)]
struct Sizes {
    length: AtomicU64,
    written: AtomicU64,
}

impl Backend {
    pub fn new(storage: impl StorageBackend) -> io::Result<Self> {
        let size = FileSize(Arc::new(Sizes { length: AtomicU64::new(storage.len()?), written: AtomicU64::new(0) }));
        Ok(Self { storage: Box::new(storage), size })
    }

    pub fn size(&self) -> FileSize {
        self.size.clone()
    }
}

impl FileSize {
    pub fn bytes(&self) -> u64 {
        self.0.length.load(Ordering::Relaxed)
    }

    /// Bytes that were written to the file since it was opened.
    pub fn written_bytes(&self) -> u64 {
        self.0.written.load(Ordering::Relaxed)
    }
}

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        self.storage.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.storage.read(offset, out).map_err(|error| unreadable(error.into()).into())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.storage.set_len(len)?;
        self.size.0.length.store(len, Ordering::Relaxed);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        if planted::is(Bug::SkipFsync) {
            return Ok(());
        }
        self.storage.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.size.0.written.fetch_add(data.len() as u64, Ordering::Relaxed);
        self.storage.write(offset, data)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.storage.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.storage.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.storage.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.storage.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.storage.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.storage.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.storage.query_lock_range(start, end)
    }
}

/// Gives a failed read the kind that damaged content has. A failed write, or a lack of descriptors or memory, is no damage.
fn unreadable(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::OutOfMemory | io::ErrorKind::UnexpectedEof => error,
        _ => io::Error::new(io::ErrorKind::InvalidData, format!("a read has failed: {error}")),
    }
}

/// True if the error says that content of a file is lost.
pub(crate) fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
}

/// Turns an empty file into an empty database, and syncs it.
fn initialise(storage: impl StorageBackend) -> io::Result<()> {
    let mut builder = redb::Builder::new();
    let database = builder.set_cache_size(0).create_with_backend(storage).map_err(io::Error::other)?;
    database.close().map_err(io::Error::other)
}

/// Temporary name of a file that is not complete yet.
fn name_of_new(name: &str) -> String {
    format!("{name}.new")
}

/// This program chooses all names, so one that leaves the directory is a bug.
fn check_name(name: &str) -> io::Result<()> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    if !name.is_empty() && !name.starts_with('.') && name.chars().all(plain) {
        Ok(())
    } else {
        Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{name:?} is not a plain file name")))
    }
}

//! Plain files: bytes at offsets, without a storage engine. After a power cut each sector has its content of the last sync,
//! or one written since.

use std::fmt::Debug;
use std::io;
use std::sync::Arc;

use berth_shared::planted::{self, Bug};

/// An open plain file on any disk. Clones share the file; one may write while others read.
#[derive(Clone, Debug)]
pub struct PlainFile(Arc<dyn Storage>);

/// Implementation of plain files by a disk.
pub(super) trait Storage: Send + Sync + Debug {
    fn length(&self) -> io::Result<u64>;

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()>;

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    fn sync(&self) -> io::Result<()>;

    fn uncache(&self) {}
}

impl PlainFile {
    pub(super) fn new(storage: impl Storage + 'static) -> Self {
        Self(Arc::new(storage))
    }

    /// Length in bytes.
    pub fn length(&self) -> io::Result<u64> {
        self.0.length()
    }

    /// Fills `out`, or fails if the file ends before that.
    pub fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read_at(offset, out).map_err(super::unreadable)
    }

    /// Writes all of `bytes`, and extends the file if they reach beyond its end.
    pub fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, bytes)
    }

    /// Returns when everything written before survives a power cut.
    pub fn sync(&self) -> io::Result<()> {
        if planted::is(Bug::SkipFsync) {
            return Ok(());
        }
        self.0.sync()
    }

    /// Advises the system to drop what is synced of the file from its cache. Linux caches what is read or written in bulk in
    /// pieces of up to 2 MiB (large folios), and goes through all blocks of such a piece for each small write and sync.
    pub fn uncache(&self) {
        self.0.uncache();
    }
}

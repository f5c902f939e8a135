//! A storage backend that keeps all writes in memory. The storage engine writes whenever it opens or closes a file, and a damaged
//! one must stay exactly as it was found.

use std::io;

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};

#[derive(Debug)]
pub(super) struct Overlay {
    file: Box<dyn StorageBackend>,
    changes: Mutex<Changes>,
}

#[derive(Debug)]
struct Changes {
    len: u64,
    /// The file's own bytes count up to here.
    unchanged_len: u64,
    /// Offsets and bytes, in the order of their writing. An engine that only reads writes its header and its list of free pages.
    writes: Vec<(u64, Vec<u8>)>,
}

impl Overlay {
    pub(super) fn new(file: impl StorageBackend) -> io::Result<Self> {
        let len = file.len()?;
        Ok(Self { file: Box::new(file), changes: Mutex::new(Changes { len, unchanged_len: len, writes: Vec::new() }) })
    }
}

impl StorageBackend for Overlay {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.changes.lock().len)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let (changes, end) = (self.changes.lock(), offset.saturating_add(out.len() as u64));
        if end > changes.len {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        out.fill(0);
        // The page that a write has replaced was free, so damage to it does not matter.
        let is_replaced = changes.writes.iter().any(|(at, bytes)| *at <= offset && end <= at + bytes.len() as u64);
        if !is_replaced && offset < changes.unchanged_len {
            self.file.read(offset, &mut out[..(end.min(changes.unchanged_len) - offset) as usize])?;
        }
        for (at, bytes) in &changes.writes {
            let (from, to) = (offset.max(*at), end.min(at + bytes.len() as u64));
            if from < to {
                let written = &bytes[(from - at) as usize..(to - at) as usize];
                out[(from - offset) as usize..(to - offset) as usize].copy_from_slice(written);
            }
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let mut changes = self.changes.lock();
        (changes.len, changes.unchanged_len) = (len, changes.unchanged_len.min(len));
        changes.writes.iter_mut().for_each(|(at, bytes)| bytes.truncate(len.saturating_sub(*at) as usize));
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.changes.lock().writes.push((offset, data.to_vec()));
        Ok(())
    }
}

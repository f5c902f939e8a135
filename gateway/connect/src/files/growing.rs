//! An open file that is read up to a length which can be raised, so that an appended line does not make a flow read the whole file
//! again. All calls block.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::gzip;
use super::text::HEAD_BYTES;

/// How much of the beginning and of the end is compared, to tell a file that has grown from one that was rewritten.
const EDGE_BYTES: u64 = 64 << 10;
/// A smaller file is read again, which notices every change. Its layout may also still depend on its next lines.
const BYTES_MIN: u64 = 4 * HEAD_BYTES;

pub(super) struct Growing {
    file: Arc<File>,
    length: Arc<AtomicU64>,
    /// A digest of the edges, if reading can go on after the present length.
    edges: Option<blake3::Hash>,
}

struct Reader {
    file: Arc<File>,
    length: Arc<AtomicU64>,
    offset: u64,
}

impl Growing {
    pub(super) fn new(file: File, length: u64) -> Self {
        Self { edges: edges(&file, length), file: Arc::new(file), length: Arc::new(length.into()) }
    }

    /// Reads from the beginning. After its end, it gives more once the length has been raised.
    pub(super) fn reader(&self) -> Box<dyn Read + Send> {
        Box::new(Reader { file: self.file.clone(), length: self.length.clone(), offset: 0 })
    }

    pub(super) fn can_grow(&self) -> bool {
        self.edges.is_some()
    }

    /// Raises the length, if `path` is still this file and seems only to have grown.
    pub(super) fn grow(&mut self, path: &Path, length: u64) -> bool {
        let (Ok(ours), Ok(named)) = (self.file.metadata(), fs::metadata(path)) else { return false };
        let before = self.length.load(Ordering::Relaxed);
        let is_same = (ours.dev(), ours.ino()) == (named.dev(), named.ino());
        if !is_same
            || length <= before
            || ours.len() < length
            || !self.can_grow()
            || edges(&self.file, before) != self.edges
        {
            return false;
        }
        self.edges = edges(&self.file, length);
        self.length.store(length, Ordering::Relaxed);
        true
    }
}

/// `None` unless the file is large, is not compressed, and ends with a whole line.
fn edges(file: &File, length: u64) -> Option<blake3::Hash> {
    if length < BYTES_MIN {
        return None;
    }
    let mut bytes = vec![0; 2 * EDGE_BYTES as usize];
    let (first, last) = bytes.split_at_mut(EDGE_BYTES as usize);
    file.read_exact_at(first, 0).and_then(|()| file.read_exact_at(last, length - EDGE_BYTES)).ok()?;
    (!bytes.starts_with(&gzip::MAGIC) && bytes.ends_with(b"\n")).then(|| blake3::hash(&bytes))
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = (self.length.load(Ordering::Relaxed) - self.offset).min(buffer.len() as u64) as usize;
        let count = self.file.read_at(&mut buffer[..wanted], self.offset)?;
        if count == 0 && wanted > 0 {
            return Err(io::Error::other("it was truncated while it was being read"));
        }
        self.offset += count as u64;
        Ok(count)
    }
}

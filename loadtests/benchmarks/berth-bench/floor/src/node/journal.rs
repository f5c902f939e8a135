//! The journal of all shards, with group commit. A thread writes one batch at a time, and the entries that come meanwhile
//! form the next. The file is a ring that nothing ever reads.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};

use anyhow::{Context, Result, bail};
use mio::Waker;

/// Named like Berth's files, so that the library which delays their syncs delays these too.
const FILE_NAME: &str = "log.floor";
const RING_BYTES: usize = 16 * 1024 * 1024;
const PAGE_BYTES: usize = 4096;
const SECTOR_BYTES: usize = 512;

/// The shard and the index of each entry.
type Positions = Vec<(usize, u64)>;

pub(super) struct Journal {
    bytes: Vec<u8>,
    positions: Positions,
    /// The entries of the batch that the thread has. While there are any, each channel holds at most one item.
    in_flight: Positions,
    batches: Sender<Vec<u8>>,
    results: Receiver<io::Result<()>>,
}

impl Journal {
    /// `waker` is woken after each batch.
    pub(super) fn create(folder: &Path, waker: Waker) -> Result<Self> {
        let mut ring = Ring::create(folder).with_context(|| format!("cannot write to {}", folder.display()))?;
        let (batches, unwritten) = mpsc::channel();
        let (written, results) = mpsc::channel();
        std::thread::spawn(move || {
            for batch in unwritten {
                if written.send(ring.write(batch)).is_err() || waker.wake().is_err() {
                    break;
                }
            }
        });
        Ok(Self { bytes: Vec::new(), positions: Vec::new(), in_flight: Vec::new(), batches, results })
    }

    pub(super) fn append(&mut self, shard: usize, index: u64, records: &[u8]) -> Result<()> {
        postcard::to_extend(&(shard, index, crc32c::crc32c(records), records.len()), &mut self.bytes)?;
        self.bytes.extend_from_slice(records);
        self.positions.push((shard, index));
        Ok(())
    }

    /// Gives the appended entries to the thread, unless that is busy.
    pub(super) fn start_write(&mut self) -> Result<()> {
        if self.in_flight.is_empty() && !self.positions.is_empty() {
            self.in_flight = std::mem::take(&mut self.positions);
            self.batches.send(std::mem::take(&mut self.bytes))?;
        }
        Ok(())
    }

    /// Returns the entries that have become durable since the last call.
    pub(super) fn take_durable(&mut self) -> Result<Positions> {
        match self.results.try_recv() {
            Ok(result) => result.context("cannot write the journal").map(|()| std::mem::take(&mut self.in_flight)),
            Err(TryRecvError::Empty) => Ok(Vec::new()),
            Err(TryRecvError::Disconnected) => bail!("the journal's thread has ended"),
        }
    }
}

struct Ring {
    file: File,
    end: usize,
}

impl Ring {
    /// Fills the file in advance, so that no sync has to store metadata. Larger writes would make the kernel cache it in
    /// large folios, which make every later sync dearer.
    fn create(folder: &Path) -> io::Result<Self> {
        std::fs::create_dir_all(folder)?;
        let mut file = File::create(folder.join(FILE_NAME))?;
        for _ in 0..RING_BYTES / PAGE_BYTES {
            file.write_all(&[0; PAGE_BYTES])?;
        }
        file.sync_all()?;
        Ok(Self { file, end: 0 })
    }

    fn write(&mut self, mut batch: Vec<u8>) -> io::Result<()> {
        // A torn write must not damage the sectors of an earlier batch.
        batch.resize(batch.len().next_multiple_of(SECTOR_BYTES), 0);
        let start = if self.end + batch.len() <= RING_BYTES { self.end } else { 0 };
        self.end = start + batch.len();

        self.file.write_all_at(&batch, start as u64)?;
        self.file.sync_data()
    }
}

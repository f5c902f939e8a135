//! Log compaction: copies live rows out of the oldest segment, a few with each batch, so that one shard that is not purged
//! does not retain the whole log. Blocking.

use std::collections::VecDeque;
use std::io;

use parking_lot::Mutex;

use super::layout::{self, HEADER_BYTES, RowKind, Rows, SECTOR_BYTES};
use super::log::Log;
use super::state::{Placed, State};

/// Bytes of rows copied with one batch, unless the batch itself is larger: otherwise a log of large batches would grow faster
/// than it is compacted.
const COPIED_BYTES_MAX: u64 = 256 << 10;

/// Progress through the oldest segment.
#[derive(Default)]
pub(super) struct Copier {
    /// Number of the segment's first batch.
    segment: u64,
    next_number: u64,
    next_offset: u64,
    /// The batch being copied from, its offset in the file, and the offsets and lengths of its remaining rows.
    batch: Vec<u8>,
    batch_offset: u64,
    rows: VecDeque<(u32, u32)>,
    is_forced: bool,
}

impl Copier {
    /// Lets the next batch take some rows, however small the log is.
    pub(super) fn force(&mut self) {
        self.is_forced = true;
    }

    /// Adds some live rows to a batch, and returns their positions in it.
    pub(super) fn copy(&mut self, log: &Log, state: &Mutex<State>, into: &mut Rows) -> io::Result<Vec<Placed>> {
        let mut placed = Vec::new();
        let (live_bytes, is_forced) = (state.lock().live_bytes(), std::mem::take(&mut self.is_forced));
        let Some((segment, end)) = log.segments().to_copy_from(live_bytes, is_forced) else { return Ok(placed) };
        if self.segment != segment.first {
            *self = Self { segment: segment.first, next_number: segment.first, ..Self::default() };
        }
        // A quarter of a segment at most, so that copies alone do not fill the small segments of a simulated disk.
        let limit = into.len() + into.len().max(COPIED_BYTES_MAX.min(segment.bytes / 4) as usize);
        // A wipe is in no hurry, so its batches do not wait for a long search among purged rows.
        let offset_max = if is_forced { self.next_offset + limit as u64 } else { u64::MAX };
        while into.len() < limit {
            if self.rows.is_empty() {
                if self.next_number == end || self.next_offset >= offset_max {
                    break;
                }
                self.read_batch(log, segment.file)?;
            }
            let state = state.lock();
            while into.len() < limit
                && let Some((begin, len)) = self.rows.pop_front()
            {
                let row = &self.batch[begin as usize..(begin + len) as usize];
                let header = layout::read_row_header(row).map_err(io::Error::other)?;
                let (shard, index) = (header.shard, header.log_id.index);
                let offset = self.batch_offset as u32 + begin;
                // A row that is live now was also live when the batch was taken: a removed row never returns to its position.
                if header.kind != RowKind::State
                    && let Some(sequence) = state.row_at(shard, index, segment.file, offset)
                {
                    placed.push(Placed { shard, index, sequence, offset: into.push_copy(row) });
                }
            }
        }
        Ok(placed)
    }

    fn read_batch(&mut self, log: &Log, file: u32) -> io::Result<()> {
        let (file, offset) = (&log.files()[file as usize], self.next_offset);
        let mut header = [0; HEADER_BYTES];
        file.read_at(offset, &mut header)?;
        let damaged = || {
            let message = format!("batch {} is not what was written", self.next_number);
            io::Error::new(io::ErrorKind::InvalidData, message)
        };
        if layout::peek(&header) != Some((log.id(), self.next_number)) {
            return Err(damaged());
        }
        let len = layout::peek_len(&header);
        if offset + len as u64 > file.length()? {
            return Err(damaged());
        }
        let mut bytes = vec![0; len];
        file.read_at(offset, &mut bytes)?;
        let batch = layout::read_batch(&bytes).map_err(|_| damaged())?;
        self.rows = batch.rows().map(|(begin, row)| (begin, row.len() as u32)).collect();
        self.batch = bytes;
        self.batch_offset = offset;
        self.next_offset += len.next_multiple_of(SECTOR_BYTES) as u64;
        self.next_number += 1;
        Ok(())
    }
}

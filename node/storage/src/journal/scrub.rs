//! Verifies the batches that the next start would replay, in slices and past the system's cache. It never holds up the writer, which
//! may reuse a segment meanwhile. So a batch that cannot be read is damage only if the newest batch still needs it afterwards.

use std::io;

use super::layout::{self, HEADER_BYTES, Header};
use super::segments::round_up;
use super::{Journal, Shared};
use crate::disk::PlainFile;

/// Bytes read in one slice; a single batch may be larger.
const SLICE_BYTES: u64 = 1 << 20;

/// The beginning of the next slice.
#[derive(Clone, Copy, Debug)]
pub struct ScrubPosition {
    number: u64,
    /// File and offset after the batch before it. Otherwise it begins a segment.
    place: Option<(usize, u64)>,
    /// The last batch of the pass.
    last: u64,
}

impl Journal {
    /// Verifies one slice, the first if there is no position, and reports damage. Returns `None` at the end of the pass.
    pub async fn scrub(&self, from: Option<ScrubPosition>) -> io::Result<Option<ScrubPosition>> {
        let closed = || io::Error::other("the journal is closed");
        let _permit = self.shared.readers.acquire().await.map_err(|_| closed())?;
        if self.shared.files.lock().is_empty() {
            return Err(closed());
        }
        let shared = self.shared.clone();
        let next = self.shared.seams.spawner.blocking(move || shared.scrub(from)).await;
        next.inspect_err(|error| self.report_damage(&error.to_string()))
    }
}

impl Shared {
    fn scrub(&self, from: Option<ScrubPosition>) -> io::Result<Option<ScrubPosition>> {
        let Some(mut at) = from else {
            self.uncache();
            let newest = self.newest_header()?;
            return Ok(Some(ScrubPosition { number: newest.needed, place: None, last: newest.number }));
        };
        let (files, mut bytes) = (self.files.lock().clone(), 0);
        while at.number <= at.last && bytes < SLICE_BYTES {
            if let Some((file, offset, len)) = self.find_batch(&files, at)? {
                at = ScrubPosition { number: at.number + 1, place: Some((file, offset + len)), ..at };
                bytes += len;
                continue;
            }
            let needed = self.newest_header()?.needed;
            if needed <= at.number {
                return Err(damaged(at.number));
            }
            at = ScrubPosition { number: needed, place: None, ..at };
        }
        if at.number > at.last {
            self.uncache();
            return Ok(None);
        }
        Ok(Some(at))
    }

    fn uncache(&self) {
        let files = self.files.lock().clone();
        files.iter().for_each(PlainFile::uncache);
    }

    /// Returns the file, the offset and the length of a valid batch with the position's number.
    fn find_batch(&self, files: &[PlainFile], at: ScrubPosition) -> io::Result<Option<(usize, u64, u64)>> {
        for (file, offset) in at.place.into_iter().chain((0..files.len()).map(|file| (file, 0))) {
            if let Some((_, len)) = self.read_batch(&files[file], offset, at.number)? {
                return Ok(Some((file, offset, len)));
            }
        }
        Ok(None)
    }

    fn newest_header(&self) -> io::Result<Header> {
        loop {
            let place = *self.last_synced.lock();
            let file = self.files.lock()[place.file as usize].clone();
            match self.read_batch(&file, place.offset, place.number)? {
                Some((header, _)) => return Ok(header),
                None if *self.last_synced.lock() == place => return Err(damaged(place.number)),
                None => {}
            }
        }
    }

    /// Returns the header of the batch with this number, and the bytes that it takes; `None` if it is not there, or not valid.
    fn read_batch(&self, file: &PlainFile, offset: u64, number: u64) -> io::Result<Option<(Header, u64)>> {
        let (left, mut header) = (file.length()?.saturating_sub(offset), [0; HEADER_BYTES]);
        if left < HEADER_BYTES as u64 {
            return Ok(None);
        }
        file.read_at(offset, &mut header)?;
        let len = layout::peek_len(&header);
        if layout::peek(&header) != Some((self.log_id, number)) || left < len as u64 {
            return Ok(None);
        }
        let mut bytes = vec![0; len];
        file.read_at(offset, &mut bytes)?;
        let header = layout::read_batch(&bytes).ok().map(|batch| batch.header);
        Ok(header.filter(|header| header.number == number).map(|header| (header, round_up(len as u64))))
    }
}

fn damaged(number: u64) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("batch {number} is not what was written"))
}

//! The log's files: writes batches, and returns when they are on disk. Knows neither queue nor readers. Blocking.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use berth_shared::ids::ShardId;

use super::layout::{Header, Rows, SECTOR_BYTES, ShardState};
use super::segments::{Place, Segment, Segments, batch_bytes, bytes_after, round_up};
use crate::disk::{Disk, PlainFile};

/// Bytes of a new segment that are filled with zeros and synced between two batches. Filling it in one go would delay them by
/// tens of milliseconds. A sync has less to do where the file is already allocated.
pub(super) const FILLED_BYTES: u64 = 256 << 10;
/// Page size of the operating system's cache. Zeros after a batch complete its last page, so that no page has to be read
/// before it is written in part. The next batch overwrites them.
const PAGE_BYTES: u64 = 4096;

pub(super) struct Log {
    disk: Arc<dyn Disk>,
    /// File name prefix of the segments.
    name: String,
    files: Vec<PlainFile>,
    segments: Segments,
    /// Random id of the log.
    id: u64,
    /// States of all shards after the last batch. Each segment starts with them.
    states: BTreeMap<ShardId, ShardState>,
    last: Last,
    is_leaving: bool,
}

/// Header fields of the last batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Last {
    pub(super) needed: u64,
    /// Count and total bytes of the preallocated segments.
    pub(super) whole: (u32, u64),
    /// True if it has no rows, and either starts a page or has its witness.
    pub(super) is_closing: bool,
}

/// Fields of an opened log.
pub(super) struct Parts {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) name: String,
    pub(super) files: Vec<PlainFile>,
    pub(super) segments: Segments,
    pub(super) id: u64,
    pub(super) states: BTreeMap<ShardId, ShardState>,
    pub(super) last: Last,
}

impl Log {
    /// Creates a log on disk, whose first batch has these states. The first file has that batch and its full length from the
    /// start: so where `log.0` exists there is a log, and if it has no valid batch it is damaged.
    pub(super) fn create(
        disk: Arc<dyn Disk>,
        name: &str,
        id: u64,
        states: BTreeMap<ShardId, ShardState>,
    ) -> io::Result<Self> {
        let bytes = disk.segment_bytes();
        Self::create_with(disk, name, id, states, bytes)
    }

    /// The same with a first segment of another size.
    pub(super) fn create_with(
        disk: Arc<dyn Disk>,
        name: &str,
        id: u64,
        states: BTreeMap<ShardId, ShardState>,
        segment_bytes: u64,
    ) -> io::Result<Self> {
        let mut rows = Rows::new();
        states.iter().for_each(|(shard, state)| rows.push_state(*shard, state));
        let (len, is_empty) = (rows.len(), rows.is_empty());
        let bytes = segment_bytes.max(batch_bytes(len));
        let last = Last { needed: 1, whole: (1, bytes), is_closing: is_empty };
        let mut content = rows.seal(Header { is_first: true, log: id, number: 1, needed: 1, whole: last.whole });
        content.resize(bytes as usize, 0);
        let files = vec![disk.create_plain(&file_name(name, 0), &content)?];
        let used = VecDeque::from([Segment { file: 0, first: 1, bytes, filled: bytes }]);
        let segments = Segments::new(used, VecDeque::new(), round_up(len as u64), 2);
        Ok(Self::open(Parts { disk, name: name.to_owned(), files, segments, id, states, last }))
    }

    pub(super) fn open(parts: Parts) -> Self {
        let Parts { disk, name, files, segments, id, states, last } = parts;
        files.iter().for_each(PlainFile::uncache);
        Self { disk, name, files, segments, id, states, last, is_leaving: false }
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn next_batch(&self) -> u64 {
        self.segments.place().number
    }

    pub(super) fn files(&self) -> &[PlainFile] {
        &self.files
    }

    /// Bytes of all preallocated segments.
    pub(super) fn file_bytes(&self) -> u64 {
        self.segments.whole().1
    }

    /// True if the log ends with a closing batch. Damage to any page with rows is then detectable, because a later page proves
    /// that they were written.
    pub(super) fn is_closed(&self) -> bool {
        self.last.is_closing
    }

    pub(super) fn segments(&self) -> &Segments {
        &self.segments
    }

    /// Lets the next batch begin a segment, even if it fits into the current one.
    pub(super) fn leave_segment(&mut self) {
        self.is_leaving = true;
    }

    /// Writes one batch, and returns its position once it is on disk. `states` are those that it leaves of the shards it
    /// touches; batches before `needed` are free from then on.
    pub(super) fn write(&mut self, mut rows: Rows, states: &[(ShardId, ShardState)], needed: u64) -> io::Result<Place> {
        self.states.extend(states.iter().copied());
        for (shard, state) in states {
            rows.push_state(*shard, state);
        }
        // An empty batch needs room for its witness in the next page.
        let witness_bytes = if rows.is_empty() { PAGE_BYTES as usize } else { 0 };
        if std::mem::take(&mut self.is_leaving) || !self.segments.has_room(rows.len() + witness_bytes) {
            // The first batch of a segment has the states of all shards, so that recovery can start there.
            for (shard, state) in &self.states {
                if states.binary_search_by_key(shard, |(shard, _)| *shard).is_err() {
                    rows.push_state(*shard, state);
                }
            }
            // The empty batch follows that one.
            self.begin_segment(rows.len() + 2 * witness_bytes)?;
        }
        self.write_rows(rows, needed)
    }

    fn write_rows(&mut self, rows: Rows, needed: u64) -> io::Result<Place> {
        let place = self.segments.place();
        let next_page = witness_offset(place.offset);
        let is_closing = rows.is_empty() && next_page + SECTOR_BYTES as u64 <= self.segments.end();
        let last = Last { needed, whole: self.segments.whole(), is_closing };
        let header =
            Header { is_first: place.offset == 0, log: self.id, number: place.number, needed, whole: last.whole };
        let mut bytes = rows.seal(header);
        let len = bytes.len();
        if is_closing && next_page > place.offset {
            bytes.resize((next_page - place.offset) as usize, 0);
            bytes.extend(witness(header));
        }
        let padded = (place.offset + bytes.len() as u64).next_multiple_of(PAGE_BYTES).min(self.segments.end());
        bytes.resize((padded - place.offset) as usize, 0);
        let file = &self.files[place.file as usize];
        file.write_at(place.offset, &bytes)?;
        file.sync()?;
        self.segments.written(len, needed);
        self.last = last;
        Ok(place)
    }

    /// Moves to the next segment, whose first batch will have `bytes` bytes. Before that, a batch in the old segment records
    /// that the new one is preallocated: otherwise recovery would not notice if it were truncated or missing.
    fn begin_segment(&mut self, bytes: usize) -> io::Result<()> {
        while !self.fill(u64::MAX, batch_bytes(bytes))? {}
        // After a restart the old segment may be full to its end, with a batch that has recorded this already.
        if self.last.whole != self.segments.whole() && self.segments.place().offset < self.segments.end() {
            self.write_rows(Rows::new(), self.last.needed)?;
        }
        self.segments.begin_next();
        Ok(())
    }

    /// True if some more of a new segment should be preallocated now.
    pub(super) fn is_to_prepare(&self) -> bool {
        self.segments.is_to_fill()
    }

    /// Preallocates some more of a new segment, and creates its file if there is none.
    pub(super) fn prepare(&mut self) -> io::Result<()> {
        if self.segments.next().is_some() {
            self.fill(FILLED_BYTES, 0)?;
        } else if let Err(error) = self.add_file() {
            // Descriptors may have run out for a moment. Nothing rests on the file yet, and each try begins it anew, so this is
            // fatal only once a batch needs it.
            tracing::debug!(%error, "cannot create the next segment of the journal yet");
        }
        Ok(())
    }

    fn add_file(&mut self) -> io::Result<()> {
        let number = self.files.len() as u32;
        self.files.push(self.disk.create_plain(&file_name(&self.name, number), &[])?);
        self.segments.add_free(number, bytes_after(self.segments.end(), self.disk.segment_bytes()));
        Ok(())
    }

    /// Fills up to `step` more bytes of the next segment with zeros. The segment gets at least `bytes_min` bytes. Returns
    /// whether it is fully preallocated.
    fn fill(&mut self, step: u64, bytes_min: u64) -> io::Result<bool> {
        let Some(next) = self.segments.next() else {
            self.add_file()?;
            return Ok(false);
        };
        next.bytes = next.bytes.max(bytes_min);
        if !next.is_whole() {
            let upto = next.bytes.min(next.filled.saturating_add(step));
            write_zeros(&self.files[next.file as usize], next.filled..upto)?;
            next.filled = upto;
        }
        Ok(next.is_whole())
    }
}

/// Fills a part of a free segment with zeros, and returns when they are on disk.
pub(super) fn write_zeros(file: &PlainFile, part: Range<u64>) -> io::Result<()> {
    file.write_at(part.start, &vec![0; (part.end - part.start) as usize])?;
    file.sync()?;
    file.uncache();
    Ok(())
}

/// Offset of the witness of a closing batch at `offset`. The two are equal if the batch starts a page, and so needs none.
pub(super) fn witness_offset(offset: u64) -> u64 {
    offset.next_multiple_of(PAGE_BYTES)
}

/// The witness of a closing batch. It has the number of the batch before that one, which is on disk already. So whatever part
/// of the write survives a power cut, the witness claims nothing false.
pub(super) fn witness(closing: Header) -> Vec<u8> {
    Rows::new().seal(Header { is_first: false, number: closing.number.saturating_sub(1), needed: 0, ..closing })
}

pub(super) fn file_name(name: &str, number: u32) -> String {
    format!("{name}.{number}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Faults, SimulatedDisk};

    #[test]
    fn a_segment_that_cannot_be_created_is_an_error_only_when_it_is_needed() {
        let disk = SimulatedDisk::new();
        let mut log = Log::create(disk.share(), "log", 1, BTreeMap::new()).unwrap();
        disk.set_faults(Faults { write: Some(io::ErrorKind::Other), ..Faults::default() });
        log.prepare().unwrap();
        assert!(log.is_to_prepare() && log.files().len() == 1);
        assert!(log.begin_segment(1).is_err());
        disk.set_faults(Faults::default());
        log.prepare().unwrap();
        assert_eq!(log.files().len(), 2);
    }
}

//! Reads the synced bytes of a journal by the layout that `berth_node::journal` documents, and shares no code with it. Keeps its
//! position, so that each batch is parsed once.

use std::collections::BTreeMap;
use std::ops::Range;

use berth_node::disk::SimulatedDisk;
use berth_shared::ids::{LogId, LogIndex, ShardId, Term};
use bytes::{Buf, TryGetError};

pub(crate) const END_FILE: &str = "journal.end";
const SECTOR_BYTES: usize = 512;
const HEADER_BYTES: usize = 46;
const ROW_HEADER_BYTES: usize = 27;
const KIND_STATE: u8 = 3;
const IS_COPY: u8 = 128;
const HAS_REPLICA: u16 = 1;
const HAS_VOTE: u16 = 2;
const HAS_COMMITTED: u16 = 8;
const HAS_PURGED: u16 = 16;
const HAS_FLOOR: u16 = 32;
const IS_DELETED: u16 = 64 | 128;

/// The durable logs of all shards.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    pub(super) logs: BTreeMap<ShardId, Log>,
    /// Segments with batches that are still needed, by file name.
    segments: BTreeMap<String, Segment>,
    /// Number of the next batch.
    pub(super) next: u64,
    /// Number of the oldest batch that a start would read.
    needed: u64,
}

/// The durable log of one shard.
#[derive(Debug, Default)]
pub(super) struct Log {
    pub(super) committed: Option<LogId>,
    pub(super) purged: Option<LogId>,
    /// The entries that its state claims.
    pub(super) indexes: Range<LogIndex>,
    /// The entries that are there.
    pub(super) entries: BTreeMap<LogIndex, Entry>,
    pub(super) is_deleted: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    pub(super) term: Term,
    /// Number of the batch with its newest copy.
    pub(super) batch: u64,
}

#[derive(Clone, Copy, Debug)]
struct Segment {
    last_batch: u64,
    /// End of the last batch.
    end: usize,
}

/// A batch whose checksums are valid.
struct Batch<'a> {
    number: u64,
    needed: u64,
    len: usize,
    rows: Vec<&'a [u8]>,
}

pub(crate) fn is_segment(file: &str) -> bool {
    file.strip_prefix("log.").is_some_and(|number| number.parse::<u32>().is_ok())
}

/// The number of the batch that the journal is recorded to have reached.
pub(crate) fn recorded_end(disk: &SimulatedDisk) -> Option<u64> {
    disk.read_synced(END_FILE, |bytes| {
        let (checksum, fields) = bytes.split_first_chunk::<4>()?;
        fields.get(8..)?.try_get_u64_le().ok().filter(|_| crc32c::crc32c(fields).to_le_bytes() == *checksum)
    })?
}

/// The file and the bytes of each batch that a start would read, by number. Those after damage in their segment are left out.
pub(crate) fn needed_batches(disk: &SimulatedDisk) -> BTreeMap<u64, (String, Range<usize>)> {
    let (mut batches, mut needed) = (BTreeMap::new(), 0);
    for file in disk.file_names().into_iter().filter(|file| is_segment(file)) {
        disk.read_synced(&file, |bytes| {
            let (mut offset, mut next) = (0, None);
            while let Some(batch) = bytes.get(offset..).and_then(batch)
                && next.is_none_or(|next| next == batch.number)
            {
                batches.insert(batch.number, (file.clone(), offset..offset + batch.len));
                (needed, next) = (batch.needed.max(needed), Some(batch.number + 1));
                offset += batch.len.next_multiple_of(SECTOR_BYTES);
            }
        });
    }
    batches.split_off(&needed)
}

impl Journal {
    /// Reads the whole journal, which is empty if the disk has none.
    pub(crate) fn read(disk: &SimulatedDisk) -> Result<Self, String> {
        let first_batch = |file: String| Some((disk.read_synced(&file, |bytes| Some(batch(bytes)?.number))??, file));
        let files: BTreeMap<u64, String> =
            disk.file_names().into_iter().filter(|file| is_segment(file)).filter_map(first_batch).collect();
        let Some((first, newest)) = files.last_key_value() else { return Ok(Self::default()) };
        // The last batch says where the replay starts.
        let mut end = Self { next: *first, ..Self::default() };
        end.follow(disk, newest)?;
        let mut journal = Self { next: end.needed, ..Self::default() };
        files.range(end.needed..).try_for_each(|(_, file)| journal.follow(disk, file))?;
        if journal.next == end.next { Ok(journal) } else { Err(format!("the journal lacks batch {}", journal.next)) }
    }

    /// Reads the batches of a segment that follow the last known one.
    pub(super) fn follow(&mut self, disk: &SimulatedDisk, file: &str) -> Result<(), String> {
        let read = disk.read_synced(file, |bytes| {
            let mut offset = self.segments.get(file).map_or(0, |segment| segment.end.next_multiple_of(SECTOR_BYTES));
            while let Some(batch) = bytes.get(offset..).and_then(batch).filter(|batch| batch.number == self.next) {
                self.segments.insert(file.to_owned(), Segment { last_batch: batch.number, end: offset + batch.len });
                self.replay(&batch).map_err(|_| format!("batch {} of the journal has a short row", batch.number))?;
                offset += batch.len.next_multiple_of(SECTOR_BYTES);
            }
            Ok(())
        });
        read.unwrap_or(Ok(()))
    }

    /// True if the journal changes when this file is created, removed or replaced.
    pub(super) fn depends_on(&self, file: &str) -> bool {
        is_segment(file) && (self.segments.is_empty() || self.segments.contains_key(file))
    }

    /// Fails if a write would change a needed batch. It may reach the disk at any time, also without a sync.
    pub(super) fn check_write(
        &self,
        disk: &SimulatedDisk,
        file: &str,
        offset: usize,
        new: &[u8],
    ) -> Result<(), String> {
        let Some(segment) = self.segments.get(file).filter(|segment| offset < segment.end) else { return Ok(()) };
        let differs = |old: &[u8]| old.iter().take(segment.end).skip(offset).zip(new).any(|(old, new)| old != new);
        match disk.read_synced(file, differs) {
            Some(true) => Err(format!("a write at {offset} of {file} changes a batch that the journal still needs")),
            _ => Ok(()),
        }
    }

    fn replay(&mut self, batch: &Batch<'_>) -> Result<(), TryGetError> {
        for mut row in batch.rows.iter().map(|row| &row[8..]) {
            let log = self.logs.entry(ShardId(row.get_u16_le())).or_default();
            let (kind, term, index) = (row.get_u8(), row.get_u64_le(), row.get_u64_le());
            if kind == KIND_STATE {
                log.set_state(row)?;
                continue;
            }
            if kind & IS_COPY == 0 {
                log.entries.split_off(&index);
            }
            log.entries.insert(index, Entry { term, batch: batch.number });
        }
        self.next += 1;
        if std::mem::replace(&mut self.needed, batch.needed) != batch.needed {
            self.segments.retain(|_, segment| segment.last_batch >= batch.needed);
            self.logs.values_mut().for_each(|log| log.entries.retain(|_, entry| entry.batch >= batch.needed));
        }
        Ok(())
    }
}

impl Log {
    pub(super) fn has(&self, id: LogId) -> bool {
        self.entries.get(&id.index).is_some_and(|entry| entry.term == id.term)
    }

    /// True if it has exactly the entries that its state claims, and they begin right after the purged ones.
    pub(super) fn is_whole(&self) -> bool {
        let (Some((first, _)), Some((last, _))) = (self.entries.first_key_value(), self.entries.last_key_value())
        else {
            return self.indexes.is_empty();
        };
        (*first..last + 1) == self.indexes
            && self.entries.len() as u64 == last + 1 - first
            && *first == self.purged.map_or(0, |purged| purged.index + 1)
    }

    fn set_state(&mut self, mut state: &[u8]) -> Result<(), TryGetError> {
        let flags = state.try_get_u16_le()?;
        if flags & HAS_REPLICA != 0 {
            state.try_get_u64_le()?;
        }
        let mut pair = |flag: u16| match flags & flag {
            0 => Ok::<_, TryGetError>(None),
            _ => Ok(Some(LogId { term: state.try_get_u64_le()?, index: state.try_get_u64_le()? })),
        };
        (_, self.committed, self.purged, _) =
            (pair(HAS_VOTE)?, pair(HAS_COMMITTED)?, pair(HAS_PURGED)?, pair(HAS_FLOOR)?);
        self.indexes = state.try_get_u64_le()?..state.try_get_u64_le()?;
        self.is_deleted = flags & IS_DELETED != 0;
        self.entries.split_off(&self.indexes.end);
        self.entries = self.entries.split_off(&self.indexes.start);
        Ok(())
    }
}

/// The batch at the start of `bytes`, if there is a valid one.
fn batch(bytes: &[u8]) -> Option<Batch<'_>> {
    let header = bytes.get(..HEADER_BYTES)?;
    let (number, needed) = ((&header[14..]).get_u64_le(), (&header[22..]).get_u64_le());
    let len = HEADER_BYTES + (&header[42..]).get_u32_le() as usize;
    let (mut rest, mut rows, mut checksum) = (bytes.get(HEADER_BYTES..len)?, Vec::new(), 0);
    while !rest.is_empty() {
        let (row, after) = rest.split_at_checked(ROW_HEADER_BYTES + rest.get(4..8)?.get_u32_le() as usize)?;
        if crc32c::crc32c(&row[4..]).to_le_bytes() != row[..4] {
            return None;
        }
        checksum = crc32c::crc32c_append(checksum, &row[..4]);
        rows.push(row);
        rest = after;
    }
    let is_valid = crc32c::crc32c_append(checksum, &header[4..]).to_le_bytes() == header[..4];
    is_valid.then_some(Batch { number, needed, len, rows })
}

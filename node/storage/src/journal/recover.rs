//! Reads the log at startup: finds the last batch, distinguishes a torn write from corruption, and rebuilds the index of every
//! shard. Blocking.
//!
//! A batch is written only when the one before it is on disk. So an invalid batch with a valid later one was valid once: the
//! disk has lost it, and the journal refuses to open. The same goes for a log that ends before its recorded end. Otherwise the log
//! ends there, and nothing after that was acknowledged.

use std::collections::VecDeque;
use std::collections::btree_map::{BTreeMap, OccupiedEntry};
use std::io;

use berth_shared::ids::{LogIndex, ShardId};
use berth_shared::planted::{self, Bug};

use super::Error;
use super::end::End;
use super::layout::{self, Batch, HEADER_BYTES, Header, RowKind, SECTOR_BYTES, ShardState};
use super::log::{Last, Log, Parts, file_name, witness, witness_offset};
use super::segments::{Place, Segment, Segments, bytes_after, round_up};
use super::state::{Recovered, Row, State};
use crate::disk::{Disk, PlainFile};

/// A recovered log.
pub(super) struct RecoveredLog {
    pub(super) log: Log,
    pub(super) state: State,
    /// The last batch.
    pub(super) last: Place,
}

/// Opens the log `name`. `None` if there is none.
pub(super) fn recover(disk: &dyn Disk, name: &str, batch_bytes_max: usize) -> Result<Option<RecoveredLog>, Error> {
    let reader = Reader { file: disk.describe(name) };
    let mut files = Vec::new();
    while let Some(file) = disk.open_plain(&file_name(name, files.len() as u32)).map_err(|e| reader.failed(e))? {
        files.push(file);
    }
    if files.is_empty() {
        let rest = disk.holds(&file_name(name, 1)).map_err(|e| reader.failed(e))?;
        return if rest { Err(reader.damaged(format!("{} is missing", file_name(name, 0)))) } else { Ok(None) };
    }
    let first_batches = reader.first_batches(&files)?;
    let newest = first_batches.iter().enumerate().filter_map(|(file, header)| Some((file, (*header)?)));
    let Some((newest, first)) = newest.max_by_key(|(_, header)| header.number) else {
        return Err(reader.damaged("no segment begins with a valid batch".to_owned()));
    };
    if first_batches.iter().flatten().any(|header| header.log != first.log) {
        return Err(reader.damaged("its files are of different logs".to_owned()));
    }
    let (last, last_offset, last_bytes) = reader.last_batch(&files[newest], first)?;
    reader.check_lengths(&files, name, last.whole)?;
    let replayed = reader.replay(&files, &first_batches, &last)?;
    reader.check_end(End::read(disk), &last)?;
    // The last batch of a killed process may be readable but not durable. A sync alone would not help: after a failed one,
    // the system considers its pages written. So the batch is written again.
    files[newest].write_at(last_offset, &last_bytes).map_err(|e| reader.failed(e))?;
    files[newest].sync().map_err(|e| reader.failed(e))?;

    let is_closing = last_bytes.len() == HEADER_BYTES && reader.is_witnessed(&files[newest], last, last_offset)?;
    let position = round_up(last_offset + last_bytes.len() as u64);
    let segments = reader.segments(&files, &first_batches, &last, position, disk.segment_bytes())?;
    let (logs, next_sequence) = reader.check(replayed)?;
    let states = logs.iter().map(|(shard, log)| (*shard, log.state)).collect();
    let numbers = first_batches.iter().map(|header| header.map_or(0, |header| header.number));
    let state = State::recovered(logs, next_sequence, numbers, first.number, batch_bytes_max);
    let parts = Parts {
        disk: disk.share(),
        name: name.to_owned(),
        files,
        segments,
        id: last.log,
        states,
        last: Last { needed: last.needed, whole: last.whole, is_closing },
    };
    let last = Place { file: newest as u32, offset: last_offset, number: last.number, first: first.number };
    Ok(Some(RecoveredLog { log: Log::open(parts), state, last }))
}

/// Reads the files of a log, and names it in errors.
struct Reader {
    file: String,
}

/// Shards as replayed so far.
#[derive(Default)]
struct Replayed {
    shards: BTreeMap<ShardId, (Option<ShardState>, BTreeMap<LogIndex, Row>)>,
    next_sequence: u64,
}

impl Reader {
    fn failed(&self, source: io::Error) -> Error {
        Error::Disk { file: self.file.clone(), source }
    }

    fn damaged(&self, what: String) -> Error {
        Error::Damaged { file: self.file.clone(), what }
    }

    /// Header of the valid first batch of each file, if it has one.
    fn first_batches(&self, files: &[PlainFile]) -> Result<Vec<Option<Header>>, Error> {
        let first_batch = |file: &PlainFile| {
            let length = file.length().map_err(|e| self.failed(e))?;
            let mut header = [0; HEADER_BYTES];
            if length < header.len() as u64 {
                return Ok(None);
            }
            file.read_at(0, &mut header).map_err(|e| self.failed(e))?;
            let len = layout::peek_len(&header);
            if len as u64 > length {
                return Ok(None);
            }
            let mut bytes = vec![0; len];
            file.read_at(0, &mut bytes).map_err(|e| self.failed(e))?;
            Ok(self.batch(&bytes)?.map(|batch| batch.header).filter(|header| header.is_first))
        };
        files.iter().map(first_batch).collect()
    }

    /// Parses the batch at the start of `bytes`. `None` if it is not valid.
    fn batch<'a>(&self, bytes: &'a [u8]) -> Result<Option<Batch<'a>>, Error> {
        match layout::read_batch(bytes) {
            Ok(batch) => Ok(Some(batch)),
            Err(newer @ layout::Error::LayoutVersion(_)) => {
                Err(Error::Newer { file: self.file.clone(), what: format!("a batch cannot be read: {newer}") })
            }
            Err(_) => Ok(None),
        }
    }

    fn whole(&self, file: &PlainFile) -> Result<Vec<u8>, Error> {
        let mut bytes = vec![0; file.length().map_err(|e| self.failed(e))? as usize];
        file.read_at(0, &mut bytes).map_err(|e| self.failed(e))?;
        Ok(bytes)
    }

    fn check_end(&self, recorded: Option<End>, last: &Header) -> Result<(), Error> {
        match recorded.filter(|_| !planted::is(Bug::IgnoreJournalEnd)) {
            Some(end) if end.log != last.log => Err(self.damaged("it was replaced by another one".to_owned())),
            Some(End { batch, .. }) if batch > last.number => {
                Err(self.damaged(format!("it had reached batch {batch}, and now ends with batch {}", last.number)))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the first `count` files have `bytes` in total. Otherwise a truncated log would pass for a torn one.
    fn check_lengths(&self, files: &[PlainFile], name: &str, (count, bytes): (u32, u64)) -> Result<(), Error> {
        if files.len() < count as usize {
            return Err(self.damaged(format!("{} is missing", file_name(name, files.len() as u32))));
        }
        let lengths = files[..count as usize].iter().map(PlainFile::length).sum::<io::Result<u64>>();
        let found = lengths.map_err(|e| self.failed(e))?;
        if found < bytes {
            return Err(self.damaged(format!("its files had {bytes} bytes, and have {found}: one was cut")));
        }
        if found > bytes {
            // A process was killed while it extended a file, and the new length may not be on disk.
            files.iter().try_for_each(PlainFile::sync).map_err(|e| self.failed(e))?;
        }
        Ok(())
    }

    /// Calls `each` with the offset of every batch that follows `first` in its segment without a gap. Returns the end of the
    /// last one.
    fn walk(
        &self,
        bytes: &[u8],
        first: Header,
        mut each: impl FnMut(usize, Batch<'_>) -> Result<(), Error>,
    ) -> Result<usize, Error> {
        let (mut offset, mut number) = (0, first.number);
        while let Some(rest) = bytes.get(offset..)
            && layout::peek(rest) == Some((first.log, number))
            && let Some(batch) = self.batch(rest)?
        {
            each(offset, batch)?;
            offset += batch.len().next_multiple_of(SECTOR_BYTES);
            number += 1;
        }
        Ok(offset)
    }

    /// The last batch after `first` in its segment: header, offset and bytes.
    fn last_batch(&self, file: &PlainFile, first: Header) -> Result<(Header, u64, Vec<u8>), Error> {
        let bytes = self.whole(file)?;
        let (mut last, mut begin, mut len) = (first, 0, 0);
        self.walk(&bytes, first, |offset, batch| {
            (last, begin, len) = (batch.header, offset, batch.len());
            Ok(())
        })?;
        Ok((last, begin as u64, bytes[begin..begin + len].to_vec()))
    }

    /// True if the empty batch at `offset` starts a page or has its witness. Release 0.1.0 wrote no witnesses.
    fn is_witnessed(&self, file: &PlainFile, closing: Header, offset: u64) -> Result<bool, Error> {
        let (at, mut found) = (witness_offset(offset), [0; HEADER_BYTES]);
        if at == offset || at + HEADER_BYTES as u64 > file.length().map_err(|e| self.failed(e))? {
            return Ok(at == offset);
        }
        file.read_at(at, &mut found).map_err(|e| self.failed(e))?;
        Ok(found[..] == witness(closing))
    }

    /// Replays all batches from the oldest needed to the last one, and checks that no valid one comes after it.
    fn replay(&self, files: &[PlainFile], first_batches: &[Option<Header>], last: &Header) -> Result<Replayed, Error> {
        let mut in_order: Vec<_> = first_batches.iter().zip(0..).collect();
        in_order.sort_by_key(|(header, _)| header.map(|header| header.number));
        let (mut replayed, mut expected) = (Replayed::default(), last.needed);
        for (header, file) in in_order {
            let bytes = self.whole(&files[file as usize])?;
            let mut end = 0;
            if let Some(first) = header.filter(|header| header.number >= last.needed) {
                if first.number != expected {
                    return Err(self.lost(expected));
                }
                end = self.walk(&bytes, first, |offset, batch| {
                    expected += 1;
                    self.replay_batch(&mut replayed, file, offset, batch)
                })?;
            }
            let later = (end..bytes.len()).step_by(SECTOR_BYTES).map(|offset| &bytes[offset..]);
            for rest in later
                .filter(|rest| layout::peek(rest).is_some_and(|(log, number)| log == last.log && number > last.number))
            {
                if self.batch(rest)?.is_some() {
                    return Err(self.lost(last.number + 1));
                }
            }
        }
        if expected == last.number + 1 { Ok(replayed) } else { Err(self.lost(expected)) }
    }

    fn lost(&self, number: u64) -> Error {
        self.damaged(format!("batch {number} is not valid, and later ones are"))
    }

    fn replay_batch(&self, replayed: &mut Replayed, file: u32, offset: usize, batch: Batch<'_>) -> Result<(), Error> {
        for (begin, row) in batch.rows() {
            let begin = offset as u32 + begin;
            let wrong =
                |why: layout::Error| self.damaged(format!("the row at {begin} of file {file} is not valid: {why}"));
            let header = layout::read_row_header(row).map_err(wrong)?;
            let (state, rows) = replayed.shards.entry(header.shard).or_default();
            if header.kind == RowKind::State {
                let now = layout::read_state(row).map_err(wrong)?;
                while rows.pop_last_if(|index| index >= now.end) {}
                while rows.pop_first_if(|index| index < now.first) {}
                *state = Some(now);
                continue;
            }
            let index = header.log_id.index;
            // An entry replaces everything from its index on. A copy does not.
            while header.kind == RowKind::Entry && rows.pop_last_if(|last| last >= index) {}
            let sequence = replayed.next_sequence;
            let bytes = row.len() as u32;
            rows.insert(index, Row { sequence, term: header.log_id.term, file, offset: begin, bytes });
            replayed.next_sequence += 1;
        }
        Ok(())
    }

    /// Checks that no log has gaps. This shows only in the end, because copies of a log's first entries may come behind its
    /// last ones.
    fn check(&self, replayed: Replayed) -> Result<(Vec<(ShardId, Recovered)>, u64), Error> {
        let check_log = |(shard, (state, rows)): (ShardId, (Option<ShardState>, BTreeMap<LogIndex, Row>))| {
            let state = state.ok_or_else(|| self.damaged(format!("there is no state of shard {shard}")))?;
            if !rows.keys().copied().eq(state.first..state.end) {
                let what = format!("shard {shard} lacks some entry of {:?}", state.first..state.end);
                return Err(self.damaged(what));
            }
            Ok((shard, Recovered { state, rows: rows.into_values().collect() }))
        };
        let logs = replayed.shards.into_iter().map(check_log).collect::<Result<_, _>>()?;
        Ok((logs, replayed.next_sequence))
    }

    fn segments(
        &self,
        files: &[PlainFile],
        first_batches: &[Option<Header>],
        last: &Header,
        position: u64,
        segment_bytes: u64,
    ) -> Result<Segments, Error> {
        let (mut used, mut free) = (Vec::new(), VecDeque::new());
        for ((file, header), number) in files.iter().zip(first_batches).zip(0..) {
            let length = file.length().map_err(|e| self.failed(e))?;
            // Preallocation by a killed process may not be on disk: it starts again.
            let filled = if number < last.whole.0 { length } else { 0 };
            let first = header.map_or(0, |header| header.number);
            let bytes = if filled > 0 { filled - filled % SECTOR_BYTES as u64 } else { segment_bytes };
            let segment = Segment { file: number, first, bytes, filled };
            if first >= last.needed { used.push(segment) } else { free.push_back(segment) }
        }
        used.sort_by_key(|segment| segment.first);
        let new_bytes = used.last().map_or(segment_bytes, |current| bytes_after(current.bytes, segment_bytes));
        free.iter_mut().filter(|segment| segment.filled == 0).for_each(|segment| segment.bytes = new_bytes);
        Ok(Segments::new(used.into(), free, position, last.number + 1))
    }
}

trait PopIf {
    fn pop_last_if(&mut self, is: impl Fn(LogIndex) -> bool) -> bool;
    fn pop_first_if(&mut self, is: impl Fn(LogIndex) -> bool) -> bool;
}

impl PopIf for BTreeMap<LogIndex, Row> {
    fn pop_last_if(&mut self, is: impl Fn(LogIndex) -> bool) -> bool {
        self.last_entry().filter(|last| is(*last.key())).map(OccupiedEntry::remove).is_some()
    }

    fn pop_first_if(&mut self, is: impl Fn(LogIndex) -> bool) -> bool {
        self.first_entry().filter(|first| is(*first.key())).map(OccupiedEntry::remove).is_some()
    }
}

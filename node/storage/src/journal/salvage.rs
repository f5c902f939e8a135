//! Finds purged entries that are still in the log's files. A purge only writes a state, so its rows stay until their segment is
//! reused or wiped. Release 0.1.0 could purge entries that the store did not have yet; this is how they come back. Writes nothing.

use std::collections::BTreeMap;
use std::io;

use berth_shared::ids::{LogId, LogIndex, ShardId};

use super::layout::{self, Batch, RowKind, SECTOR_BYTES, ShardState};
use super::state::RowPlace;
use super::{Entry, Journal};
use crate::disk::PlainFile;

/// Entries of a shard that are in neither the store nor the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    pub shard: ShardId,
    /// The last entry in the store.
    pub applied: Option<LogId>,
    /// The last entry that was purged from the log.
    pub purged: LogId,
}

/// Location of a purged entry.
#[derive(Clone, Copy, Debug)]
pub struct Salvaged(RowPlace);

/// A row that concerns a shard with a gap.
enum Row {
    Entry(RowPlace),
    Copy(RowPlace),
    State(ShardState),
}

/// The rows of interest in all valid batches, by the number of their batch.
type Batches = BTreeMap<u64, Vec<(ShardId, Row)>>;

impl Salvaged {
    /// Size of the entry on disk.
    pub fn bytes(&self) -> u64 {
        self.0.bytes.into()
    }
}

impl Gap {
    /// Index of the first missing entry.
    pub fn first(&self) -> LogIndex {
        self.applied.map_or(0, |applied| applied.index + 1)
    }
}

impl Journal {
    /// Locates the entries of each gap, in order. `None` for a gap of which any is overwritten. Reads all files once. Call it
    /// before anything is appended, which may overwrite them.
    pub async fn salvage(&self, gaps: &[Gap]) -> io::Result<Vec<Option<Vec<Salvaged>>>> {
        let (files, log, gaps) = (self.shared.files.lock().clone(), self.shared.log_id, gaps.to_vec());
        let work = move || {
            let batches = scan(&files, log, &gaps)?;
            Ok(gaps.iter().map(|gap| locate(&batches, gap)).collect())
        };
        self.shared.seams.spawner.blocking(work).await
    }

    /// Reads an entry that [`Self::salvage`] has located.
    pub async fn read_salvaged(&self, shard: ShardId, Salvaged(place): Salvaged) -> io::Result<Entry> {
        let entry = self.read(shard, vec![place]).await?.and_then(|mut entries| entries.pop());
        entry.ok_or_else(|| io::Error::other(format!("entry {} was overwritten meanwhile", place.log_id.index)))
    }
}

/// Looks at every sector, because the rest of a reused segment still has batches of its last use.
fn scan(files: &[PlainFile], log: u64, gaps: &[Gap]) -> io::Result<Batches> {
    let mut batches = Batches::new();
    for (file, number) in files.iter().zip(0..) {
        let mut bytes = vec![0; file.length()? as usize];
        file.read_at(0, &mut bytes)?;
        let mut offset = 0;
        while let Some(rest) = bytes.get(offset..) {
            let is_ours = layout::peek(rest).is_some_and(|(of, _)| of == log);
            let batch = is_ours.then(|| layout::read_batch(rest).ok()).flatten();
            // A witness repeats the number of another batch.
            if let Some(batch) = batch.filter(|batch| batch.header.needed > 0) {
                batches.insert(
                    batch.header.number,
                    rows_of(batch, number, offset as u32, gaps).map_err(io::Error::other)?,
                );
            }
            offset += batch.map_or(1, |batch| batch.len()).next_multiple_of(SECTOR_BYTES);
        }
    }
    Ok(batches)
}

fn rows_of(batch: Batch<'_>, file: u32, offset: u32, gaps: &[Gap]) -> Result<Vec<(ShardId, Row)>, layout::Error> {
    let mut rows = Vec::new();
    for (begin, row) in batch.rows() {
        let header = layout::read_row_header(row)?;
        if gaps.iter().any(|gap| gap.shard == header.shard) {
            let place = RowPlace { log_id: header.log_id, file, offset: offset + begin, bytes: row.len() as u32 };
            let row = match header.kind {
                RowKind::Entry => Row::Entry(place),
                RowKind::Copy => Row::Copy(place),
                RowKind::State => Row::State(layout::read_state(row)?),
            };
            rows.push((header.shard, row));
        }
    }
    Ok(rows)
}

/// Replays the shard's log as a start does, but keeps purged entries.
///
/// Only the newest batches without a missing number count, because a missing batch may have replaced entries. Entries before a
/// purged one count only if the log had that very entry: they are then the committed ones (log matching, Ongaro 2014, §3.5).
/// Otherwise a snapshot has replaced them.
fn locate(batches: &Batches, gap: &Gap) -> Option<Vec<Salvaged>> {
    let oldest = batches.keys().rev().find(|number| !batches.contains_key(&number.wrapping_sub(1)))?;
    let mut log: BTreeMap<LogIndex, RowPlace> = BTreeMap::new();
    let rows = batches.range(oldest..).flat_map(|(_, rows)| rows).filter(|(shard, _)| *shard == gap.shard);
    for (_, row) in rows {
        match row {
            Row::Entry(place) => {
                log.split_off(&place.log_id.index);
                log.insert(place.log_id.index, *place);
            }
            Row::Copy(place) => _ = log.insert(place.log_id.index, *place),
            Row::State(state) => {
                log.split_off(&state.end);
                let is_absent = |purged: &LogId| log.get(&purged.index).is_none_or(|place| place.log_id != *purged);
                if let Some(purged) = state.purged.filter(is_absent) {
                    log = log.split_off(&(purged.index + 1));
                }
            }
        }
    }
    let id_at = |index| log.get(&index).map(|place| place.log_id);
    let fits_store = gap.applied.is_none_or(|applied| id_at(applied.index).is_none_or(|found| found == applied));
    if !fits_store || gap.first() > gap.purged.index || id_at(gap.purged.index) != Some(gap.purged) {
        return None;
    }
    (gap.first()..=gap.purged.index).map(|index| log.get(&index).copied().map(Salvaged)).collect()
}

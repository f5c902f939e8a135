//! Reads what is left of a damaged journal: for each shard, the entries that provably continue its store. They matter if no other node
//! has them. Blocking, and writes nothing.
//!
//! An unreadable batch may have replaced entries. So an entry follows another one only if both have the same term, and so the same
//! leader, or if an unbroken series of batches shows them next to each other.

use std::collections::BTreeMap;

use berth_shared::ids::{LogId, LogIndex, ShardId, Term};

use super::end::{self, End};
use super::layout::{self, RowKind, SECTOR_BYTES};
use super::{Entry, Payload, is_file};
use crate::disk::Disk;

/// Bytes read at once, and lost together if that fails.
const READ_BYTES: usize = 64 << 10;

/// Evidence that a shard's log had this entry when a batch was written.
struct Sighting {
    shard: ShardId,
    log_id: LogId,
    /// `None` if the entry is applied or purged.
    entry: Option<Entry>,
}

/// The sightings in each readable batch, by its number.
type Batches = BTreeMap<u64, Vec<Sighting>>;
/// An entry, and the term of the one before it if that is known.
type Candidate = (Option<Term>, Entry);

/// `applied` has the last entry of each shard in the store.
pub fn remains(disk: &dyn Disk, applied: &BTreeMap<ShardId, LogId>) -> BTreeMap<ShardId, Vec<Entry>> {
    // Without the log's id, its batches cannot be told from those of another log.
    let Some(End { log, .. }) = End::read(disk) else { return BTreeMap::new() };
    let mut batches = Batches::new();
    for name in disk.names().unwrap_or_default().iter().filter(|name| is_file(name) && *name != end::FILE) {
        let bytes = readable_bytes(disk, name).unwrap_or_default();
        let starts = (0..bytes.len()).step_by(SECTOR_BYTES).map(|offset| &bytes[offset..]);
        let ours = starts.filter(|rest| layout::peek(rest).is_some_and(|(of, _)| of == log));
        // A witness needs no batch, and repeats the number of another one.
        for batch in ours.filter_map(|rest| layout::read_batch(rest).ok()).filter(|batch| batch.header.needed > 0) {
            batches.insert(batch.header.number, batch.rows().filter_map(|(_, row)| sighting(row, applied)).collect());
        }
    }
    continuations(batches, applied)
}

fn readable_bytes(disk: &dyn Disk, name: &str) -> Option<Vec<u8>> {
    let file = disk.open_plain(name).ok()??;
    let mut bytes = vec![0; file.length().ok()? as usize];
    for (number, piece) in bytes.chunks_mut(READ_BYTES).enumerate() {
        if file.read_at((number * READ_BYTES) as u64, piece).is_err() {
            piece.fill(0);
        }
    }
    Some(bytes)
}

fn sighting(row: &[u8], applied: &BTreeMap<ShardId, LogId>) -> Option<Sighting> {
    let header = layout::read_row_header(row).ok()?;
    let (shard, applied) = (header.shard, applied.get(&header.shard)?.index);
    let (log_id, entry) = match header.kind {
        RowKind::State => (layout::read_state(row).ok()?.purged?, None),
        _ if header.log_id.index <= applied => (header.log_id, None),
        _ => (header.log_id, layout::read_entry(row).ok().map(|(_, entry)| entry)),
    };
    (log_id.index >= applied).then_some(Sighting { shard, log_id, entry })
}

fn continuations(batches: Batches, applied: &BTreeMap<ShardId, LogId>) -> BTreeMap<ShardId, Vec<Entry>> {
    let mut found: BTreeMap<(ShardId, LogIndex), Vec<Candidate>> = BTreeMap::new();
    let (mut terms, mut expected) = (BTreeMap::new(), 0);
    for (number, sightings) in batches {
        if number != expected {
            terms.clear();
        }
        expected = number + 1;
        for Sighting { shard, log_id, entry } in sightings {
            terms.insert((shard, log_id.index), log_id.term);
            if let Some(entry) = entry {
                let before = terms.get(&(shard, log_id.index - 1)).copied();
                found.entry((shard, log_id.index)).or_default().push((before, entry));
            }
        }
    }
    let mut after = |shard, last: LogId| {
        let candidates = found.remove(&(shard, last.index + 1))?.into_iter();
        let following = candidates.filter(|(before, entry)| before.unwrap_or(entry.log_id.term) == last.term);
        following.map(|(_, entry)| entry).max_by_key(|entry| entry.log_id).filter(|entry| !changes_shards(entry))
    };
    let continuation = |(shard, applied): (&ShardId, &LogId)| {
        let first = after(*shard, *applied);
        (*shard, std::iter::successors(first, |entry| after(*shard, entry.log_id)).collect())
    };
    applied.iter().map(continuation).collect()
}

/// A split or a recovery relies on state of the journal that is lost.
fn changes_shards(entry: &Entry) -> bool {
    matches!(&entry.payload, Payload::Batch(batch) if batch.split().is_some() || batch.incarnation().is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes batches of one entry each, as number, term and index. The store ends with entry 5 of term 1. Returns the terms after that.
    fn continued(batches: &[(u64, Term, LogIndex)]) -> Vec<Term> {
        let shard = ShardId(0);
        let batch = |&(number, term, index)| {
            let log_id = LogId { term, index };
            let entry = (index > 5).then_some(Entry { log_id, payload: Payload::Blank });
            (number, vec![Sighting { shard, log_id, entry }])
        };
        let applied = BTreeMap::from([(shard, LogId { term: 1, index: 5 })]);
        let found = continuations(batches.iter().map(batch).collect(), &applied);
        found[&shard].iter().map(|entry| entry.log_id.term).collect()
    }

    #[test]
    fn entries_of_one_term_continue_until_one_is_missing() {
        assert_eq!(continued(&[(3, 1, 6), (7, 1, 7), (9, 1, 9)]), [1, 1]);
    }

    #[test]
    fn a_new_term_needs_unbroken_batches() {
        assert_eq!(continued(&[(1, 1, 5), (2, 2, 6), (3, 3, 7)]), [2, 3]);
        assert_eq!(continued(&[(1, 1, 6), (3, 2, 7)]), [1], "batch 2 may have replaced entry 6");
    }

    #[test]
    fn replaced_entries_are_left_out() {
        assert_eq!(continued(&[(1, 1, 6), (2, 1, 7), (3, 1, 8), (4, 2, 7)]), [1, 2]);
    }
}

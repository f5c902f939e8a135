//! Checks at every operation of a node's disk that the durable journal and the durable store together hold all that was
//! committed. It reads the synced bytes with parsers of its own, and asks the node nothing.
//!
//! Durable content changes only when a file is synced or replaced, so it is read then: the journal's new batches, or the heads of
//! the store's last checkpoint. Any other write is checked not to change a batch that the journal still needs. For every shard:
//!
//! 1. The journal has all entries between its first and its last one.
//! 2. The journal is purged no further than the store has applied.
//! 3. The journal has what the store has applied, unless that came with a snapshot or from the parent of a split.
//! 4. An entry that either file has once shown as committed stays in one of them, until the replica is deleted.
//!
//! The run also checks that what an owner has applied was durable on a majority, by [`Audit::has_held`], and that it stays
//! there through splits, by [`Audit::reach`].

pub(crate) mod journal;
pub(crate) mod store;

use std::collections::{BTreeMap, BTreeSet};

use berth_node::disk::{Operation, SimulatedDisk};
use berth_shared::ids::{LogId, LogIndex, ShardId};
use berth_shared::part::Part;

use crate::majority::Births;
use journal::{Journal, Log};
use store::Head;

/// The durable content of one node's disk, over all of its processes.
#[derive(Debug, Default)]
pub struct Audit {
    journal: Journal,
    heads: BTreeMap<ShardId, Head>,
    /// The newest entry that this disk has held as committed.
    committed: BTreeMap<ShardId, LogId>,
    /// The highest index that was ever durable here, also on a disk that was lost since.
    reached: BTreeMap<ShardId, LogIndex>,
}

impl Audit {
    /// Reads all of a disk that a process is about to start on.
    pub fn open(&mut self, disk: &SimulatedDisk) -> Result<(), String> {
        self.journal = Journal::read(disk)?;
        self.heads = store::heads(disk)?;
        self.check()
    }

    /// Forgets the obligations of a disk that was lost.
    pub fn lose_disk(&mut self) {
        *self = Self { reached: std::mem::take(&mut self.reached), ..Self::default() };
    }

    /// Checks an operation that is about to happen.
    pub fn before(&self, disk: &SimulatedDisk, file: &str, operation: Operation<'_>) -> Result<(), String> {
        match operation {
            Operation::Write { offset, bytes } => self.journal.check_write(disk, file, offset as usize, bytes),
            Operation::Resize { .. } | Operation::Sync | Operation::Replace => Ok(()),
        }
    }

    /// Reads and checks what an operation has made durable.
    pub fn after(&mut self, disk: &SimulatedDisk, file: &str, operation: Operation<'_>) -> Result<(), String> {
        match operation {
            Operation::Sync | Operation::Replace if file == store::FILE => self.heads = store::heads(disk)?,
            Operation::Sync if journal::is_segment(file) => self.journal.follow(disk, file)?,
            Operation::Replace if self.journal.depends_on(file) => self.journal = Journal::read(disk)?,
            _ => return Ok(()),
        }
        self.check()
    }

    /// The number of the journal's last synced batch.
    pub fn last_batch(&self) -> Option<u64> {
        self.journal.next.checked_sub(1)
    }

    /// True if the log of `shard` was ever durable here up to `index`.
    pub fn has_held(&self, shard: ShardId, index: LogIndex) -> bool {
        self.reached.get(&shard).is_some_and(|reached| *reached >= index)
    }

    /// The index up to which a start on this disk would have the keys of `part`. The replica of an ancestor counts only as long
    /// as its checkpoint has not passed the split, because then the node can still create the half.
    pub fn reach(&self, part: Part, births: &Births) -> LogIndex {
        let (shard, log) = (part.shard(), self.journal.logs.get(&part.shard()));
        // After a recovery from before a split, the parent creates a half again that was deleted here.
        let exists = log.is_none_or(|log| !log.is_deleted);
        let last = log.filter(|_| exists).and_then(|log| log.entries.last_key_value()).map_or(0, |(index, _)| *index);
        let head = self.heads.get(&shard).filter(|_| exists);
        let stored = head.and_then(|head| head.applied).map(|applied| applied.index);
        let parent = Part::first_of(part.founded(), shard).and_then(Part::parent);
        let (None, Some(parent)) = (stored, parent) else { return last.max(stored.unwrap_or(0)) };
        if self.heads.get(&parent.shard()).and_then(|head| head.count).is_some_and(|count| count > parent.count()) {
            return 0;
        }
        // The parent's later entries belong to the lower half.
        self.reach(parent, births).min(births.get(&shard).copied().unwrap_or(LogIndex::MAX))
    }

    fn check(&mut self) -> Result<(), String> {
        let shards = self.journal.logs.keys().chain(self.heads.keys()).chain(self.committed.keys());
        let empty = Log::default();
        for shard in shards.copied().collect::<BTreeSet<_>>() {
            let log = self.journal.logs.get(&shard).unwrap_or(&empty);
            if log.is_deleted {
                self.committed.remove(&shard);
                continue;
            }
            let head = self.heads.get(&shard).copied().unwrap_or_default();
            let before = self.committed.get(&shard).copied();
            check_shard(log, head, before).map_err(|what| format!("shard {shard}: {what}"))?;
            let committed = log.committed.filter(|committed| log.has(*committed));
            self.committed.extend(before.max(committed).max(head.applied).map(|newest| (shard, newest)));
            let last = log.entries.last_key_value().map(|(index, _)| *index);
            let reached = self.reached.entry(shard).or_default();
            *reached = last.max(head.applied.map(|applied| applied.index)).unwrap_or(0).max(*reached);
        }
        Ok(())
    }
}

/// `committed` is the newest entry that the disk has held as committed before.
fn check_shard(log: &Log, head: Head, committed: Option<LogId>) -> Result<(), String> {
    let Head { applied, installed, .. } = head;
    let Log { purged, indexes, .. } = log;
    let is_stored = |entry: LogId| applied.is_some_and(|applied| applied.index >= entry.index);
    if !log.is_whole() {
        return Err(format!("the journal lacks some of its entries {indexes:?}"));
    }
    if purged.is_some_and(|purged| !is_stored(purged)) {
        return Err(format!("the journal is purged up to {purged:?}, and the store ends at {applied:?}"));
    }
    if applied != installed && applied != *purged && applied.is_some_and(|applied| !log.has(applied)) {
        return Err(format!("the store has applied {applied:?}, which is not among the journal's entries {indexes:?}"));
    }
    if committed.is_some_and(|committed| !is_stored(committed) && !log.has(committed)) {
        return Err(format!("{committed:?} was committed; the store ends at {applied:?}, the journal has {indexes:?}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::journal::Entry;
    use super::*;

    #[expect(clippy::unnecessary_wraps, reason = "all fields that it is used for are optional")]
    fn id(index: LogIndex) -> Option<LogId> {
        Some(LogId { term: 1, index })
    }

    fn log(indexes: Range<LogIndex>) -> Log {
        let entries = indexes.clone().map(|index| (index, Entry { term: 1, batch: 1 })).collect();
        Log { purged: indexes.start.checked_sub(1).and_then(id), indexes, entries, ..Log::default() }
    }

    fn head(index: LogIndex) -> Head {
        Head { applied: id(index), ..Head::default() }
    }

    #[test]
    fn entries_that_are_in_neither_file_are_noticed() {
        assert_eq!(check_shard(&log(5..10), head(4), id(9)), Ok(()));
        assert!(check_shard(&log(5..10), head(3), None).unwrap_err().contains("purged"));
        assert!(check_shard(&log(5..10), Head::default(), None).unwrap_err().contains("purged"));
        assert!(check_shard(&log(5..9), head(4), id(9)).unwrap_err().contains("was committed"));
        let replaced = Some(LogId { term: 2, index: 9 });
        assert!(check_shard(&log(5..10), head(4), replaced).unwrap_err().contains("was committed"));
        let mut holed = log(5..10);
        holed.entries.remove(&7);
        assert!(check_shard(&holed, head(4), None).unwrap_err().contains("lacks"));
    }

    #[test]
    fn a_parent_counts_for_its_half_until_it_has_passed_the_split() {
        let (lower, upper) = (ShardId(0), Part::new(1, 2, ShardId(1)).unwrap());
        let mut audit = Audit::default();
        audit.journal.logs.insert(lower, log(0..10));
        audit.heads.insert(lower, head(3));
        assert_eq!(audit.reach(upper, &Births::new()), 9);
        assert_eq!(audit.reach(upper, &[(upper.shard(), 6)].into()), 6);
        audit.heads.insert(lower, Head { count: Some(2), ..head(8) });
        assert_eq!(audit.reach(upper, &Births::new()), 0);
        audit.heads.insert(upper.shard(), Head { count: Some(2), ..head(6) });
        assert_eq!(audit.reach(upper, &Births::new()), 6);

        audit.journal.logs.insert(upper.shard(), Log { is_deleted: true, ..Log::default() });
        assert_eq!(audit.reach(upper, &Births::new()), 0);
        audit.heads.insert(lower, head(3));
        assert_eq!(audit.reach(upper, &Births::new()), 9, "the split has yet to create it again");
    }

    #[test]
    fn only_a_snapshot_may_be_ahead_of_the_journal() {
        assert!(check_shard(&log(0..10), head(12), None).unwrap_err().contains("has applied"));
        assert_eq!(check_shard(&log(0..10), Head { installed: id(12), ..head(12) }, id(12)), Ok(()));
    }
}

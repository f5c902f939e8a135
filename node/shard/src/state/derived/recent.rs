//! The index keys and relatives that the latest writes have touched, for gateways with live queries. They are kept only in memory, and only for
//! kinds that somebody asks about. Pure.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use berth_node_entity::indexes::Row;
use berth_shared::ids::{LogIndex, Version};
use berth_shared::key::EntityKey;
use berth_shared::protocol::changes::{ANCESTORS, REFERRED};

use super::families::FamilyLogs;
use super::layout::IndexKeys;
use super::relations::{Relation, Role};
use crate::state::entities::Resident;

/// Limit on the changes that are kept, per kind and shard.
pub(super) const BYTES_MAX: usize = 256 * 1024;
/// Changes are dropped once the newest is this much later. Gateways ask at least once a second.
pub(super) const AGE_MICROS_MAX: u64 = 5_000_000;
/// Limit on the ancestors whose members a log remembers.
pub(super) const DIGESTS_MAX: usize = 1024;

/// The logs of one replica.
#[derive(Debug, Default)]
pub(crate) struct Recent {
    kinds: BTreeMap<String, Log>,
    pub(crate) families: FamilyLogs,
    /// The [carried values](carried) of the entities that the present batch changes, from before it. Only for those with readers.
    pub(super) carried_before: BTreeMap<EntityKey, Vec<u64>>,
}

/// One change of one entity.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) index: LogIndex,
    pub(crate) time_micros: u64,
    /// The keys of the entity's rows before and after it.
    pub(crate) old: Option<IndexKeys>,
    pub(crate) new: Option<IndexKeys>,
    /// The hashes of the indexes in which the values of `with` are known to be the same as before.
    pub(crate) same_carried: Vec<u64>,
    /// Set in their place for another kind's entity, with [`ANCESTORS`] or [`REFERRED`].
    pub(crate) relative: Option<(&'static str, EntityKey)>,
}

#[derive(Debug, Default)]
struct Log {
    /// Invariant: `changes` has every change after this entry, in order.
    complete_after: LogIndex,
    /// The applied entry at the last read.
    read_at: LogIndex,
    changes: VecDeque<Change>,
    bytes: usize,
    /// The members of ancestors at their last change. Most changes leave them as they are.
    digests: BTreeMap<EntityKey, u64>,
}

/// For each of a kind's `count` indexes, a hash of the values of `with` in these rows.
pub(super) fn carried(rows: &[(usize, Row)], count: usize) -> Vec<u64> {
    let mut hashers = vec![DefaultHasher::new(); count];
    for (place, row) in rows {
        row.value[size_of::<Version>()..].hash(&mut hashers[*place]);
    }
    hashers.iter().map(Hasher::finish).collect()
}

impl Recent {
    /// True if a gateway asks about the entity's kind or its family.
    pub(super) fn has_readers(&mut self, key: &EntityKey) -> bool {
        self.kinds.contains_key(key.kind()) || self.families.get_mut(key).is_some()
    }

    /// Adds a change, if its kind has readers. A log ends when it must drop a change that nobody has read.
    pub(crate) fn note(&mut self, kind: &str, change: impl FnOnce() -> Change) {
        let Some(log) = self.kinds.get_mut(kind) else { return };
        let change = change();
        let oldest_micros = change.time_micros.saturating_sub(AGE_MICROS_MAX);
        log.bytes += change.bytes();
        log.changes.push_back(change);
        while let Some(first) = log.changes.pop_front_if(|it| log.bytes > BYTES_MAX || it.time_micros < oldest_micros) {
            (log.complete_after, log.bytes) = (first.index, log.bytes - first.bytes());
        }
        if log.complete_after > log.read_at {
            self.kinds.remove(kind);
        }
    }

    /// Adds the change of an entity that has become `resident`, if it may affect queries of the relation's kind.
    pub(super) fn note_relative(
        &mut self,
        relation: &Relation,
        key: &EntityKey,
        resident: &Resident,
        index: LogIndex,
        time_micros: u64,
    ) {
        let Some(log) = self.kinds.get_mut(&relation.kind) else { return };
        let mark = match &relation.role {
            Role::Referred => REFERRED,
            Role::Ancestor(members) => {
                let Some(digest) = members.digest(resident) else { return };
                if log.digests.len() == DIGESTS_MAX {
                    log.digests.clear();
                }
                if log.digests.insert(key.clone(), digest) == Some(digest) {
                    return;
                }
                ANCESTORS
            }
        };
        self.note(&relation.kind, || Change {
            index,
            time_micros,
            relative: Some((mark, key.clone())),
            ..Change::default()
        });
    }

    /// Ends the logs that may lack a change, because rows of this kind have changed without an entry. Their readers find a gap.
    pub(crate) fn forget(&mut self, kind: &str) {
        self.kinds.remove(kind);
        self.families.forget_all();
    }

    /// Returns the changes after the entry `after`, or `None` if some may be missing. Later ones are kept from now on.
    pub(crate) fn read(&mut self, kind: &str, after: Option<LogIndex>, applied: LogIndex) -> Option<Vec<Change>> {
        let Some(log) = self.kinds.get_mut(kind) else {
            self.kinds.insert(kind.to_owned(), Log { complete_after: applied, read_at: applied, ..Log::default() });
            return None;
        };
        log.read_at = applied;
        let after = after.filter(|after| (log.complete_after..=applied).contains(after))?;
        let first = log.changes.partition_point(|change| change.index <= after);
        Some(log.changes.range(first..).cloned().collect())
    }
}

impl Change {
    pub(super) fn bytes(&self) -> usize {
        let relative = self.relative.as_ref().map_or(0, |(_, key)| key.as_str().len());
        size_of::<Self>()
            + size_of_val(&*self.same_carried)
            + relative
            + self.old.iter().chain(&self.new).map(IndexKeys::bytes).sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(recent: &mut Recent, index: LogIndex, seconds: u64) {
        recent.note("cart", || Change { index, time_micros: seconds * 1_000_000, ..Change::default() });
    }

    fn read(recent: &mut Recent, after: LogIndex, applied: LogIndex) -> Option<Vec<LogIndex>> {
        Some(recent.read("cart", Some(after), applied)?.iter().map(|change| change.index).collect())
    }

    #[test]
    fn a_reader_gets_every_change_or_a_gap() {
        let recent = &mut Recent::default();
        note(recent, 1, 0);
        assert_eq!(read(recent, 0, 1), None, "nothing is kept before the first read");
        note(recent, 2, 0);
        note(recent, 4, 1);
        assert_eq!(
            [0, 1, 2, 4, 5].map(|after| read(recent, after, 4)),
            [None, Some(vec![2, 4]), Some(vec![4]), Some(vec![]), None]
        );
        note(recent, 5, 6);
        assert_eq!([1, 2].map(|after| read(recent, after, 5)), [None, Some(vec![4, 5])]);
    }

    #[test]
    fn a_log_without_readers_ends() {
        for seconds_apart in [0, 1] {
            let recent = &mut Recent::default();
            read(recent, 0, 0);
            (1..10_000).for_each(|index| note(recent, index, index * seconds_apart));
            assert!(recent.kinds.is_empty());
        }
    }
}

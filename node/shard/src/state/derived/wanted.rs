//! The families whose commands or queries wait for their index rows. The owner builds those ahead of the backfill and of the migration passes,
//! so that a family waits only for its own entities. All of this is kept only in memory. Pure.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use berth_shared::key::EntityKey;
use berth_shared::seam::BootInstant;

use super::layout::{self, Status};
use super::maintained::{Generation, Maintained};
use crate::Shard;

/// Limit on the families of a shard that wait, and on the failed ones that it remembers. Others ask again with their next command.
const WANTED_MAX: usize = 1024;
/// Limit on the families that an incomplete index remembers as built. One that is forgotten is built again.
const BUILT_MAX: usize = 65_536;
/// Time after which a family with a failed entity is tried again.
const FAILURE_TIME: Duration = Duration::from_secs(10);

/// The entities of one kind in one family.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FamilyRows {
    pub(crate) root: EntityKey,
    pub(crate) kind: &'static str,
}

#[derive(Debug, Default)]
pub(crate) struct Wanted {
    /// In the order of their turns.
    waiting: VecDeque<FamilyRows>,
    /// Each with the time of its next attempt.
    failed: BTreeMap<FamilyRows, BootInstant>,
    /// At most [`BUILT_MAX`]. One that is forgotten gets another turn.
    prepared: BTreeMap<FamilyRows, Prepared>,
    /// The number of the latest [`Prepared`]. It never falls.
    preparations: u64,
}

/// Says that a family has its rows in all indexes of a kind, and that the migration of each entity has been tried.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Prepared {
    /// It holds only while the shard has this generation.
    pub(crate) generation: Generation,
    /// It holds in the views that were taken once [`Wanted::preparations`] had reached this number.
    pub(crate) number: u64,
}

impl FamilyRows {
    /// The beginning of the entities' ids.
    pub(crate) fn prefix(&self) -> String {
        format!("{}/", self.root.id())
    }
}

impl Shard {
    /// Has a job migrate and index these entities before any others.
    pub(crate) fn want_family(&self, family: FamilyRows) {
        if self.state.wanted_families.lock().add(family) {
            self.state.agenda_changed.notify_waiters();
        }
    }
}

impl Wanted {
    /// Forgets all families.
    pub(crate) fn clear(&mut self) {
        *self = Self { preparations: self.preparations, ..Self::default() };
    }

    pub(crate) fn preparations(&self) -> u64 {
        self.preparations
    }

    pub(crate) fn prepared(&self, family: &FamilyRows, generation: Generation) -> Option<Prepared> {
        self.prepared.get(family).copied().filter(|prepared| prepared.generation == generation)
    }

    pub(crate) fn note_prepared(&mut self, family: &FamilyRows, generation: Generation) {
        if self.prepared(family, generation).is_some() {
            return;
        }
        if self.prepared.len() == BUILT_MAX {
            self.prepared.clear();
        }

        self.preparations += 1;
        self.prepared.insert(family.clone(), Prepared { generation, number: self.preparations });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns false if the family waits already, or finds no room.
    fn add(&mut self, family: FamilyRows) -> bool {
        let is_added = self.waiting.len() < WANTED_MAX && !self.waiting.contains(&family);
        self.waiting.extend(is_added.then_some(family));
        is_added
    }

    /// The families whose turn it is. They stay here until it ends.
    pub(crate) fn next(&self, count: usize) -> Vec<FamilyRows> {
        self.waiting.iter().take(count).cloned().collect()
    }

    /// Ends a family's turn. Unless it is done, it gets another one after all others.
    pub(crate) fn end_turn(&mut self, family: &FamilyRows, is_done: bool) {
        self.waiting.retain(|waiting| waiting != family);
        self.waiting.extend((!is_done).then(|| family.clone()));
    }

    /// Notes that one of the family's entities cannot get its rows.
    pub(crate) fn note_failure(&mut self, family: FamilyRows, now: BootInstant) {
        self.failed.retain(|_, until| now < *until);
        if self.failed.len() < WANTED_MAX {
            self.failed.insert(family, now + FAILURE_TIME);
        }
    }

    pub(crate) fn has_failed(&self, family: &FamilyRows, now: BootInstant) -> bool {
        self.failed.get(family).is_some_and(|until| now < *until)
    }
}

impl Maintained {
    /// True if each entity of this kind in the family has its rows in the index, or is marked there as unreadable.
    pub(crate) fn has_rows_of(&self, kind: &str, hash: u64, root: &EntityKey) -> bool {
        self.index_status(kind, hash).is_some_and(|status| status.is_complete || status.families.contains(root))
    }

    /// `None` unless the index is maintained.
    pub(crate) fn index_status(&self, kind: &str, hash: u64) -> Option<&Status> {
        let indexes = self.kinds.get(kind)?.indexes.as_ref()?;
        indexes.each.iter().find(|(known, _)| *known == hash)?.1.as_ref()
    }

    /// Begins to maintain declared indexes before the sweep has ended. There must be no rows of them.
    pub(crate) fn begin_indexes(&mut self, kind: &str, hashes: &[u64]) {
        let Some((_, declared)) = self.definitions.indexes().find(|(known, _)| *known == kind) else { return };
        let indexes = self.kinds.entry(kind.to_owned()).or_default().indexes_or_new(declared);
        for (hash, slot) in indexes.each.iter_mut().filter(|(hash, slot)| slot.is_none() && hashes.contains(hash)) {
            self.unwritten.push(slot.insert(Status::default()).row(&layout::index_prefix(*hash)));
        }
    }

    /// Notes that all entities of the family have been visited since these indexes began.
    pub(crate) fn note_built(&mut self, family: &FamilyRows, hashes: &[u64]) {
        let Some(indexes) = self.kinds.get_mut(family.kind).and_then(|status| status.indexes.as_mut()) else { return };
        let statuses = indexes.each.iter_mut().filter(|(hash, _)| hashes.contains(hash));
        for status in statuses.filter_map(|(_, status)| status.as_mut()).filter(|status| !status.is_complete) {
            if status.families.len() == BUILT_MAX {
                status.families.clear();
            }
            status.families.insert(family.root.clone());
        }
    }
}

//! The owner's count of one roll-up: the sums that are not saved yet, and the entities whose events are not counted yet. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};
use std::sync::Arc;

use bytes::Bytes;

use berth_node_entity::erased::{Kind, State};
use berth_node_entity::rollups::Declared;
use berth_node_storage::record::is_tombstone;
use berth_node_storage::store::StoredEvent;
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::planted::{self, Bug};
use berth_shared::rollup::{Slot, Sums};

use super::marks::StateVersions;
use super::unsaved::{Cell, Unsaved};

/// Unsaved sums of this size are saved at once. At twice as much, further events wait in their histories.
const SAVE_BYTES: usize = 8 << 20;
/// Limit on the entities that are known to be behind. Beyond it, the search begins again.
const BEHIND_MAX: usize = 32 * 1024;
/// The search pauses while this many are behind.
const BEHIND_SEARCH_MAX: usize = 2048;

#[derive(Debug)]
pub(crate) struct Counter {
    pub(crate) kind: &'static str,
    /// It has the `keep` of the mark, which may be longer than the kind's.
    pub(crate) declared: Arc<Declared>,
    /// The slots whose totals and groups are missing in the store. Bounded by the kept periods.
    pub(crate) ungrouped: BTreeSet<Slot>,
    /// As in the mark, for the events that this owner could not count.
    pub(crate) complete_from_micros: u64,
    /// As in the mark, for the events that this owner has counted.
    pub(crate) state_versions: StateVersions,
    /// True while sums have left `unsaved`, and are not known to be in the store.
    pub(crate) is_saving: bool,
    /// True if some entity has run out of room since the job has looked.
    pub(crate) wants_save: bool,
    /// Invariant: each entry continues exactly where its entity's stored cursor ends.
    unsaved: BTreeMap<EntityKey, Unsaved>,
    /// The sum of [`Unsaved::bytes`].
    bytes: usize,
    /// The same sums by group. A read builds it, and any removal discards it.
    groups: Option<BTreeMap<(Slot, Bytes), Sums>>,
    /// Invariant: an entity that the search has passed, and that is not here, has all its events counted.
    behind: BTreeMap<EntityKey, Behind>,
    /// `None` once the search has passed all entities.
    search: Option<Place>,
}

/// The place of the search for entities that an earlier owner has left behind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Place {
    /// The ids up to this one are passed.
    pub(crate) after: String,
    restarts: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Behind {
    /// No uncounted event is older.
    since_micros: u64,
    /// The time of the last event that was applied while the entity was behind.
    last_micros: u64,
    is_unreadable: bool,
}

/// The events that a read of a history has left uncounted. Times are the shard's, in microseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Rest {
    /// There are some, and none is older.
    From(u64),
    NoneUntil(u64),
}

/// Reasons why the sums may lack events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    Counting,
    /// This program cannot read the history of some entity.
    Unreadable,
}

impl Counter {
    pub(crate) fn new(kind: &'static str, declared: Arc<Declared>, ungrouped: BTreeSet<Slot>) -> Self {
        Self {
            kind,
            declared,
            ungrouped,
            complete_from_micros: 0,
            state_versions: StateVersions::default(),
            is_saving: false,
            wants_save: false,
            unsaved: BTreeMap::new(),
            bytes: 0,
            groups: None,
            behind: BTreeMap::new(),
            search: Some(Place::default()),
        }
    }

    /// Counts the events of a record that is being applied, and that leads to `state`. Returns true if the job has work now.
    pub(super) fn note(
        &mut self,
        kind: &dyn Kind,
        key: &EntityKey,
        events: &[StoredEvent],
        state: Option<&State>,
    ) -> bool {
        let (Some(first), Some(last)) = (events.first(), events.last()) else { return false };
        if last.is_erasure() {
            self.behind.remove(key);
            self.take(key);
            self.add(key, &Unsaved::after(last.version));
            return true;
        }

        let is_in_step = match self.unsaved.get(key) {
            Some(unsaved) => unsaved.version + 1 == first.version,
            None => self.has_searched(key),
        };
        // After a deletion, only the history has the state that decides on the group.
        let state = state.filter(|_| !is_tombstone(&last.event_type));
        let may_count = is_in_step && !self.is_full() && !self.behind.contains_key(key);
        match may_count.then(|| self.count(kind, key, events, state)).flatten() {
            Some(counted) => self.add(key, &counted),
            None => self.fall_behind(key, last.time_micros),
        }
        self.wants_save || !self.behind.is_empty()
    }

    /// Discards the unsaved sums of the descendants, which get their own erasures only later.
    pub(super) fn note_erased_ancestor(&mut self, ancestor: &EntityKey) {
        let prefix = format!("{}/{}/", self.kind, ancestor.id());
        let later = self.unsaved.range_mut::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded));
        for (key, unsaved) in later.take_while(|(key, _)| key.as_str().starts_with(prefix.as_str())) {
            if key.is_relative_of(ancestor) {
                self.bytes -= unsaved.bytes();
                unsaved.cells = Vec::new();
                self.bytes += unsaved.bytes();
                self.groups = None;
            }
        }
    }

    /// Says why a read at this time of the shard would miss events, of one entity or of any.
    pub(crate) fn obstacle(&self, entity: Option<&EntityKey>, time_micros: u64) -> Option<Obstacle> {
        let of = |behind: &Behind| {
            let obstacle = if behind.is_unreadable { Obstacle::Unreadable } else { Obstacle::Counting };
            (behind.since_micros <= time_micros).then_some(obstacle)
        };
        match entity {
            _ if self.is_saving => Some(Obstacle::Counting),
            Some(key) if self.has_searched(key) => self.behind.get(key).and_then(of),
            None if self.search.is_none() => self.behind.values().find_map(of),
            _ => Some(Obstacle::Counting),
        }
    }

    /// The time at which the oldest event in the unsaved sums was written.
    pub(super) fn unsaved_since_micros(&self) -> Option<u64> {
        self.unsaved.values().filter_map(|unsaved| unsaved.since_micros).min()
    }

    pub(super) fn entities_behind(&self) -> usize {
        self.behind.len()
    }

    pub(crate) fn has_rows_to_write(&self) -> bool {
        !self.unsaved.is_empty() || !self.ungrouped.is_empty()
    }

    pub(crate) fn unsaved(&self, key: &EntityKey) -> Option<&Unsaved> {
        self.unsaved.get(key)
    }

    /// The unsaved sums of all groups in these slots, which are of one length of period.
    pub(crate) fn groups_in(&mut self, slots: Range<Slot>) -> impl Iterator<Item = (&(Slot, Bytes), &Sums)> {
        let unsaved = &self.unsaved;
        let groups = self.groups.get_or_insert_with(|| {
            let mut groups = BTreeMap::new();
            unsaved.values().for_each(|unsaved| add_cells(&mut groups, &unsaved.cells));
            groups
        });
        groups.range((slots.start, Bytes::new())..(slots.end, Bytes::new()))
    }

    /// The place at which the search should go on now.
    pub(crate) fn search(&self) -> Option<Place> {
        self.search.clone().filter(|_| self.behind.len() < BEHIND_SEARCH_MAX)
    }

    /// Takes the page that follows `place`. Each entity has its version, and that of its stored cursor.
    pub(crate) fn note_searched(
        &mut self,
        place: &Place,
        page: Vec<(EntityKey, Version, Version)>,
        next: Option<String>,
    ) {
        if self.search.as_ref() != Some(place) {
            return;
        }
        self.search = next.map(|after| Place { after, restarts: place.restarts });

        for (key, version, saved) in page {
            if self.unsaved.get(&key).map_or(saved, |unsaved| unsaved.version) < version {
                if planted::is(Bug::NewOwnerCountsAgain) && !self.unsaved.contains_key(&key) {
                    self.add(&key, &Unsaved::after(0));
                }
                self.behind.entry(key).or_default().since_micros = 0;
            }
        }
    }

    /// Some entities after `after` that are behind, and for whose events there is room.
    pub(crate) fn behind_after(&self, after: Option<&EntityKey>, limit: usize) -> Vec<EntityKey> {
        let later =
            self.behind.range::<EntityKey, _>((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let has_room = |key: &EntityKey| self.unsaved.get(key).is_none_or(|unsaved| !unsaved.is_full_with(0));
        let ready = later.filter(|(key, behind)| !behind.is_unreadable && has_room(key));
        ready.map(|(key, _)| key.clone()).take(if self.is_full() { 0 } else { limit }).collect()
    }

    /// Takes events that were read from a history while the entity's unsaved sums ended at the version `base`. Without
    /// `counted`, the history cannot be read.
    pub(crate) fn note_read(&mut self, key: &EntityKey, base: Option<Version>, counted: Option<&Unsaved>, rest: Rest) {
        // Otherwise the entity was erased meanwhile.
        let is_current = self.unsaved.get(key).map(|unsaved| unsaved.version) == base;
        let Some(behind) = self.behind.get_mut(key).filter(|_| is_current) else { return };
        let Some(counted) = counted else {
            behind.is_unreadable = true;
            return;
        };

        match rest {
            Rest::NoneUntil(time_micros) if behind.last_micros <= time_micros => _ = self.behind.remove(key),
            Rest::NoneUntil(time_micros) => behind.since_micros = time_micros + 1,
            Rest::From(time_micros) => behind.since_micros = time_micros,
        }
        self.complete_from_micros = self.complete_from_micros.max(counted.lost_micros);
        self.add(key, counted);
    }

    pub(crate) fn retry_unreadable(&mut self) {
        self.behind.values_mut().for_each(|behind| behind.is_unreadable = false);
    }

    /// Takes out about `bytes_max` of the unsaved sums, from the entities after `after`. Those that `must_wait` stay.
    pub(crate) fn take_after(
        &mut self,
        after: Option<&EntityKey>,
        bytes_max: usize,
        must_wait: impl Fn(&EntityKey) -> bool,
    ) -> Vec<(EntityKey, Unsaved)> {
        let later =
            self.unsaved.range::<EntityKey, _>((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let mut keys = Vec::new();
        let mut bytes = 0;
        for (key, unsaved) in later.filter(|(key, _)| !must_wait(key)) {
            keys.push(key.clone());
            bytes += unsaved.bytes() + key.as_str().len() * (unsaved.cells.len() + 1);
            if bytes >= bytes_max {
                break;
            }
        }
        keys.into_iter().filter_map(|key| self.take(&key).map(|unsaved| (key, unsaved))).collect()
    }

    fn count(
        &self,
        kind: &dyn Kind,
        key: &EntityKey,
        events: &[StoredEvent],
        state: Option<&State>,
    ) -> Option<Unsaved> {
        let group = match events.iter().find(|event| self.declared.counts(&event.event_type)) {
            Some(event) => Declared::stored_group(self.declared.group(kind, key.id(), state)?, &event.data),
            None => Bytes::new(),
        };
        let cells = self.unsaved.get(key).map_or(0, |unsaved| unsaved.cells.len());

        let mut counted = Unsaved::default();
        for event in events {
            if counted.is_full_with(cells) {
                return None;
            }
            counted.count(&self.declared, event, &group);
        }
        Some(counted)
    }

    fn add(&mut self, key: &EntityKey, counted: &Unsaved) {
        self.bytes -= self.unsaved.get(key).map_or(0, Unsaved::bytes);
        let unsaved = self.unsaved.entry(key.clone()).or_default();
        unsaved.append(counted);
        self.bytes += unsaved.bytes();
        // Half of its room is used.
        self.wants_save |= unsaved.is_full_with(unsaved.cells.len()) || self.bytes >= SAVE_BYTES;

        for cell in &counted.cells {
            if let (_, Some(version)) = self.declared.split(&cell.group) {
                self.state_versions.note(version, cell.own.written_micros);
            }
        }
        if let Some(groups) = &mut self.groups {
            add_cells(groups, &counted.cells);
        }
    }

    fn take(&mut self, key: &EntityKey) -> Option<Unsaved> {
        let unsaved = self.unsaved.remove(key)?;
        self.bytes -= unsaved.bytes();
        self.groups = None;
        Some(unsaved)
    }

    fn fall_behind(&mut self, key: &EntityKey, time_micros: u64) {
        if let Some(behind) = self.behind.get_mut(key) {
            behind.last_micros = time_micros;
        } else if self.behind.len() < BEHIND_MAX {
            self.behind.insert(
                key.clone(),
                Behind { since_micros: time_micros, last_micros: time_micros, is_unreadable: false },
            );
        } else {
            let restarts = self.search.as_ref().map_or(0, |place| place.restarts + 1);
            self.search = Some(Place { after: String::new(), restarts });
        }
    }

    fn has_searched(&self, key: &EntityKey) -> bool {
        self.search.as_ref().is_none_or(|place| key.id() <= place.after.as_str())
    }

    fn is_full(&self) -> bool {
        self.bytes >= 2 * SAVE_BYTES
    }
}

fn add_cells(groups: &mut BTreeMap<(Slot, Bytes), Sums>, cells: &[Cell]) {
    for Cell { slot, group, own } in cells {
        groups.entry((*slot, group.clone())).or_default().merge(&own.sums);
    }
}

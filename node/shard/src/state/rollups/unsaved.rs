//! The sums of one entity's events that are counted, and not saved yet. Pure.

use bytes::Bytes;

use berth_node_entity::rollups::Declared;
use berth_node_storage::record::is_tombstone;
use berth_node_storage::store::StoredEvent;
use berth_shared::ids::Version;
use berth_shared::rollup::{Measure, Slot};

use super::rows::{EntitySums, Turn};
use crate::state::summary;

/// Limit on the cells of one entity, all of which one record must save.
const CELLS_MAX: usize = 384;
/// The estimated memory of an entity without cells, with its key.
const ENTITY_BYTES: usize = 192;

#[derive(Clone, Debug, Default)]
pub(crate) struct Unsaved {
    /// The last event that is counted.
    pub(crate) version: Version,
    /// The time at which the first event with sums was written.
    pub(crate) since_micros: Option<u64>,
    pub(crate) cells: Vec<Cell>,
    pub(crate) turns: Vec<Turn>,
    /// The time of the last event that was removed before it could be counted; 0 if there is none.
    pub(crate) lost_micros: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Cell {
    pub(crate) slot: Slot,
    pub(crate) group: Bytes,
    pub(crate) own: EntitySums,
}

impl Unsaved {
    /// Nothing, after the event with this version.
    pub(crate) fn after(version: Version) -> Self {
        Self { version, ..Self::default() }
    }

    /// Counts the next event.
    pub(crate) fn count(&mut self, declared: &Declared, event: &StoredEvent, group: &Bytes) {
        self.version = event.version;
        if !declared.counts(&event.event_type) {
            return self.note_turn(event);
        }

        self.since_micros = self.since_micros.or(Some(event.time_micros));
        let (slots, sums) = declared.count(&event.data, event.version, event.time_micros);
        let own = EntitySums {
            first_version: event.version,
            last_version: event.version,
            written_micros: event.time_micros,
            sums,
        };
        for slot in slots {
            self.add(slot, group, &own);
        }
    }

    /// Adds the events that follow.
    pub(crate) fn append(&mut self, later: &Self) {
        self.version = later.version;
        self.since_micros = self.since_micros.or(later.since_micros);
        self.turns.extend(&later.turns);
        for Cell { slot, group, own } in &later.cells {
            self.add(*slot, group, own);
        }
    }

    /// True if the cells, together with so many others, leave no room for a further event.
    pub(crate) fn is_full_with(&self, others: usize) -> bool {
        self.cells.len() + others >= CELLS_MAX
    }

    /// The estimated memory. The rows that save the sums take less, except for long ids.
    pub(crate) fn bytes(&self) -> usize {
        let of_cell = |cell: &Cell| {
            size_of::<Cell>() + cell.group.len() + cell.own.sums.numbers.len() * size_of::<Option<Measure>>()
        };
        ENTITY_BYTES + size_of_val(&self.turns[..]) + self.cells.iter().map(of_cell).sum::<usize>()
    }

    fn add(&mut self, slot: Slot, group: &Bytes, own: &EntitySums) {
        match self.cells.iter_mut().rev().find(|cell| cell.slot == slot && cell.group == *group) {
            Some(cell) => cell.own.merge(own),
            None => self.cells.push(Cell { slot, group: group.clone(), own: own.clone() }),
        }
    }

    fn note_turn(&mut self, event: &StoredEvent) {
        if is_tombstone(&event.event_type) {
            self.turns.push(Turn::Ended(event.version));
        } else if event.is_undeletion() {
            self.turns.push(Turn::Undeleted);
        } else if event.is_beginning() {
            self.turns.extend(summary::created_at(event).map(Turn::Ended));
        }

        if event.is_beginning() && !event.is_creation() && !event.is_erasure() {
            self.lost_micros = event.time_micros;
        }
    }
}

//! Upper bounds on the times at which a shard's entities were last removed. They spare nearly every message a search of its receiver's
//! history. Pure; owned by the executor's task.

use berth_shared::ids::Term;
use berth_shared::key::EntityKey;

/// Entities share this many bounds, by their hashes.
const SLOTS: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct RemovalTimes {
    term: Option<Term>,
    /// The bound for all entities.
    latest_micros: u64,
    /// Empty until the term's first removal.
    slots: Vec<u64>,
}

impl RemovalTimes {
    /// Begins again in a new term, because another owner may have removed any entity until the shard's applied time.
    pub(super) fn follow(&mut self, term: Term, applied_micros: impl FnOnce() -> u64) {
        if self.term != Some(term) {
            *self = Self { term: Some(term), latest_micros: applied_micros(), slots: Vec::new() };
        }
    }

    pub(super) fn note(&mut self, key: &EntityKey, time_micros: u64) {
        self.slots.resize(SLOTS, self.latest_micros);
        self.latest_micros = self.latest_micros.max(time_micros);
        self.slots[slot_of(key)] = self.latest_micros;
    }

    pub(super) fn has_any_after(&self, micros: u64) -> bool {
        self.latest_micros > micros
    }

    pub(super) fn may_have_after(&self, key: &EntityKey, micros: u64) -> bool {
        *self.slots.get(slot_of(key)).unwrap_or(&self.latest_micros) > micros
    }
}

fn slot_of(key: &EntityKey) -> usize {
    (key.own_hash() % SLOTS as u64) as usize
}

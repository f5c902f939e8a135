//! What must be in memory before a batch is applied. Verdicts and content hashes depend on no state, so the head of an entity is
//! enough, unless rows are derived from its state or a reader waits for it. Pure.

use std::sync::Arc;

use bytes::Bytes;

use berth_node_entity::script::is_splice;
use berth_node_storage::record::{Batch, Record};
use berth_node_storage::store::EntityHead;
use berth_shared::key::EntityKey;

use super::{Machine, SNAPSHOT_EVENTS};
use crate::state::agenda::forgotten_by;
use crate::state::entities::{Head, Resident, Unsnapshotted};

/// An entity that is not resident is loaded for a snapshot after the usual number of events, or after this many bytes of them. That
/// is more than for a resident, because the load costs more than the snapshot.
const LOAD_BYTES_MIN: u64 = 64 * 1024;

/// The entities and rows that are missing, each list sorted.
#[derive(Debug, Default)]
pub struct Missing {
    pub states: Vec<EntityKey>,
    pub heads: Vec<EntityKey>,
    /// The keys of index rows that live totals have counted, and that the batch may replace.
    pub rows: Vec<Bytes>,
}

impl Missing {
    pub fn is_empty(&self) -> bool {
        self.states.is_empty() && self.heads.is_empty() && self.rows.is_empty()
    }
}

impl Machine {
    /// What is missing before `batch` can be applied.
    pub fn missing(&self, batch: &Batch) -> Missing {
        let mut missing = Missing::default();
        for record in batch.records().iter().filter(|record| self.has_entity(record)) {
            if let Some(resident) = self.entities.peek(&record.key) {
                let index_keys = resident.index_keys.as_ref().filter(|_| !record.events.is_empty());
                missing.rows.extend(self.derived.differences.unread(index_keys));
                continue;
            }
            if self.is_foreign(record) {
                continue;
            }
            if !record.events.is_empty() && self.needs_state(&record.key) {
                missing.states.push(record.key.clone());
            } else if self.entities.head(&record.key).is_none() {
                missing.heads.push(record.key.clone());
            }
        }
        let forgotten = forgotten_by(batch).map(|(key, _)| key);
        missing.heads.extend(forgotten.filter(|key| !self.has_lost(key) && self.entities.head(key).is_none()));
        for keys in [&mut missing.states, &mut missing.heads] {
            keys.sort_unstable();
            keys.dedup();
        }
        missing.rows.sort_unstable();
        missing.rows.dedup();
        missing
    }

    /// Takes the entities that have only a head, and are due for a snapshot.
    pub(crate) fn take_unsnapshotted(&mut self) -> Vec<EntityKey> {
        let mut keys = std::mem::take(&mut self.unsnapshotted);
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// Drops a state that was loaded only for its snapshot. One that has got none stays, or each event would load it again.
    pub(crate) fn shed_state(&mut self, key: &EntityKey, tick: u64) {
        let is_done = |resident: &Resident| resident.state.is_some() && resident.unsnapshotted.events < SNAPSHOT_EVENTS;
        if self.entities.peek(key).is_some_and(is_done) && !self.needs_state(key) {
            self.entities.shed_state(key, tick);
        }
    }

    /// Drops the large states of scripts that a follower would otherwise rewrite for each event, although nobody reads them.
    pub(crate) fn shed_unread(&mut self, batch: &Arc<Batch>, tick: u64) {
        if self.expected.front().is_some_and(|(expected, _)| Arc::ptr_eq(expected, batch)) {
            return;
        }
        for record in batch.records() {
            if record.events.first().is_some_and(|event| is_splice(&event.data)) && self.entities.is_unread(&record.key)
            {
                self.shed_state(&record.key, tick);
            }
        }
    }

    /// Without its state, each change of a busy entity would overtake a reader's load, and that would never end.
    fn needs_state(&self, key: &EntityKey) -> bool {
        let definitions = &self.derived.definitions;
        definitions.has_indexes(key.kind())
            || !definitions.relations.of(key.kind()).is_empty()
            || self.entities.is_loading(key)
    }
}

impl Head {
    /// `stored` is `None` for an entity without events.
    pub(crate) fn of(stored: Option<EntityHead>) -> Self {
        let EntityHead { version, deleted, snapshot_version, .. } = stored.unwrap_or_default();
        let events = version.saturating_sub(snapshot_version).min(SNAPSHOT_EVENTS.into()) as u32;
        Self { version, deleted, unsnapshotted: Unsnapshotted { events, ..Unsnapshotted::default() } }
    }

    /// Counts a record with events. Returns true if a snapshot is due.
    pub(super) fn advance(&mut self, record: &Record) -> bool {
        (self.version, self.deleted) = (record.version(), record.deletes());
        let (debt, events) = (&mut self.unsnapshotted, record.events.len() as u32);
        let bytes: u64 = record.events.iter().map(|event| event.data.len() as u64).sum();
        debt.events = debt.events.saturating_add(events);
        debt.bytes += bytes;
        // Events from before the head was read count like these.
        let likely_bytes = debt.bytes.max(bytes * u64::from(debt.events) / u64::from(events.max(1)));
        debt.events >= SNAPSHOT_EVENTS || likely_bytes >= LOAD_BYTES_MIN.max(2 * u64::from(debt.state_bytes))
    }
}

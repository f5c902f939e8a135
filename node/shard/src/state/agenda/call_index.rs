//! The in-memory index of a shard's calls and questions. Every replica has all keys of the lane, so a new owner knows them at once.
//! Requests stay in the store.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use tokio::sync::mpsc;

use berth_node_storage::record::{AgendaChange, RowSort, agenda_entity_hash};
use berth_node_storage::store::{self, Scan, Table};
use berth_shared::key::EntityKey;
use berth_shared::part::Part;

use super::call_rows::{CallKey, Removal, marked_call};
use super::hold::Hold;
use super::keys::{entity_of, is_foreign};

/// Calls that may wait for one endpoint in a shard, and their bytes, before clients and timers may make no more.
const CALLS_MAX: usize = 10_000;
const BYTES_MAX: usize = 64 << 20;
/// Limit on the bytes of one read while the index is loaded.
const PAGE_BYTES_MAX: usize = 512 * 1024;

#[derive(Debug, Default)]
pub struct CallIndex {
    /// The size of each row.
    rows: BTreeMap<Bytes, usize>,
    /// Invariant: this and `removals` follow from `rows`.
    backlogs: BTreeMap<String, Backlog>,
    removals: BTreeSet<Bytes>,
    /// The incarnation of each mark, by the key of its call.
    marks: BTreeMap<Bytes, u32>,
    /// The keys of the [questions](super::question).
    questions: BTreeSet<Bytes>,
    hold: Option<Hold>,
    /// The owner's relay. Its queue is bounded by the rows that are applied before it runs again.
    watcher: Option<mpsc::UnboundedSender<CallChange>>,
}

/// The pending calls of one endpoint.
#[derive(Debug, Default)]
pub struct Backlog {
    pub calls: usize,
    pub bytes: usize,
    /// The keys of the calls, by the time of their decision.
    made: BTreeSet<(u64, Bytes)>,
    /// The calls and the bytes of each family.
    families: BTreeMap<Option<u64>, (usize, usize)>,
}

#[derive(Debug)]
pub enum CallChange {
    Added(Bytes),
    Removed(Bytes),
    Held(bool),
    /// An entity with calls was deleted or erased.
    Removal,
    /// The key and the row of a call that is not committed yet. Only the planted bug `call-before-commit` reports it.
    Decided(Bytes, Bytes),
}

impl CallIndex {
    /// Reads the index from the rows of a shard. Blocks.
    pub fn load(rows: impl Fn(Scan<'_>) -> Result<Vec<(Bytes, Bytes)>, store::Error>) -> Result<Self, store::Error> {
        let mut index = Self::default();
        for prefix in [RowSort::Hold.prefix(), RowSort::Call.prefix()] {
            let mut after = Bytes::new();
            loop {
                let page = rows(Scan {
                    table: Table::Agenda,
                    prefix,
                    after: &after,
                    limit: usize::MAX,
                    bytes_max: PAGE_BYTES_MAX,
                })?;
                let Some((last, _)) = page.last() else { break };
                after = last.clone();
                for (key, row) in page {
                    index.apply(RowSort::of(&key), &AgendaChange { key, row: Some(row) });
                }
            }
        }
        Ok(index)
    }

    pub(super) fn apply(&mut self, sort: RowSort, AgendaChange { key, row }: &AgendaChange) {
        if sort == RowSort::CallMark
            && let Some(call) = marked_call(key)
        {
            match row.as_deref().and_then(|row| row.try_into().ok()) {
                Some(incarnation) => self.marks.insert(call, u32::from_le_bytes(incarnation)),
                None => self.marks.remove(&call),
            };
            return;
        }
        if sort == RowSort::Question {
            match row {
                Some(_) => self.questions.insert(Bytes::copy_from_slice(key)),
                None => self.questions.remove(key),
            };
            return;
        }
        let change = match row {
            _ if sort == RowSort::Hold => {
                self.hold = row.as_deref().map(Hold::read);
                Some(CallChange::Held(self.is_held()))
            }
            _ if !RowSort::Call.shares_lane_with(key) => None,
            // A copy, because the key may share the memory of a whole batch.
            Some(row) => self.insert(Bytes::copy_from_slice(key), row.len()),
            None => self.remove(key),
        };
        if let Some((watcher, change)) = self.watcher.as_ref().zip(change)
            && watcher.send(change).is_err()
        {
            self.watcher = None;
        }
    }

    pub(super) fn of_half(&self, half: Part) -> Self {
        let questions = self.questions.iter().filter(|key| !is_foreign(key, half)).cloned().collect();
        let mut index = Self { questions, hold: self.hold, ..Self::default() };
        for (key, bytes) in self.rows.iter().filter(|(key, _)| !is_foreign(key, half)) {
            index.insert(key.clone(), *bytes);
            index.marks.extend(self.marks.get(key).map(|incarnation| (key.clone(), *incarnation)));
        }
        index
    }

    /// Returns all later changes. They end when the index is replaced.
    pub(crate) fn watch(&mut self) -> mpsc::UnboundedReceiver<CallChange> {
        let (watcher, changes) = mpsc::unbounded_channel();
        self.watcher = Some(watcher);
        changes
    }

    /// Reports rows before they are committed. Only the planted bug `call-before-commit` does so.
    pub(crate) fn report_early(&self, rows: &[AgendaChange]) {
        let Some(watcher) = &self.watcher else { return };
        for AgendaChange { key, row } in rows {
            drop(row.clone().map(|row| watcher.send(CallChange::Decided(key.clone(), row))));
        }
    }

    /// True from a restore until an operator releases the calls.
    pub fn is_held(&self) -> bool {
        self.hold.is_some()
    }

    /// True if the hold is that of a copy, which also stops consumer groups.
    pub fn is_held_as_copy(&self) -> bool {
        self.hold == Some(Hold::Copy)
    }

    /// The endpoints that have pending calls.
    pub fn backlogs(&self) -> &BTreeMap<String, Backlog> {
        &self.backlogs
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.rows.contains_key(key)
    }

    /// True if the call has a mark of this incarnation, so that no attempt has had an effect.
    pub(crate) fn is_marked(&self, key: &[u8], incarnation: u32) -> bool {
        self.marks.get(key) == Some(&incarnation)
    }

    /// The keys that begin with `prefix`, in order, without those of marks and questions.
    pub fn under<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = &'a Bytes> {
        let from = self.rows.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        from.map(|(key, _)| key).take_while(move |key| key.starts_with(prefix))
    }

    /// The keys of the questions that begin with `prefix`, in order.
    pub(crate) fn questions_under<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = &'a Bytes> {
        let from = self.questions.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        from.take_while(move |key| key.starts_with(prefix))
    }

    /// The keys of the rows that record a [`Removal`].
    pub(crate) fn removals(&self) -> &BTreeSet<Bytes> {
        &self.removals
    }

    /// True if these rows call an endpoint that has too many pending calls.
    pub(crate) fn lacks_room_for(&self, rows: &[AgendaChange]) -> bool {
        rows.iter().filter(|change| change.row.is_some()).any(|change| {
            let backlog = CallKey::read(&change.key).and_then(|call| self.backlogs.get(call.endpoint));
            backlog.is_some_and(|backlog| backlog.is_full_for(agenda_entity_hash(&change.key)))
        })
    }

    fn insert(&mut self, key: Bytes, bytes: usize) -> Option<CallChange> {
        if self.rows.insert(key.clone(), bytes).is_some() {
            return None;
        }
        let Some(call) = CallKey::read(&key) else {
            Removal::read(&key)?;
            self.removals.insert(key);
            return Some(CallChange::Removal);
        };
        let backlog = self.backlogs.entry(call.endpoint.to_owned()).or_default();
        backlog.calls += 1;
        backlog.bytes += bytes;
        backlog.made.insert((call.made_micros, key.clone()));
        let family = backlog.families.entry(agenda_entity_hash(&key)).or_default();
        *family = (family.0 + 1, family.1 + bytes);
        Some(CallChange::Added(key))
    }

    fn remove(&mut self, key: &[u8]) -> Option<CallChange> {
        let (key, bytes) = self.rows.remove_entry(key)?;
        self.removals.remove(&key);
        let call = CallKey::read(&key)?;
        let backlog = self.backlogs.get_mut(call.endpoint)?;
        backlog.calls -= 1;
        backlog.bytes = backlog.bytes.saturating_sub(bytes);
        backlog.made.remove(&(call.made_micros, key.clone()));
        let family = agenda_entity_hash(&key);
        if let Some((calls @ 2.., size)) = backlog.families.remove(&family) {
            backlog.families.insert(family, (calls - 1, size.saturating_sub(bytes)));
        }
        if backlog.calls == 0 {
            self.backlogs.remove(call.endpoint);
        }
        Some(CallChange::Removed(key))
    }
}

impl Backlog {
    /// When the oldest call was made.
    pub fn since_micros(&self) -> Option<u64> {
        self.made.first().map(|(micros, _)| *micros)
    }

    /// The same, with the entity that has made it.
    pub fn oldest(&self) -> Option<(u64, EntityKey)> {
        let (micros, key) = self.made.first()?;
        Some((*micros, entity_of(key)?))
    }

    pub fn is_full(&self) -> bool {
        self.calls >= CALLS_MAX || self.bytes >= BYTES_MAX
    }

    /// A family with most of the calls does not count against the others, which share the same limits once more.
    fn is_full_for(&self, family: Option<u64>) -> bool {
        let leaves_room = |(calls, bytes): (usize, usize)| {
            let (other_calls, other_bytes) = (self.calls - calls, self.bytes.saturating_sub(bytes));
            (calls > other_calls || bytes > other_bytes) && other_calls < CALLS_MAX && other_bytes < BYTES_MAX
        };
        self.is_full() && !self.families.iter().any(|(other, share)| *other != family && leaves_room(*share))
    }
}

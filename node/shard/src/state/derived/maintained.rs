//! The definitions that one replica maintains, and the derived rows that follow from applied events. Part of the state machine,
//! and pure like it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use hashbrown::HashMap;

use berth_node_entity::indexes::{Indexes, Row};
use berth_node_storage::store::{self, EntityChange, RowChange, Rows, Scan, StoredEvent, Table};
use berth_shared::ids::{LogId, LogIndex};
use berth_shared::key::EntityKey;
use berth_shared::part::Part;
use berth_shared::planted::{self, Bug};

use super::definitions::Definitions;
use super::differences::Differences;
use super::families::Entry;
use super::history::{self, Commands};
use super::layout::{self, FeedRow, IndexKeys, Status};
use super::recent::{self, Change, Recent};
use super::view::damaged;
use crate::state::entities::Entities;
use crate::state::machine::Machine;
use crate::state::updated;

/// The derived rows of one replica. The default declares and maintains nothing.
#[derive(Debug, Default)]
pub(crate) struct Maintained {
    pub(crate) definitions: Arc<Definitions>,
    /// The part in the shard's head.
    pub(crate) part: Option<Part>,
    /// Invariant: equals the status rows in the store, once `unwritten` is written.
    pub(crate) kinds: BTreeMap<String, KindStatus>,
    /// The kinds whose index rows have all been computed with their present shape.
    renewed: BTreeSet<String>,
    /// Rows for the next `Changes`.
    pub(crate) unwritten: Vec<RowChange>,
    /// The key at which the sweep continues, while one is due.
    pub(crate) sweep_from: Option<Bytes>,
    /// Kinds whose feed is not declared by name, and that have appeared since the last sweep.
    pub(crate) new_kinds: BTreeSet<String>,
    /// Not 0 while there may be purges. Each new purge changes it.
    pub(crate) purges_due: u64,
    /// The entities that the backfill is reading, and what has happened to them since it began.
    pub(crate) watched: HashMap<EntityKey, Since>,
    /// The number of erasures and forgotten entities so far. While it stays the same, no history in the feed has lost events to one.
    pub(crate) erasures: u64,
    /// The histories of entities that the next batch may erase.
    pub(crate) erasable: HashMap<EntityKey, Commands>,
    pub(crate) recent: Recent,
    /// Invariant: it is told of every change of a maintained index's rows, before that is written.
    pub(crate) differences: Differences,
    /// Set when the replica is closed. Another one may then use the same rows.
    pub(crate) is_closed: bool,
    /// Counts the changes of `definitions`.
    pub(crate) redeclarations: u32,
}

/// Identifies a shard's content and definitions. A background step that began with other ones writes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Generation(u32, u32);

impl Generation {
    pub(crate) fn of(machine: &Machine) -> Self {
        Self(machine.head().generation, machine.derived.redeclarations)
    }
}

/// The maintained definitions of one kind.
#[derive(Clone, Debug, Default)]
pub(crate) struct KindStatus {
    pub(crate) feed: Option<Status>,
    pub(crate) indexes: Option<IndexStatus>,
}

/// Invariant: at least one index is maintained.
#[derive(Clone, Debug)]
pub(crate) struct IndexStatus {
    pub(crate) declared: Arc<Indexes>,
    /// One for each declared index, in order, with its hash; `None` if it is not maintained.
    pub(crate) each: Vec<(u64, Option<Status>)>,
    /// Entities that were unreadable before this start are tried again after this id, because the program may have been fixed.
    pub(crate) retry_after: Option<String>,
    /// The key from which rows in the ranges of ancestors are still to be moved.
    pub(crate) move_from: Option<Bytes>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Since {
    Unchanged,
    Changed,
    Erased,
}

impl Maintained {
    /// Reads the statuses of a shard that has applied up to `applied`. `read` may block.
    pub(crate) fn load(
        definitions: Arc<Definitions>,
        applied: Option<LogId>,
        read: impl Fn(Scan<'_>) -> Result<Rows, store::Error>,
    ) -> Result<Self, store::Error> {
        let mut loaded = Self { definitions, ..Self::default() };
        let Some(applied) = applied else {
            // An empty shard has nothing to backfill.
            loaded.begin(&Status { is_complete: true, ..Status::default() });
            return Ok(loaded);
        };
        let rows =
            |prefix, limit| read(Scan { table: Table::Derived, prefix, after: &[], limit, bytes_max: usize::MAX });
        let mark = rows(layout::MARK_KEY, 1)?.pop().map(|(_, mark)| mark);
        let is_current = mark == Some(layout::encode_mark(applied));
        for (key, row) in rows(&[layout::STATUS], usize::MAX)? {
            let is_kept = is_current && loaded.resume(&key[1..], Status::decode(&row).map_err(|e| damaged(&key, e))?);
            if !is_kept {
                loaded.unwritten.push(layout::remove(key));
            }
        }
        if mark.is_some() && loaded.kinds.is_empty() {
            loaded.unwritten.push(layout::remove(layout::MARK_KEY.into()));
        }
        if !loaded.definitions.is_empty() || !rows(&[], 1)?.is_empty() {
            loaded.sweep_from = Some(Bytes::new());
        }
        loaded.purges_due = u64::from(!rows(&[layout::PURGE], 1)?.is_empty());
        Ok(loaded)
    }

    /// Continues with the rows of an installed snapshot.
    pub(crate) fn replace_by(&mut self, installed: Self) {
        *self = Self { is_closed: self.is_closed, ..installed };
        self.definitions.activity.work.notify_one();
    }

    /// Continues with the definitions of a deployment, as a restart with them would. Unchanged ones keep their rows.
    pub(crate) fn redeclare(&mut self, definitions: Arc<Definitions>) {
        let (had_any, mut statuses) = (!self.kinds.is_empty(), Vec::new());
        for (kind, KindStatus { feed, indexes }) in std::mem::take(&mut self.kinds) {
            statuses.extend(feed.map(|status| (layout::feed_prefix(&kind), status)));
            for (hash, status) in indexes.into_iter().flat_map(|indexes| indexes.each) {
                statuses.extend(status.map(|status| (Bytes::copy_from_slice(&layout::index_prefix(hash)), status)));
            }
        }
        self.new_kinds.retain(|kind| definitions.is_discovered(kind));
        self.definitions = definitions;
        self.redeclarations = self.redeclarations.wrapping_add(1);
        self.differences = Differences::default();
        let mut has_garbage = false;
        for (prefix, status) in statuses {
            if !self.resume(&prefix, status) {
                self.unwritten.push(layout::remove(layout::status_key(&prefix)));
                has_garbage = true;
            }
        }
        if had_any && self.kinds.is_empty() {
            self.unwritten.push(layout::remove(layout::MARK_KEY.into()));
        }
        if has_garbage || self.is_building() {
            self.sweep_from = Some(Bytes::new());
        }
        self.definitions.activity.work.notify_one();
    }

    /// The definitions of an upper half. A backfill, sweep or purge that is under way continues in both halves.
    pub(crate) fn of_half(&self) -> Self {
        Self {
            definitions: self.definitions.clone(),
            kinds: self.kinds.clone(),
            renewed: self.renewed.clone(),
            sweep_from: self.sweep_from.clone(),
            new_kinds: self.new_kinds.clone(),
            purges_due: self.purges_due,
            ..Self::default()
        }
    }

    /// The rows that bring an upper half's copy of the statuses and the mark up to the split at `applied`. Between two changes of
    /// the store, only those can be unwritten.
    pub(crate) fn rows_of_half(&self, applied: LogId) -> Vec<RowChange> {
        self.unwritten.iter().cloned().chain(self.mark(Some(applied))).collect()
    }

    /// Continues with a stored status. Returns false if its definition is not declared.
    fn resume(&mut self, prefix: &[u8], status: Status) -> bool {
        if let Some(kind) = layout::kind_of_feed_prefix(prefix).filter(|kind| self.definitions.is_in_feed(kind)) {
            self.kinds.entry(kind.to_owned()).or_default().feed = Some(status);
            return true;
        }
        for (kind, declared) in self.definitions.indexes() {
            if declared.shape().is_some_and(|shape| layout::shape_prefix(kind, shape) == prefix) {
                self.renewed.insert(kind.to_owned());
                return true;
            }
            if let Some(place) = declared.iter().position(|index| layout::index_prefix(index.hash) == prefix) {
                let indexes = self.kinds.entry(kind.to_owned()).or_default().indexes_or_new(declared);
                indexes.each[place].1 = Some(status);
                indexes.retry_after = Some(String::new());
                return true;
            }
        }
        false
    }

    /// Begins to maintain all declared definitions that have no status. There must be no rows of them.
    pub(crate) fn begin(&mut self, status: &Status) {
        let new_kinds = std::mem::take(&mut self.new_kinds);
        let mut begin = |prefix: &[u8], slot: &mut Option<Status>| {
            if slot.is_none() {
                self.unwritten.push(slot.insert(status.clone()).row(prefix));
            }
        };
        for kind in self.definitions.feed_kinds().chain(new_kinds.iter().map(String::as_str)) {
            begin(&layout::feed_prefix(kind), &mut self.kinds.entry(kind.to_owned()).or_default().feed);
        }
        for (kind, declared) in self.definitions.indexes() {
            let indexes = self.kinds.entry(kind.to_owned()).or_default().indexes_or_new(declared);
            for (hash, slot) in &mut indexes.each {
                begin(&layout::index_prefix(*hash), slot);
            }
        }
    }

    /// The kinds that may have index rows from another shape.
    pub(crate) fn unrenewed_kinds(&self) -> impl Iterator<Item = &str> {
        let shaped = self.definitions.indexes().filter(|(_, declared)| declared.shape().is_some());
        shaped.map(|(kind, _)| kind).filter(|kind| !self.renewed.contains(*kind))
    }

    /// Records that all index rows of a kind have been rewritten.
    pub(crate) fn note_renewed(&mut self, kind: &str) {
        let declared = self.definitions.indexes().find(|(name, _)| *name == kind);
        let Some(shape) = declared.and_then(|(_, declared)| declared.shape()) else { return };

        self.unwritten.push(Status { is_complete: true, ..Status::default() }.row(&layout::shape_prefix(kind, shape)));
        self.renewed.insert(kind.to_owned());
    }

    /// True if a declared definition is not complete.
    pub(crate) fn is_building(&self) -> bool {
        let lacks_feed = |kind: &str| self.feed(kind).is_none();
        let lacks_indexes = |kind: &str| self.kinds.get(kind).is_none_or(|status| status.indexes.is_none());
        let is_incomplete = |status: &KindStatus| {
            status.feed.as_ref().is_some_and(|feed| !feed.is_complete)
                || status.indexes.as_ref().is_some_and(|indexes| !indexes.are_complete())
        };
        !self.new_kinds.is_empty()
            || self.definitions.feed_kinds().any(lacks_feed)
            || self.definitions.indexes().any(|(kind, _)| lacks_indexes(kind))
            || self.kinds.values().any(is_incomplete)
    }

    pub(crate) fn feed(&self, kind: &str) -> Option<&Status> {
        self.kinds.get(kind)?.feed.as_ref()
    }

    /// The horizon of a kind's feed, if that is complete.
    pub(crate) fn horizon_micros(&self, kind: &str) -> Option<u64> {
        self.feed(kind).filter(|feed| feed.is_complete).map(|feed| feed.horizon_micros)
    }

    /// To be called before a batch changes an entity. It lets [`Self::derive`] tell which of its rows keep their values.
    pub(crate) fn note_before(&mut self, key: &EntityKey, entities: &Entities) {
        self.differences.note_before(key, entities);
        if !self.recent.has_readers(key) || self.recent.carried_before.contains_key(key) {
            return;
        }
        let Some(indexes) = self.kinds.get(key.kind()).and_then(|status| status.indexes.as_ref()) else { return };
        let carries = indexes.declared.iter().any(|index| !index.layout.stored().with.is_empty());
        let state = entities.peek(key).and_then(|resident| resident.state.as_ref());
        // The time is wrong on purpose, because each change has another one.
        let rows = if carries { indexes.declared.rows(key.id(), 0, 0, state) } else { Vec::new() };
        let digests = if carries && state.is_none() { Vec::new() } else { recent::carried(&rows, indexes.each.len()) };
        self.recent.carried_before.insert(key.clone(), digests);
    }

    /// Tells the readers of families which entities have changed, and whether their members have.
    fn note_families(&mut self, index: LogIndex, changes: &[EntityChange], entities: &Entities) {
        for change in changes {
            let (key, Some(first)) = (&change.key, change.events.first()) else { continue };
            let Some(log) = self.recent.families.get_mut(key) else { continue };
            if first.is_undeletion() {
                // It shows descendants that have not changed themselves.
                self.recent.families.forget(key);
                continue;
            }
            let has_other_members = match (self.definitions.relations.members(key.kind()), entities.peek(key)) {
                (None, _) => false,
                (Some(members), Some(resident)) if !change.deleted => {
                    resident.version == change.version
                        && members.digest(resident).is_some_and(|digest| log.note_members(key, digest))
                }
                // A deletion hides descendants whose rows stay for a while.
                (Some(_), _) => {
                    self.recent.families.forget(key);
                    continue;
                }
            };
            let change = Change { index, time_micros: first.time_micros, ..Change::default() };
            self.recent.families.note(Entry { key: key.clone(), has_other_members, change });
        }
    }

    /// Derives the rows of the batch in the entry `index`. `entities` has the states after it.
    pub(crate) fn derive(&mut self, index: LogIndex, changes: &[EntityChange], entities: &mut Entities) {
        self.note_families(index, changes, entities);
        self.differences.note_ancestors(index, changes);
        let carried_before = std::mem::take(&mut self.recent.carried_before);
        if self.definitions.is_empty() {
            return;
        }
        let range = self.range_number();
        // The last kind that has no rows, and on which no query depends.
        let mut plain_kind = None;
        for (position, change) in changes.iter().enumerate() {
            let (key, Some(first)) = (&change.key, change.events.first()) else { continue };
            let erasure = change.beginning.as_ref().filter(|beginning| beginning.is_erasure());
            if let Some(since) = self.watched.get_mut(key) {
                *since = (*since).max(if erasure.is_some() { Since::Erased } else { Since::Changed });
            }
            if plain_kind == Some(key.kind()) {
                continue;
            }
            self.begin_on_demand(key.kind());
            for relation in self.definitions.relations.of(key.kind()) {
                // Its descendants have returned before it, unseen, and their rows may be in the range of any query.
                if first.is_undeletion() {
                    self.recent.forget(&relation.kind);
                } else if let Some(resident) = entities.peek(key).filter(|it| it.version == change.version) {
                    self.recent.note_relative(relation, key, resident, index, first.time_micros);
                }
            }
            let status = self.kinds.get(key.kind());
            if status.is_none() && self.definitions.relations.of(key.kind()).is_empty() {
                plain_kind = Some(key.kind());
            }
            // An entity's index rows are written once per batch, at its last change.
            if let Some(indexes) = status.and_then(|status| status.indexes.as_ref())
                && let Some(resident) = entities.peek(key).filter(|resident| resident.version == change.version)
                && !(resident.deleted && planted::is(Bug::DeletedEntityKeepsIndexRow))
            {
                let state = resident.state.as_ref();
                let rows = match resident.deleted {
                    true => Vec::new(),
                    false => indexes.declared.rows(key.id(), change.version, updated::after_event(first), state),
                };
                let same_carried = carried_before.get(key).map(|before| indexes.same_carried(before, &rows));
                let old = resident.index_keys.as_ref();
                let written = self.unwritten.len();
                let keys = indexes.replace(key, old, rows, range, &mut self.unwritten);
                self.differences.note_rows(Some(index), old, &self.unwritten[written..]);
                if self.recent.has_readers(key) {
                    let change = Change {
                        index,
                        time_micros: first.time_micros,
                        old: resident.index_keys.clone().filter(|_| !planted::is(Bug::ChangesLackOldKeys)),
                        new: keys.clone(),
                        same_carried: same_carried.unwrap_or_default(),
                        relative: None,
                    };
                    self.recent.note(key.kind(), || change.clone());
                    self.recent.families.note(Entry { key: key.clone(), has_other_members: false, change });
                }
                entities.set_index_keys(key, keys);
            }
            match (status.is_some_and(|status| status.feed.is_some()), erasure) {
                (true, None) => self.unwritten.push(history::put(key, &history::row_of(first, change.events.len()))),
                (true, Some(erasure)) => self.erase(key, erasure, &changes[..position]),
                (false, _) => self.note_kind(key.kind()),
            }
        }
        self.erasable.clear();
        self.differences.before.clear();
    }

    /// Replaces an entity's feed rows by that of the tombstone. `earlier` are the changes before it in the same batch.
    fn erase(&mut self, key: &EntityKey, erasure: &StoredEvent, earlier: &[EntityChange]) {
        self.remove_feed_rows(key, erasure.time_micros, earlier);
        self.unwritten.push(history::put(key, &history::row_of(erasure, 1)));
    }

    /// Removes all that is derived from a deleted entity, which is forgotten at this time.
    pub(crate) fn forget(&mut self, key: &EntityKey, time_micros: u64) {
        if let Some(since) = self.watched.get_mut(key) {
            *since = Since::Erased;
        }
        // Its watches go from the tombstone to version 0, without an event.
        self.recent.families.forget(key);
        self.remove_feed_rows(key, time_micros, &[]);
    }

    fn remove_feed_rows(&mut self, key: &EntityKey, before_micros: u64, earlier: &[EntityChange]) {
        self.erasures += 1;
        let stored = self.erasable.remove(key).filter(|_| self.feed(key.kind()).is_some()).unwrap_or_default();
        if let Some(first) = stored.rows.first().filter(|_| stored.is_cut) {
            // Removing millions of rows in one step would stall every replica, or exhaust its memory.
            let purge = layout::purge_key(key.kind(), before_micros, key.id());
            self.unwritten.push(layout::put(purge, layout::encode_purge(first.time_micros)));
            self.purges_due += 1;
            self.definitions.activity.work.notify_one();
        }
        let in_batch = earlier.iter().filter(|change| change.key == *key).filter_map(|change| change.events.first());
        let times = stored.rows.iter().map(|row| row.time_micros).chain(in_batch.map(|event| event.time_micros));
        self.unwritten.extend(times.map(|time_micros| history::remove(key, time_micros)));
    }

    /// True for a replicated kind whose feed has not begun, because the replica has no entity of it. A finished sweep has found
    /// all kinds that it has.
    pub(crate) fn is_unused(&self, kind: &str) -> bool {
        self.definitions.is_on_demand(kind) && self.sweep_from.is_none() && self.feed(kind).is_none()
    }

    /// Begins the feed of a replicated kind at the replica's first entity of it. Nothing is to backfill, so readers need not wait.
    fn begin_on_demand(&mut self, kind: &str) {
        if self.is_unused(kind) {
            let status = Status { is_complete: true, ..Status::default() };
            self.unwritten.push(status.row(&layout::feed_prefix(kind)));
            self.kinds.entry(kind.to_owned()).or_default().feed = Some(status);
        }
    }

    /// Has a sweep start the feed of a replicated kind, or of any kind that the program does not know if the feed includes all.
    pub(crate) fn note_kind(&mut self, kind: &str) {
        if self.definitions.is_discovered(kind) && self.feed(kind).is_none() && !self.new_kinds.contains(kind) {
            self.new_kinds.insert(kind.to_owned());
            self.sweep_from.get_or_insert_default();
            self.definitions.activity.work.notify_one();
        }
    }

    /// Adapts the feed to a history that now begins with `beginning`. `commands` are its first ones so far, up to that event.
    pub(crate) fn trim(&mut self, key: &EntityKey, commands: &Commands, beginning: &StoredEvent) {
        // An erasure's row outlives its event, because a reader that is behind must still learn to erase its copy.
        for row in commands.rows.iter().take_while(|row| row.first <= beginning.version).filter(|row| !row.is_erasure) {
            self.unwritten.push(match row.last().checked_sub(beginning.version) {
                Some(later) => {
                    history::put(key, &FeedRow { first: beginning.version, count: later as u32 + 1, ..*row })
                }
                None => history::remove(key, row.time_micros),
            });
        }
        let (kind, time_micros) = (key.kind(), beginning.time_micros);
        let feed = self.kinds.get_mut(kind).and_then(|status| status.feed.as_mut());
        if let Some(feed) = feed.filter(|feed| feed.horizon_micros < time_micros) {
            feed.horizon_micros = time_micros;
            self.unwritten.push(feed.row(&layout::feed_prefix(kind)));
        }
    }

    /// Returns the rows for `Changes` whose head has applied up to `applied`.
    pub(crate) fn take_rows(&mut self, applied: Option<LogId>) -> Vec<RowChange> {
        let mut rows = std::mem::take(&mut self.unwritten);
        if !rows.is_empty() {
            let written = rows.iter().filter(|row| matches!(row, RowChange::Put { .. })).count();
            let activity = &self.definitions.activity;
            activity.rows_written.fetch_add(written as u64, Ordering::Relaxed);
            activity.rows_removed.fetch_add((rows.len() - written) as u64, Ordering::Relaxed);
        }
        rows.extend(self.mark(applied));
        rows
    }

    fn mark(&self, applied: Option<LogId>) -> Option<RowChange> {
        let applied = applied.filter(|_| !self.kinds.is_empty())?;
        Some(layout::put(layout::MARK_KEY.into(), layout::encode_mark(applied)))
    }
}

impl KindStatus {
    pub(super) fn indexes_or_new(&mut self, declared: &Arc<Indexes>) -> &mut IndexStatus {
        self.indexes.get_or_insert_with(|| IndexStatus {
            declared: declared.clone(),
            each: declared.iter().map(|index| (index.hash, None)).collect(),
            retry_after: None,
            move_from: Some(Bytes::new()),
        })
    }
}

impl IndexStatus {
    /// The hashes of the indexes whose `rows` carry the values that they had `before`.
    fn same_carried(&self, before: &[u64], rows: &[(usize, Row)]) -> Vec<u64> {
        let digests = before.iter().zip(recent::carried(rows, self.each.len()));
        let indexes = self.declared.iter().zip(digests);
        let same = indexes.filter(|(index, (old, new))| index.layout.stored().with.is_empty() || *old == new);
        same.map(|(index, _)| index.hash).collect()
    }

    fn are_complete(&self) -> bool {
        self.each.iter().all(|(_, status)| status.as_ref().is_some_and(|status| status.is_complete))
    }

    /// Replaces the index rows under the `old` keys by `rows`, each with the place of its index among the declared ones. They go
    /// to the range with the number `range`. Returns the new keys, if there are any.
    pub(crate) fn replace(
        &self,
        entity: &EntityKey,
        old: Option<&IndexKeys>,
        mut rows: Vec<(usize, Row)>,
        range: u64,
        changes: &mut Vec<RowChange>,
    ) -> Option<IndexKeys> {
        rows.retain(|(place, _)| self.each[*place].1.is_some());
        let keys = rows.iter().map(|(place, row)| (self.each[*place].0 ^ range, row.key.as_slice()));
        let new = (!rows.is_empty()).then(|| IndexKeys::new(keys));
        let new_keys = || new.iter().flat_map(IndexKeys::iter);
        let is_same = old == new.as_ref();
        if let Some(old) = old.filter(|_| !is_same) {
            // With arrays, an entity may have thousands of keys.
            let mut kept: Vec<Bytes> = new_keys().collect();
            kept.sort_unstable();
            changes.extend(old.iter().filter(|key| kept.binary_search(key).is_err()).map(layout::remove));
        }
        changes.extend(new_keys().zip(rows).map(|(key, (_, row))| layout::put(key, row.value.into())));
        // Until the backfill has passed, `old` may have been loaded before a sweep removed its row.
        if !is_same || !self.are_complete() {
            let key = layout::keys_key(entity);
            changes.push(match &new {
                Some(new) => layout::put(key, new.encode()),
                None => layout::remove(key),
            });
        }
        new
    }
}

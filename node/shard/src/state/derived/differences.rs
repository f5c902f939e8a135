//! The index rows that writes have changed, for the live totals that a replica follows. They are kept only in memory. Pure.
//!
//! Each followed total has a [`Log`] of the rows that meet its conditions, with their values before and after each entry. The
//! earlier values are read from the store, because computing them from the earlier state could give others than a scan has found.
//! A log that would lack a change *ends*, and its reader scans again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use berth_node_storage::store::{EntityChange, RowChange};
use berth_shared::ids::LogIndex;
use berth_shared::key::{self, EntityKey};
use berth_shared::protocol::query::row::Parts;
use berth_shared::protocol::query::{Filter, Value};

use super::definitions::Activity;
use super::layout::{self, ALL_RANGES_PREFIX_BYTES, INDEX_PREFIX_BYTES, IndexKeys};
use crate::state::entities::Entities;

/// Limit on the memory of all followed totals of a node, with their logs.
pub(crate) const NODE_BYTES_MAX: usize = 64 << 20;
/// Limit on the differences of one log.
const LOG_BYTES_MAX: usize = 4 << 20;

/// Stored index rows by their whole keys. A row that does not exist is empty.
pub(crate) type StoredRows = BTreeMap<Bytes, Bytes>;

/// The logs of one replica. They end when it is dropped.
#[derive(Debug, Default)]
pub(crate) struct Differences {
    /// By index, and by the values with which all keys of a log begin.
    of_rows: Directory,
    /// By the kind of an ancestor, and by the beginning of the ids of all ancestors that matter to a log.
    of_ancestors: Directory,
    /// The followed rows that the next write may replace.
    pub(crate) before: StoredRows,
    /// The followed ancestors that did not exist before the present batch.
    appearing: Vec<EntityKey>,
}

/// The rows that a log is about.
#[derive(Debug)]
pub(crate) struct Subject {
    pub(crate) kind: String,
    pub(crate) hash: u64,
    pub(crate) filter: Filter,
    /// The numbers of stored fields.
    pub(crate) on: usize,
    pub(crate) with: usize,
    /// The nearest ancestor that all rows share. The log has the changes of those below it.
    pub(crate) ancestor: Option<EntityKey>,
}

#[derive(Debug)]
pub(crate) struct Log {
    subject: Subject,
    /// `None` once the log has ended.
    queue: Mutex<Option<Queue>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Difference {
    /// `key` is the index's own. A value is `None` while the row does not exist, or does not meet the conditions.
    Row { key: Bytes, old: Option<Bytes>, new: Option<Bytes> },
    /// The entity has begun or ceased to exist, which shows or hides the rows below it.
    Ancestor(EntityKey),
}

/// A share of [`NODE_BYTES_MAX`]. It is returned on drop.
#[derive(Debug)]
pub(crate) struct Share {
    activity: Arc<Activity>,
    bytes: usize,
}

#[derive(Debug)]
struct Queue {
    /// Invariant: `entries` has every difference after this entry, in order.
    complete_after: LogIndex,
    entries: VecDeque<(LogIndex, Difference)>,
    /// True if a row has changed since the last [`Log::trim`].
    has_news: bool,
    share: Share,
}

/// Finds logs by a name, and by the beginning of a key. So a write costs nothing for the totals of other tenants or users.
#[derive(Debug, Default)]
struct Directory(BTreeMap<Vec<u8>, LogsByStart>);

type LogsByStart = BTreeMap<Vec<u8>, Vec<Weak<Log>>>;

impl Differences {
    /// Begins a log with the differences after the entry `applied`. It lasts as long as its reader holds it.
    pub(crate) fn open(&mut self, subject: Subject, applied: LogIndex, share: Share) -> Arc<Log> {
        let queue = Queue { complete_after: applied, entries: VecDeque::new(), has_news: false, share };
        let log = Arc::new(Log { subject, queue: Mutex::new(Some(queue)) });
        let Subject { kind, hash, filter, ancestor, .. } = &log.subject;

        let start = whole_values(&filter.from).take_while(|start| filter.to.starts_with(start)).last();
        self.of_rows.add(&layout::all_ranges_prefix(*hash), start.unwrap_or_default(), &log);

        let start = ancestor.as_ref().map_or_default(|ancestor| format!("{}/", ancestor.id()));
        let above = std::iter::successors(key::parent_kind(kind), |kind| key::parent_kind(kind));
        for kind in above.take_while(|kind| ancestor.as_ref().is_none_or(|shared| shared.kind() != *kind)) {
            self.of_ancestors.add(kind.as_bytes(), start.as_bytes(), &log);
        }
        log
    }

    /// Frees the places of logs that nobody holds.
    pub(crate) fn tidy(&mut self) {
        self.of_rows.tidy();
        self.of_ancestors.tidy();
    }

    /// Those of an entity's rows that must be put into [`Self::before`] before they are replaced.
    pub(crate) fn unread<'a>(&'a self, keys: Option<&'a IndexKeys>) -> impl Iterator<Item = Bytes> + 'a {
        let keys = keys.filter(|_| !self.of_rows.0.is_empty()).into_iter().flat_map(IndexKeys::iter);
        keys.filter(|key| self.is_followed(key) && !self.before.contains_key(key))
    }

    /// Notes that `changes` replace an entity's rows under the `old` keys, in the entry `index`. Background work has no entry, so
    /// it ends the logs whose rows it really changes.
    pub(crate) fn note_rows(&self, index: Option<LogIndex>, old: Option<&IndexKeys>, changes: &[RowChange]) {
        if self.of_rows.0.is_empty() {
            return;
        }

        // By index and own key, because a row that moves to another range after a split is still the same.
        let name = |key: &Bytes| (key.slice(..ALL_RANGES_PREFIX_BYTES), key.slice(INDEX_PREFIX_BYTES..));
        let absent = Bytes::new();
        let mut rows = BTreeMap::new();
        for key in old.into_iter().flat_map(IndexKeys::iter).filter(|key| self.is_followed(key)) {
            rows.insert(name(&key), (self.before.get(&key), &absent));
        }
        for change in changes {
            if let RowChange::Put { key, row, .. } = change
                && self.is_followed(key)
            {
                rows.entry(name(key)).or_insert((Some(&absent), &absent)).1 = row;
            }
        }

        for ((prefix, key), (old, new)) in rows {
            for log in self.of_rows.find(&prefix, whole_values(&key)) {
                match old {
                    Some(old) => log.note_row(index, &key, old, new),
                    None => log.end(),
                }
            }
        }
    }

    /// To be called before a batch changes an entity.
    pub(super) fn note_before(&mut self, key: &EntityKey, entities: &Entities) {
        let exists = || entities.peek(key).is_some_and(|resident| resident.version > 0 && !resident.deleted);
        if self.of_ancestors.0.contains_key(key.kind().as_bytes()) && !exists() {
            self.appearing.push(key.clone());
        }
    }

    /// Notes the ancestors that the batch in the entry `index` has created or deleted.
    pub(super) fn note_ancestors(&mut self, index: LogIndex, changes: &[EntityChange]) {
        if self.of_ancestors.0.is_empty() {
            return;
        }

        let appearing = std::mem::take(&mut self.appearing);
        let deleted = changes.iter().filter(|change| change.deleted && !change.events.is_empty());
        for key in appearing.iter().chain(deleted.map(|change| &change.key)) {
            let ends = std::iter::once(0).chain(key.id().match_indices('/').map(|(slash, _)| slash + 1));
            for log in self.of_ancestors.find(key.kind().as_bytes(), ends.map(|end| &key.id().as_bytes()[..end])) {
                log.push(index, Difference::Ancestor(key.clone()));
            }
        }
    }

    /// `key` is the whole key of any derived row.
    fn is_followed(&self, key: &[u8]) -> bool {
        key.split_at_checked(INDEX_PREFIX_BYTES).is_some_and(|(prefix, own)| {
            self.of_rows.find(&prefix[..ALL_RANGES_PREFIX_BYTES], whole_values(own)).next().is_some()
        })
    }
}

/// The beginnings of an index's key that consist of no value, one value, and so on.
fn whole_values(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let rests = std::iter::successors(Some(key), |rest| Value::split(rest).map(|(_, rest)| rest));
    rests.map(move |rest| &key[..key.len() - rest.len()])
}

impl Log {
    /// The entry after which the log has all differences. `None` if it has ended.
    pub(crate) fn complete_after(&self) -> Option<LogIndex> {
        self.queue.lock().as_ref().map(|queue| queue.complete_after)
    }

    /// The differences after the entry `after`, up to the applied entry `through`. `None` if some may be missing.
    pub(crate) fn between(&self, after: LogIndex, through: LogIndex) -> Option<Vec<Difference>> {
        let queue = self.queue.lock();
        let entries = &queue.as_ref().filter(|queue| queue.complete_after <= after)?.entries;
        let later = entries.range(entries.partition_point(|(index, _)| *index <= after)..);
        Some(later.take_while(|(index, _)| *index <= through).map(|(_, difference)| difference.clone()).collect())
    }

    /// Drops the differences up to an applied entry, after a read.
    pub(crate) fn trim(&self, through: LogIndex) {
        let mut queue = self.queue.lock();
        let Some(queue) = queue.as_mut() else { return };

        let mut bytes = queue.share.bytes;
        while let Some((_, difference)) = queue.entries.pop_front_if(|(index, _)| *index <= through) {
            bytes -= difference.bytes();
        }
        queue.entries.shrink_to(2 * queue.entries.len());
        queue.share.resize(bytes);
        queue.complete_after = queue.complete_after.max(through);
        queue.has_news = false;
    }

    /// True if a row has changed since the last read.
    pub(crate) fn has_news(&self) -> bool {
        self.queue.lock().as_ref().is_some_and(|queue| queue.has_news)
    }

    fn note_row(&self, index: Option<LogIndex>, key: &[u8], old: &Bytes, new: &Bytes) {
        if layout::carried(old) == layout::carried(new) {
            return;
        }

        let Subject { filter, on, with, .. } = &self.subject;
        let matching = |value: &Bytes| {
            Parts::of(key, value, *on, *with).is_some_and(|row| filter.matches(&row)).then(|| value.clone())
        };
        match (index, matching(old), matching(new)) {
            (_, None, None) => {}
            // The key is copied, because it shares its memory with all keys of its entity.
            (Some(index), old, new) => self.push(index, Difference::Row { key: Bytes::copy_from_slice(key), old, new }),
            (None, ..) => self.end(),
        }
    }

    fn push(&self, index: LogIndex, difference: Difference) {
        let mut slot = self.queue.lock();
        let Some(queue) = slot.as_mut() else { return };

        let bytes = queue.share.bytes + difference.bytes();
        if queue.share.resize(bytes) > NODE_BYTES_MAX || bytes > LOG_BYTES_MAX {
            *slot = None;
            return;
        }
        queue.has_news |= matches!(difference, Difference::Row { .. });
        queue.entries.push_back((index, difference));
    }

    fn end(&self) {
        *self.queue.lock() = None;
    }
}

impl Difference {
    fn bytes(&self) -> usize {
        let own = match self {
            Self::Row { key, old, new } => key.len() + old.iter().chain(new).map(Bytes::len).sum::<usize>(),
            Self::Ancestor(key) => key.as_str().len(),
        };
        size_of::<(LogIndex, Self)>() + own
    }
}

impl Share {
    pub(crate) fn new(activity: &Arc<Activity>) -> Self {
        Self { activity: activity.clone(), bytes: 0 }
    }

    /// Returns the size of all shares of the node.
    pub(crate) fn resize(&mut self, bytes: usize) -> usize {
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
        self.activity.followed_bytes.fetch_add(change, Ordering::Relaxed).wrapping_add(change)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.resize(0);
    }
}

impl Directory {
    fn add(&mut self, name: &[u8], start: &[u8], log: &Arc<Log>) {
        let logs = self.0.entry(name.to_vec()).or_default().entry(start.to_vec()).or_default();
        logs.retain(|log| log.strong_count() > 0);
        logs.push(Arc::downgrade(log));
    }

    fn find<'k, S: Iterator<Item = &'k [u8]>>(&self, name: &[u8], starts: S) -> impl Iterator<Item = Arc<Log>> {
        let found = self.0.get(name).map(|named| starts.filter_map(move |start| named.get(start)));
        found.into_iter().flatten().flatten().filter_map(Weak::upgrade)
    }

    fn tidy(&mut self) {
        self.0.retain(|_, named| {
            named.retain(|_, logs| {
                logs.retain(|log| log.strong_count() > 0);
                !logs.is_empty()
            });
            !named.is_empty()
        });
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        let logs = self.0.values().flat_map(BTreeMap::values).flatten();
        logs.filter_map(Weak::upgrade).for_each(|log| log.end());
    }
}

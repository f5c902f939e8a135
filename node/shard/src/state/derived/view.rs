//! Reads a shard's feed and indexes at one moment, for the feed and for queries. All reads block.
//!
//! The progress of a definition comes from the same view as its rows, so it is right whatever happens to the replica meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::Mutex;

use berth_node_storage::store::{self, Direction, ShardHead, ShardView, Store, Table, Visit};
use berth_shared::ids::{LogIndex, ShardId};
use berth_shared::key::EntityKey;
use berth_shared::planted::{self, Bug};
use berth_shared::protocol::query::row::UNREADABLE;

use super::definitions::Definitions;
use super::layout::{self, FeedRow, INDEX_PREFIX_BYTES, IndexKeys, Purge, Status};
use super::separation::{self, IndexRange};
use crate::Shard;

/// Takes a [`View`] of a shard on a thread that may block.
#[derive(Debug)]
pub struct Viewer {
    store: Store,
    shard: ShardId,
    /// The generation in which the shard was known to have its index rows in its own ranges, before the view was taken.
    separated_in: u64,
    /// Only set by a planted bug.
    earlier: Option<ShardView>,
    /// Set if the view was taken before.
    held: Option<HeldView>,
}

/// A view that several reads use, each on a thread of its own.
#[derive(Clone, Debug)]
pub struct HeldView {
    view: Arc<Mutex<View>>,
    /// The kinds whose migration had ended before the view was taken, each with its state version.
    migrated: Arc<[(String, u32)]>,
    /// The [preparations](super::wanted::Wanted::preparations) of families that had ended by then.
    pub(crate) preparations: u64,
}

/// A shard with its derived rows at one moment. It keeps pages of the store's file alive, so drop it soon.
#[derive(Debug)]
pub struct View {
    shard: ShardView,
    is_separated: bool,
}

/// Says whether a replica has all rows of a definition that its node declares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// Rows are missing, so they must not be used for an answer.
    Building { entities_done: u64 },
    /// `horizon_micros` is the time of the newest summary or trimmed tombstone in a kind's feed, and otherwise 0.
    Complete { horizon_micros: u64 },
}

type CheckedVisit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, store::RowError>;

impl Shard {
    /// Starts the feed of a kind that a read has found without a status. After a split, such a kind may have entities only in the
    /// other half, so that no event here would start it.
    pub fn note_kind(&self, kind: &str) {
        self.machine().derived.note_kind(kind);
    }

    /// Does not block. Move the result into the blocking read.
    pub fn viewer(&self) -> Viewer {
        let is_early = planted::is(Bug::QueryCombinesLayersWithNewerFile);
        let earlier = is_early.then(|| self.store.shard_view(self.id).ok()).flatten();
        let separated_in = self.state.separated_in.load(Ordering::Acquire);
        Viewer { store: self.store.clone(), shard: self.id, separated_in, earlier, held: None }
    }
}

impl HeldView {
    pub(crate) fn new(view: View, migrated: Vec<(String, u32)>, preparations: u64) -> Self {
        Self { view: Arc::new(Mutex::new(view)), migrated: migrated.into(), preparations }
    }

    /// True if the view may have entities of the kind in an earlier state version, which its indexes lack.
    pub(crate) fn precedes_migration(&self, kind: &str, to: u32) -> bool {
        to > 0 && !self.migrated.iter().any(|(name, version)| name == kind && *version == to)
    }

    pub(crate) fn view(&self) -> View {
        let view = self.view.lock();
        View { shard: view.shard.share(), is_separated: view.is_separated }
    }
}

impl Viewer {
    /// Makes [`Self::view`] return `held`, if there is one.
    pub(crate) fn or_held(self, held: Option<&HeldView>) -> Self {
        Self { held: held.cloned(), ..self }
    }

    /// Returns a view with everything that the replica has applied until now.
    pub fn view(self) -> Result<View, store::Error> {
        if let Some(held) = &self.held {
            return Ok(held.view());
        }
        let shard = self.store.shard_view(self.shard)?;
        Ok(View {
            is_separated: self.separated_in == u64::from(shard.head().generation),
            shard: match self.earlier {
                Some(earlier) => shard.with_layers_of(earlier),
                None => shard,
            },
        })
    }
}

impl View {
    /// The applied entry, time and incarnation of this view.
    pub fn head(&self) -> &ShardHead {
        self.shard.head()
    }

    /// The index of the applied entry; 0 without one.
    pub(crate) fn applied(&self) -> LogIndex {
        self.head().applied.map_or(0, |applied| applied.index)
    }

    /// The entities, events and snapshots of this view.
    pub fn store(&self) -> &ShardView {
        &self.shard
    }

    /// False for an entity of another shard. After a split, scans of the feed and the indexes also visit the rows of those.
    pub fn holds(&self, kind: &str, id: &str) -> bool {
        self.shard.holds(kind.as_bytes(), id.as_bytes())
    }

    /// The kinds in the feed that have entities in this view. With a whole feed, the program need not know them all.
    pub fn feed_kinds(&self, definitions: &Definitions) -> Result<BTreeSet<String>, store::Error> {
        let mut kinds = self.shard.kinds()?;
        kinds.retain(|kind| definitions.is_in_feed(kind));
        Ok(kinds)
    }

    pub fn feed_progress(&self, kind: &str) -> Result<Progress, store::Error> {
        self.progress(&layout::feed_prefix(kind))
    }

    pub fn index_progress(&self, hash: u64) -> Result<Progress, store::Error> {
        self.progress(&layout::index_prefix(hash))
    }

    /// Visits a kind's feed rows with times after `after_micros` and up to `until_micros`, ordered by time and id, until `visit`
    /// breaks. `visit` may read from this view.
    pub fn scan_feed(
        &self,
        kind: &str,
        after_micros: u64,
        until_micros: u64,
        visit: &mut dyn FnMut(FeedRow<'_>) -> ControlFlow<()>,
    ) -> Result<(), store::Error> {
        let Some(first_micros) = after_micros.checked_add(1) else { return Ok(()) };
        let prefix_bytes = layout::feed_prefix(kind).len();
        let from = layout::feed_key(kind, first_micros, "");
        let to = layout::end_of(&layout::feed_key(kind, until_micros, ""));
        let purged = self.purged(kind)?;
        self.scan_checked(&from, &to, &mut |key, row| {
            let row = FeedRow::decode(&key[prefix_bytes..], row)?;
            let is_erased = purged.get(row.id).is_some_and(|erased_micros| row.time_micros < *erased_micros);
            Ok(if is_erased { ControlFlow::Continue(()) } else { visit(row) })
        })
    }

    /// The ranges of an index that may have rows of this shard. No entity is in more than one.
    pub fn index_ranges(&self, hash: u64) -> impl Iterator<Item = IndexRange> {
        separation::ranges(hash, self.head().part).take(if self.is_separated { 1 } else { usize::MAX })
    }

    /// Visits the rows in one range of an index from its own key `from` up to, but not including, `to`, until `visit` breaks. Without `to`,
    /// the scan ends with the range. `visit` gets the index's own keys and rows, and may read from this view.
    pub fn scan_index(
        &self,
        range: IndexRange,
        from: &[u8],
        to: Option<&[u8]>,
        direction: Direction,
        visit: Visit<'_>,
    ) -> Result<(), store::Error> {
        let prefix = layout::index_prefix(range.hash);
        let to = to.map_or_else(|| layout::end_of(&prefix), |to| [&prefix, to].concat());
        let from = [&prefix, from].concat();
        self.shard.scan_derived(&from, &to, direction, &mut |key, row| visit(&key[INDEX_PREFIX_BYTES..], row))
    }

    /// The rows that the readable entities of a kind below `ancestor` have in an index, by the index's own keys. `None` if there are
    /// more than `rows_max`.
    pub(crate) fn index_rows_below(
        &self,
        ancestor: &EntityKey,
        kind: &str,
        hash: u64,
        rows_max: usize,
    ) -> Result<Option<BTreeMap<Bytes, Bytes>>, store::Error> {
        let from = [&layout::keys_prefix(kind)[..], ancestor.id().as_bytes(), b"/"].concat();
        let index = layout::all_ranges_prefix(hash);
        let is_wanted = |key: &Bytes| key.starts_with(&index) && key.get(INDEX_PREFIX_BYTES) != Some(&UNREADABLE);
        let mut keys = Vec::new();
        self.scan_checked(&from, &layout::end_of(&from), &mut |_, row| {
            keys.extend(IndexKeys::decode(Bytes::copy_from_slice(row))?.iter().filter(is_wanted));
            Ok(if keys.len() > rows_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        if keys.len() > rows_max {
            return Ok(None);
        }

        let mut rows = BTreeMap::new();
        for key in keys {
            rows.extend(self.shard.derived_row(&key)?.map(|row| (key.slice(INDEX_PREFIX_BYTES..), row)));
        }
        Ok(Some(rows))
    }

    /// The ids of a kind whose erased feed rows are still being removed, each with the time of its last such erasure.
    fn purged(&self, kind: &str) -> Result<BTreeMap<String, u64>, store::Error> {
        let (prefix, mut purged) = (layout::purge_prefix(kind), BTreeMap::new());
        self.scan_checked(&prefix, &layout::end_of(&prefix), &mut |key, row| {
            let purge = Purge::decode(key, row)?;
            purged.insert(purge.id.to_owned(), purge.erased_micros);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(purged)
    }

    /// Scans with a visitor that may find a row damaged.
    fn scan_checked(&self, from: &[u8], to: &[u8], visit: CheckedVisit<'_>) -> Result<(), store::Error> {
        let mut damage = None;
        self.shard.scan_derived(from, to, Direction::Ascending, &mut |key, row| {
            visit(key, row).unwrap_or_else(|error| {
                damage = Some(damaged(key, error));
                ControlFlow::Break(())
            })
        })?;
        damage.map_or(Ok(()), Err)
    }

    fn progress(&self, prefix: &[u8]) -> Result<Progress, store::Error> {
        let Some(applied) = self.head().applied else { return Ok(Progress::Complete { horizon_micros: 0 }) };
        let key = layout::status_key(prefix);
        let is_current = self.shard.derived_row(layout::MARK_KEY)? == Some(layout::encode_mark(applied));
        let status = match self.shard.derived_row(&key)?.filter(|_| is_current) {
            Some(row) => Status::decode(&row).map_err(|error| damaged(&key, error))?,
            None => Status::default(),
        };
        Ok(match status {
            Status { is_complete: true, horizon_micros, .. } => Progress::Complete { horizon_micros },
            Status { entities_done, .. } => Progress::Building { entities_done },
        })
    }
}

pub(crate) fn damaged(key: &[u8], error: store::RowError) -> store::Error {
    store::Error::damaged(Table::Derived.name(), key, error)
}

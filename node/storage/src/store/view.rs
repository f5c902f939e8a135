//! One shard at one moment: layers and file together, for readers that make many reads which must agree. Reads block.
//!
//! The other reads of the store may combine their layers with a newer file, because versions only grow. That is not enough for
//! derived rows: an entity that has moved within an index would appear twice. So a view begins its transaction first, and takes
//! the layers only if none has left the stack meanwhile. The file then has nothing that the layers do not have or replace.
//!
//! A view shares the layers with the shard's [stack](super::stack), which puts later changes on top of them.

use redb::ReadableTable;
use std::cell::OnceCell;
use std::collections::{BTreeSet, btree_map};
use std::fmt;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::Bytes;
use redb::ReadOnlyTable;

use berth_shared::ids::{ShardId, Version};
use berth_shared::key::EntityKey;

use super::file::{self, EntityTables, Reading};
use super::layer::{ShardLayer, newer};
use super::layout::{self, GENERATION_BYTES};
use super::model::{EventsPage, ShardHead, Snapshot, StoredEntity};
use super::place::Place;
use super::read::{self, PageLimits, Tables};
use super::tables::Table;
use super::{Error, Store};

/// A consistent view of a shard. It keeps pages of the file and layers alive, so drop it soon.
pub struct ShardView {
    place: Place,
    head: ShardHead,
    /// The oldest first.
    layers: Vec<Arc<ShardLayer>>,
    derived: OnceCell<ReadOnlyTable<file::Bytes, file::Bytes>>,
    entities: OnceCell<Tables>,
    transaction: Arc<Reading>,
}

/// The order in which a scan visits keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Ascending,
    Descending,
}

/// Receives the key and the fields of each row. Both are borrowed from the store.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

impl Store {
    /// Takes a view with everything written until now. A shard that was never written to has an empty one. Blocks.
    pub fn shard_view(&self, shard: ShardId) -> Result<ShardView, Error> {
        let stack = self.shared.stacks.of(shard);
        loop {
            let written = stack.lock().written();
            let generation = self.shared.queue.lock().head(shard).map(|head| head.generation);
            let transaction = Arc::new(self.shared.begin_read()?);
            // Under the stack's lock, the head is that of its newest change.
            let stack = stack.lock();
            let head = self.shared.queue.lock().head(shard).cloned();
            if stack.written() != written || head.as_ref().map(|head| head.generation) != generation {
                continue;
            }
            let (head, layers) = (head.unwrap_or_default(), stack.share());
            let (derived, entities) = (OnceCell::new(), OnceCell::new());
            return Ok(ShardView { place: Place::of(shard, &head), head, layers, derived, entities, transaction });
        }
    }
}

impl ShardView {
    /// The same view, for another thread.
    #[must_use]
    pub fn share(&self) -> Self {
        let (head, layers, transaction) = (self.head.clone(), self.layers.clone(), self.transaction.clone());
        Self { place: self.place, head, layers, derived: OnceCell::new(), entities: OnceCell::new(), transaction }
    }

    /// The head that describes this view exactly: its applied entry, time and incarnation.
    pub fn head(&self) -> &ShardHead {
        &self.head
    }

    /// False if rows of this entity in the view belong to another shard. Free unless the shard shares its prefix.
    pub fn holds(&self, kind: &[u8], id: &[u8]) -> bool {
        self.place.holds_name(kind, id)
    }

    /// True if the derived row with this key belongs to another shard. Always false for an index row, which does not name its kind;
    /// use [`Self::holds`] for those.
    pub fn is_foreign(&self, key: &[u8]) -> bool {
        self.place.is_foreign(Table::Derived, key)
    }

    /// Reads an entity with its snapshot and the events after it; `None` if it never had an event.
    pub fn entity(&self, key: &EntityKey) -> Result<Option<StoredEntity>, Error> {
        if !self.place.holds(key) {
            return Ok(None);
        }
        let pending = read::pending_to_load(self.layers(), key);
        self.transaction.checked(read::read_entity(self.entity_tables()?, &self.place.entity_key(key), pending))
    }

    /// Reads an entity's version and whether it is deleted, without its state; `None` if it never had an event.
    pub fn version(&self, key: &EntityKey) -> Result<Option<(Version, bool)>, Error> {
        if !self.place.holds(key) {
            return Ok(None);
        }
        if let Some(pending) = self.layers().rev().find_map(|layer| layer.entities.get(key)) {
            return Ok((pending.version > 0).then_some((pending.version, pending.deleted)));
        }
        Ok(self
            .transaction
            .checked(self.entity_tables()?.head(&self.place.entity_key(key)))?
            .map(|head| (head.version, head.deleted)))
    }

    /// Reads an entity's newest snapshot, without the events after it. It is void if the history now begins after its version.
    pub fn snapshot(&self, key: &EntityKey) -> Result<Option<Snapshot>, Error> {
        if !self.place.holds(key) {
            return Ok(None);
        }
        let (tables, entity_key) = (self.entity_tables()?, self.place.entity_key(key));
        let stored = tables.head(&entity_key).and_then(|head| tables.snapshot(&entity_key, &head.unwrap_or_default()));
        let stored = self.transaction.checked(stored)?;
        let pending = self.layers().filter_map(|layer| layer.entities.get(key));
        Ok(pending.fold(stored, |older, pending| newer(older.filter(|_| !pending.is_anew), pending.snapshot.clone())))
    }

    /// Reads the time of an entity's last event, without the event; `None` if it never had one.
    pub fn last_event_micros(&self, key: &EntityKey) -> Result<Option<u64>, Error> {
        if !self.place.holds(key) {
            return Ok(None);
        }
        let mut newest_first = self.layers().rev().filter_map(|layer| layer.entities.get(key));
        if let Some(pending) = newest_first.find(|pending| pending.is_anew || !pending.events.is_empty()) {
            return Ok(pending.events.last().map(|event| event.time_micros));
        }
        Ok(self
            .transaction
            .checked(self.entity_tables()?.head(&self.place.entity_key(key)))?
            .map(|head| head.last_event_time_micros))
    }

    /// Reads events like [`Store::events`].
    pub fn events(
        &self,
        key: &EntityKey,
        after: Version,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Option<EventsPage>, Error> {
        if !self.place.holds(key) {
            return Ok(None);
        }
        let limits = PageLimits { after, limit: limit.max(1), bytes_max };
        let pending = limits.pending_in(self.layers(), key);
        self.transaction.checked(read::read_events(self.entity_tables()?, &self.place.entity_key(key), pending, limits))
    }

    /// The kinds that have entities here, deleted ones included. Costs one lookup per kind. Under a shared prefix, it includes the
    /// kinds of other shards.
    pub fn kinds(&self) -> Result<BTreeSet<String>, Error> {
        let mut kinds = BTreeSet::new();
        for layer in self.layers() {
            let mut from = String::new();
            while let Some((key, _)) =
                layer.entities.range::<str, _>((Bound::Included(&*from), Bound::Unbounded)).next()
            {
                kinds.insert(key.kind().to_owned());
                // This character follows the slash that ends a kind.
                from = format!("{}0", key.kind());
            }
        }
        for heads in [Table::Entity, Table::Deleted] {
            let table = self.transaction.open_table(heads.definition()).map_err(redb::Error::from)?;
            let first = self.place.entities().key(&[]);
            let (mut from, end) = (first.clone(), self.place.entities().end());
            while let Some((key, _)) = table.range(from.as_slice()..end.as_slice())?.next().transpose()? {
                let entity = layout::decode_name(&key.value()[GENERATION_BYTES..]);
                let entity = entity.map_err(|error| Error::damaged(heads.name(), key.value(), error))?;
                from = [&first[..], entity.kind().as_bytes(), &[1]].concat();
                kinds.insert(entity.kind().to_owned());
            }
        }
        Ok(kinds)
    }

    /// Reads one derived row. `key` is without shard and generation.
    pub fn derived_row(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        if let Some(row) = self.layers().rev().find_map(|layer| layer.plain.get(&Table::Derived)?.get(key)) {
            return Ok(row.clone());
        }
        if self.is_foreign(key) {
            return Ok(None);
        }
        let key = self.place.key(Table::Derived, key);
        let Some(row) = self.derived_table()?.get(key.as_slice())? else { return Ok(None) };
        Ok(Some(Bytes::copy_from_slice(self.transaction.checked(fields(&key, row.value()))?)))
    }

    /// Visits the derived rows from the key `from` up to, but not including, the key `to`, until `visit` breaks. Keys are
    /// without shard and generation. No row is copied.
    ///
    /// Under a shared prefix, `visit` also gets the rows of other shards, so that it can bound the work of a scan. They may be
    /// outdated, and it must pass over them; see [`Self::is_foreign`].
    pub fn scan_derived(&self, from: &[u8], to: &[u8], direction: Direction, visit: Visit<'_>) -> Result<(), Error> {
        if from >= to {
            return Ok(());
        }
        let mut pending = PendingRows::new(&self.layers, from, to, direction);
        let table = self.derived_table()?;
        let ranges = self.place.ranges(Table::Derived, from, Some(to));
        let ranges = ranges.iter().map(|range| table.range(range.start.as_slice()..range.end.as_slice()));
        let mut stored = ranges.collect::<Result<Vec<_>, _>>()?.into_iter().flatten();
        let mut next_pending = pending.next();
        loop {
            let row = direction.step(&mut stored).transpose()?;
            let row = row.as_ref().map(|(key, row)| (key.value(), row.value()));
            let own = row.map(|(key, _)| &key[GENERATION_BYTES..]);
            let mut is_replaced = false;
            while let Some((key, row)) =
                next_pending.filter(|(key, _)| own.is_none_or(|own| !direction.is_before(own, key)))
            {
                is_replaced = own == Some(&key[..]);
                if row.as_ref().is_some_and(|row| visit(key, row).is_break()) {
                    return Ok(());
                }
                next_pending = pending.next();
            }
            let Some((key, row)) = row else { return Ok(()) };
            if !is_replaced && visit(&key[GENERATION_BYTES..], self.transaction.checked(fields(key, row))?).is_break() {
                return Ok(());
            }
        }
    }

    /// Puts the layers of an earlier view on this one's file, which is not consistent. Only a planted bug calls this.
    #[doc(hidden)]
    pub fn with_layers_of(self, earlier: Self) -> Self {
        let is_same_content = earlier.head.generation == self.head.generation;
        if is_same_content { Self { head: earlier.head, layers: earlier.layers, ..self } } else { self }
    }

    fn layers(&self) -> impl DoubleEndedIterator<Item = &ShardLayer> + Clone {
        self.layers.iter().map(Arc::as_ref)
    }

    fn entity_tables(&self) -> Result<&Tables, Error> {
        match self.entities.get() {
            Some(tables) => Ok(tables),
            None => EntityTables::open(&self.transaction).map(|tables| self.entities.get_or_init(|| tables)),
        }
    }

    fn derived_table(&self) -> Result<&ReadOnlyTable<file::Bytes, file::Bytes>, Error> {
        if let Some(table) = self.derived.get() {
            return Ok(table);
        }
        let table = self.transaction.open_table(Table::Derived.definition()).map_err(redb::Error::from)?;
        Ok(self.derived.get_or_init(|| table))
    }
}

impl Direction {
    fn step<I: DoubleEndedIterator>(self, rows: &mut I) -> Option<I::Item> {
        match self {
            Self::Ascending => rows.next(),
            Self::Descending => rows.next_back(),
        }
    }

    fn is_before(self, one: &[u8], other: &[u8]) -> bool {
        match self {
            Self::Ascending => one < other,
            Self::Descending => one > other,
        }
    }
}

/// A row in a layer; `None` if it is removed.
type PendingRow<'a> = (&'a Bytes, &'a Option<Bytes>);
type LayerRows<'a> = btree_map::Range<'a, Bytes, Option<Bytes>>;

/// Merges the derived rows of all layers. The newest layer wins.
struct PendingRows<'a> {
    direction: Direction,
    /// The next row of each layer, and its other ones. The newest layer is first.
    layers: Vec<(Option<PendingRow<'a>>, LayerRows<'a>)>,
}

impl<'a> PendingRows<'a> {
    fn new(layers: &'a [Arc<ShardLayer>], from: &[u8], to: &[u8], direction: Direction) -> Self {
        let layers = layers.iter().rev().filter_map(|layer| {
            let rows = layer.plain.get(&Table::Derived)?;
            let mut rest = rows.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)));
            Some((direction.step(&mut rest), rest))
        });
        Self { direction, layers: layers.collect() }
    }

    fn next(&mut self) -> Option<PendingRow<'a>> {
        let (direction, rows) = (self.direction, self.layers.iter().filter_map(|(next, _)| *next));
        let first = rows.reduce(|newer, older| if direction.is_before(older.0, newer.0) { older } else { newer })?;
        for (next, rest) in &mut self.layers {
            if next.is_some_and(|(key, _)| key == first.0) {
                *next = direction.step(rest);
            }
        }
        Some(first)
    }
}

fn fields<'r>(key: &[u8], row: &'r [u8]) -> Result<&'r [u8], Error> {
    layout::decode_plain(Table::Derived, key, row).map_err(|error| Error::damaged(Table::Derived.name(), key, error))
}

impl fmt::Debug for ShardView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardView").field("place", &self.place).field("head", &self.head).finish_non_exhaustive()
    }
}

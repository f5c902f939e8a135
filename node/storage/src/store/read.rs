//! Reads of the file merged with the layers that are not in it yet. Most calls block.
//!
//! A reader first copies what it needs from the layers, and only then begins
//! its transaction. So everything that has left the layers is in the transaction. Changes that are in both count once:
//! versions only grow. If a snapshot or a split has replaced the shard's content in between, the read starts over, because rows of the
//! former content may be missing in the transaction.
//!
//! Forgetting an entity is the only change that lowers its version. So a read also starts over if one has come in between, and
//! a layer that has one voids the file and the layers below it for that entity.

use std::ops::ControlFlow;

use redb::ReadOnlyTable;

use berth_shared::ids::{ShardId, Version};
use berth_shared::key::EntityKey;

use super::file::{self, EntityTables, Reading};
use super::layer::{PendingEntity, ShardLayer, newer};
use super::layout::{self, EntityHead, RowError};
use super::model::{EventsPage, Lane, OutcomeIndexRow, OutcomeRow, RowBounds, StoredEntity, StoredEvent};
use super::place::Place;
use super::stack::Stack;
use super::tables::Table;
use super::{Error, Store, deleted};

/// Folding an event takes about as long as parsing so many bytes.
const FOLD_BYTES: usize = 128;

pub(super) type Tables = EntityTables<ReadOnlyTable<file::Bytes, file::Bytes>>;

impl Store {
    /// Reads an entity; `None` if it never had an event, or is not in this shard. Blocks.
    pub fn entity(&self, shard: ShardId, key: &EntityKey) -> Result<Option<StoredEntity>, Error> {
        let entities = self.entities(shard, std::slice::from_ref(key))?;
        Ok(entities.into_iter().next().flatten())
    }

    /// Reads many entities of one shard, at one moment. Blocks.
    pub fn entities(&self, shard: ShardId, keys: &[EntityKey]) -> Result<Vec<Option<StoredEntity>>, Error> {
        let look = |stack: &Stack| keys.iter().map(|key| pending_to_load(stack.layers(), key)).collect::<Vec<_>>();
        let Some(View { place, pending, transaction }) = self.view(shard, look)? else {
            return Ok(vec![None; keys.len()]);
        };
        let tables = EntityTables::open(&transaction)?;
        let read = |(key, pending)| {
            if place.holds(key) { read_entity(&tables, &place.entity_key(key), pending) } else { Ok(None) }
        };
        let entities: Vec<_> = transaction.checked(keys.iter().zip(pending).map(read).collect())?;
        let loaded_bytes = entities.iter().flatten().map(loaded_bytes).sum();
        if loaded_bytes > 0 {
            self.shared.queue.lock().note_loaded(shard, loaded_bytes);
        }
        Ok(entities)
    }

    /// Like [`Self::entities`], without their states and events.
    pub fn entity_heads(&self, shard: ShardId, keys: &[EntityKey]) -> Result<Vec<Option<EntityHead>>, Error> {
        let look = |stack: &Stack| {
            let head = |key| {
                let pending = stack.layers().filter_map(|layer| layer.entities.get(key));
                let heads = pending.map(|pending| (head_of(pending), pending.is_anew));
                heads.reduce(|older, newer| if newer.1 { newer } else { (merge_heads(older.0, newer.0), older.1) })
            };
            keys.iter().map(head).collect::<Vec<_>>()
        };
        let Some(View { place, pending, transaction }) = self.view(shard, look)? else {
            return Ok(vec![None; keys.len()]);
        };
        let open = |table: Table| transaction.open_table(table.definition()).map_err(redb::Error::from);
        let tables = [open(Table::Entity)?, open(Table::Deleted)?];
        let read = |(key, pending): (&EntityKey, Option<(EntityHead, bool)>)| {
            if !place.holds(key) {
                return Ok(None);
            }
            if let Some((head, true)) = pending {
                return Ok((head.version > 0).then_some(head));
            }
            let stored = deleted::head(tables.each_ref(), &place.entity_key(key))?;
            Ok(stored.into_iter().chain(pending.map(|(head, _)| head)).reduce(merge_heads))
        };
        transaction.checked(keys.iter().zip(pending).map(read).collect())
    }

    /// Reads events after version `after`: at most `limit`, and at most `bytes_max` stored bytes, but at least one if there
    /// is one. `None` if the entity never had an event. Blocks.
    pub fn events(
        &self,
        shard: ShardId,
        key: &EntityKey,
        after: Version,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Option<EventsPage>, Error> {
        let limits = PageLimits { after, limit: limit.max(1), bytes_max };
        let look = |stack: &Stack| limits.pending_in(stack.layers(), key);
        let Some(View { place, pending, transaction }) = self.view(shard, look)? else { return Ok(None) };
        if !place.holds(key) {
            return Ok(None);
        }
        transaction.checked(read_events(&EntityTables::open(&transaction)?, &place.entity_key(key), pending, limits))
    }

    /// Returns the page of [`Self::events`] if it has events and the layers hold them all. Does not block.
    pub fn queued_events(
        &self,
        shard: ShardId,
        key: &EntityKey,
        after: Version,
        limit: usize,
        bytes_max: usize,
    ) -> Option<EventsPage> {
        let stack = self.shared.stacks.of(shard);
        let stack = stack.lock();
        let pending = || stack.layers().filter_map(|layer| layer.entities.get(key));
        if pending().any(|pending| pending.beginning.is_some() || pending.is_anew) {
            return None;
        }
        let mut page =
            Page { events: Vec::new(), next: after.checked_add(1)?, limit: limit.max(1), bytes_left: bytes_max };
        for event in pending().flat_map(|pending| pending.events_between(after, Version::MAX)) {
            if event.version != page.next || page.add(event.clone()).is_break() {
                break;
            }
        }
        let (last, newest) = (page.events.last()?.version, pending().next_back()?.version);
        Some(EventsPage { events: page.events, next: (last < newest).then_some(last) })
    }

    /// Reads an outcome; `None` if it was never stored or has expired. Blocks.
    pub fn outcome(&self, shard: ShardId, lane: Lane, row: u64) -> Result<Option<OutcomeRow>, Error> {
        let look = |stack: &Stack| {
            for pending in stack.layers().rev() {
                if row < pending.expired.of(lane) {
                    return Pending::Expired;
                }
                if let Some(outcome) = pending.outcomes.get(&(lane, row)) {
                    return Pending::Stored(outcome.clone());
                }
            }
            Pending::Unknown
        };
        let Some(View { place, pending, transaction }) = self.view(shard, look)? else { return Ok(None) };
        match pending {
            Pending::Expired => return Ok(None),
            Pending::Stored(outcome) => return Ok(Some(outcome)),
            Pending::Unknown => {}
        }
        transaction.checked(file::outcome(&transaction, &layout::outcome_key(shard, place.own.generation, lane, row)))
    }

    /// Visits every outcome in a shard's window, each lane by ascending row, to rebuild an index at startup. Blocks.
    pub fn outcomes(&self, shard: ShardId, visit: &mut dyn FnMut(OutcomeIndexRow)) -> Result<(), Error> {
        let look = |stack: &Stack| {
            let layers = || stack.layers();
            let expired = layers().fold(RowBounds::default(), |expired, layer| expired.max(layer.expired));
            let pending: Vec<_> =
                layers().flat_map(|layer| layer.outcomes.values().map(OutcomeRow::index_row)).collect();
            (expired, pending)
        };
        let Some(View { place, pending: (expired, pending), transaction }) = self.view(shard, look)? else {
            return Ok(());
        };
        // Rows increase within a lane, so pending ones come after those in the file.
        let first_pending = |lane: Lane| pending.iter().filter(|row| row.lane == lane).map(|row| row.row).min();
        let ends = Lane::ALL.map(|lane| first_pending(lane).unwrap_or(u64::MAX));
        let visited = file::visit_outcomes(&transaction, shard, place.own.generation, &mut |outcome| {
            if (expired.of(outcome.lane)..ends[outcome.lane as usize]).contains(&outcome.row) {
                visit(outcome.index_row());
            }
        });
        transaction.checked(visited)?;
        pending.into_iter().filter(|row| row.row >= expired.of(row.lane)).for_each(visit);
        Ok(())
    }

    /// Takes what `look` returns from the layers, and then begins the transaction that it belongs on top of. `None` if
    /// nothing of the shard was ever written.
    pub(super) fn view<T>(&self, shard: ShardId, look: impl Fn(&Stack) -> T) -> Result<Option<View<T>>, Error> {
        loop {
            let counted = |stack: &Stack| (look(stack), stack.forgettings());
            let Some((place, (pending, forgettings))) = self.look(shard, counted) else { return Ok(None) };
            let transaction = self.shared.begin_read()?;
            // Rows are cleared, swept or changed by another shard only after the head has left them.
            if self.look(shard, Stack::forgettings) == Some((place, forgettings)) {
                return Ok(Some(View { place, pending, transaction }));
            }
        }
    }

    /// The shard's place, and then what `look` returns from its layers. `None` if nothing of it was ever written.
    pub(super) fn look<T>(&self, shard: ShardId, look: impl FnOnce(&Stack) -> T) -> Option<(Place, T)> {
        let place = self.shared.queue.lock().place(shard)?;
        let stack = self.shared.stacks.of(shard);
        let found = look(&stack.lock());
        Some((place, found))
    }
}

pub(super) struct View<T> {
    pub(super) place: Place,
    pub(super) pending: T,
    pub(super) transaction: Reading,
}

/// State of an outcome in the layers.
enum Pending {
    Stored(OutcomeRow),
    Expired,
    Unknown,
}

fn head_of(pending: &PendingEntity) -> EntityHead {
    EntityHead {
        version: pending.version,
        deleted: pending.deleted,
        last_event_time_micros: pending.events.last().map_or(0, |event| event.time_micros),
        snapshot_version: pending.snapshot.as_ref().map_or(0, |snapshot| snapshot.version),
    }
}

/// The file may be ahead of a layer, but numbers only grow.
fn merge_heads(one: EntityHead, other: EntityHead) -> EntityHead {
    EntityHead {
        last_event_time_micros: one.last_event_time_micros.max(other.last_event_time_micros),
        snapshot_version: one.snapshot_version.max(other.snapshot_version),
        ..if one.version > other.version { one } else { other }
    }
}

/// The work of loading an entity, in bytes of JSON.
fn loaded_bytes(entity: &StoredEntity) -> usize {
    let state = entity.snapshot.as_ref().map_or(0, |snapshot| snapshot.state.len());
    state + entity.event_bytes as usize + FOLD_BYTES * entity.events.len()
}

/// The pending changes that [`read_entity`] needs. A busy entity has far more events in memory than follow its snapshot.
pub(super) fn pending_to_load<'a>(
    layers: impl Iterator<Item = &'a ShardLayer> + Clone,
    key: &EntityKey,
) -> Vec<PendingEntity> {
    let pending = || layers.clone().filter_map(|layer| layer.entities.get(key));
    let begins = pending().filter_map(|pending| Some(pending.beginning.as_ref()?.version)).max();
    let snapshot = pending().filter_map(|pending| Some(pending.snapshot.as_ref()?.version)).max();
    // The snapshot's own event may be the last one, whose time is read.
    let after = snapshot.filter(|_| snapshot >= begins).map_or(0, |version| version - 1);
    pending_in(layers, key, after, Version::MAX)
}

/// Pending changes of an entity, older layer first, with only the events after version `after`, up to version `last`.
fn pending_in<'a>(
    layers: impl Iterator<Item = &'a ShardLayer>,
    key: &EntityKey,
    after: Version,
    last: Version,
) -> Vec<PendingEntity> {
    let mut copies = Vec::new();
    for pending in layers.filter_map(|layer| layer.entities.get(key)) {
        if pending.is_anew {
            copies.clear();
        }
        // A history that begins late must still fill its page.
        let begins_here =
            pending.base_version() > after && pending.events.first().is_some_and(StoredEvent::is_beginning);
        let last = if begins_here { last.saturating_add(pending.base_version() - after) } else { last };
        copies.push(PendingEntity {
            events: pending.events_between(after, last).to_vec(),
            snapshot: pending.snapshot.clone(),
            beginning: pending.beginning.clone(),
            ..*pending
        });
    }
    copies
}

/// The entity's head in the file, unless the pending changes have voided it.
fn stored_head(tables: &Tables, entity_key: &[u8], pending: &[PendingEntity]) -> Result<Option<EntityHead>, Error> {
    if pending.first().is_some_and(|pending| pending.is_anew) { Ok(None) } else { tables.head(entity_key) }
}

pub(super) fn read_events(
    tables: &Tables,
    entity_key: &[u8],
    pending: Vec<PendingEntity>,
    PageLimits { after, limit, bytes_max }: PageLimits,
) -> Result<Option<EventsPage>, Error> {
    let head = stored_head(tables, entity_key, &pending)?;
    let newest = pending.iter().map(|pending| pending.version).chain(head.map(|head| head.version)).max();
    let Some(newest) = newest.filter(|newest| *newest > 0) else { return Ok(None) };

    let mut page = Page { events: Vec::new(), next: after.saturating_add(1), limit, bytes_left: bytes_max };
    let beginning = pending.iter().filter_map(|pending| pending.beginning.as_deref()).max_by_key(|event| event.version);
    let beginning = beginning.filter(|beginning| beginning.version > after);
    let mut is_full = beginning.is_some_and(|beginning| page.add(beginning.clone()).is_break());
    if let Some(head) = head.filter(|_| !is_full) {
        tables.visit_events(entity_key, &head, page.next - 1, &mut |event| {
            let added = page.add(event);
            is_full = added.is_break();
            added
        })?;
    }
    for event in pending.into_iter().flat_map(|pending| pending.events) {
        // Events that the file has too are in the page already.
        let follows = event.version == page.next || (page.events.is_empty() && event.is_beginning());
        if !is_full && follows && page.add(event).is_break() {
            break;
        }
    }
    if page.events.is_empty() && after < newest {
        return Err(Error::damaged("events", entity_key, RowError::Field("an event")));
    }
    let last = page.events.last().map_or(after, |event| event.version);
    Ok(Some(EventsPage { events: page.events, next: (last < newest).then_some(last) }))
}

pub(super) fn read_entity(
    tables: &Tables,
    entity_key: &[u8],
    pending: Vec<PendingEntity>,
) -> Result<Option<StoredEntity>, Error> {
    let head = stored_head(tables, entity_key, &pending)?;
    if head.is_none() && pending.iter().all(|pending| pending.version == 0) {
        return Ok(None);
    }
    let head = head.unwrap_or_default();
    let EntityHead { mut version, mut deleted, mut last_event_time_micros, .. } = head;
    let mut snapshot = tables.snapshot(entity_key, &head)?;
    for pending in &pending {
        if pending.version >= version {
            version = pending.version;
            deleted = pending.deleted;
            last_event_time_micros = pending.events.last().map_or(last_event_time_micros, |event| event.time_micros);
        }
        snapshot = newer(snapshot, pending.snapshot.clone());
    }
    let beginning = pending.iter().filter_map(|pending| pending.beginning.as_deref()).max_by_key(|event| event.version);
    let beginning = beginning.cloned();
    let begins = beginning.as_ref().map_or(0, |beginning| beginning.version);
    let snapshot = snapshot.filter(|snapshot| snapshot.version >= begins);

    let after = snapshot.as_ref().map_or(0, |snapshot| snapshot.version);
    let mut events = Vec::new();
    tables.visit_events(entity_key, &head, after, &mut |event| {
        events.push(event);
        ControlFlow::Continue(())
    })?;
    let mut last = events.last().map_or(after, |event| event.version);
    for event in pending.into_iter().flat_map(|pending| pending.events) {
        if event.version == last + 1 || (events.is_empty() && event.version > last && event.is_beginning()) {
            last = event.version;
            events.push(event);
        }
    }
    if last != version {
        return Err(Error::damaged("events", entity_key, RowError::Field("an event")));
    }
    if let Some(beginning) = beginning.filter(|beginning| beginning.version > after) {
        events.retain(|event| event.version > beginning.version);
        events.insert(0, beginning);
    }
    let event_bytes = events.iter().map(StoredEvent::stored_bytes).sum();
    Ok(Some(StoredEntity { version, deleted, last_event_time_micros, snapshot, events, event_bytes }))
}

/// Selects a page of an entity's events.
#[derive(Clone, Copy)]
pub(super) struct PageLimits {
    pub(super) after: Version,
    pub(super) limit: usize,
    pub(super) bytes_max: usize,
}

impl PageLimits {
    /// The pending changes of an entity, with the events that the page may need.
    pub(super) fn pending_in<'a>(
        self,
        layers: impl Iterator<Item = &'a ShardLayer>,
        key: &EntityKey,
    ) -> Vec<PendingEntity> {
        pending_in(layers, key, self.after, self.after.saturating_add(self.limit as Version))
    }
}

/// A page being filled.
struct Page {
    events: Vec<StoredEvent>,
    next: Version,
    limit: usize,
    bytes_left: usize,
}

impl Page {
    fn add(&mut self, event: StoredEvent) -> ControlFlow<()> {
        let bytes = event.stored_bytes() as usize;
        if self.events.len() == self.limit || (bytes > self.bytes_left && !self.events.is_empty()) {
            return ControlFlow::Break(());
        }
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        self.next = event.version + 1;
        self.events.push(event);
        ControlFlow::Continue(())
    }
}

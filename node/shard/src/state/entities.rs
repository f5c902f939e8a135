//! LRU cache of a shard's entities. Pure: an entity is passivated by dropping it, because the store has everything that was
//! applied. Of an entity that is only applied to, it has just the [`Head`].

use bytes::Bytes;
use hashbrown::{DefaultHashBuilder, HashMap};
use lru::LruCache;

use berth_node_entity::erased::{Kind, State};
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;

use crate::state::derived::IndexKeys;

/// An entity in memory, as of the last applied record. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Resident {
    pub version: Version,
    pub deleted: bool,
    /// True if the state rests on a snapshot that names no shape, although its kind has one. Its next snapshots then name
    /// none either, until it has been compared with its events.
    pub is_unverified: bool,
    /// `None` if this program cannot fold the entity's events, because it does not know the kind or cannot read an event.
    pub state: Option<State>,
    /// The state as JSON, built on first use at this version, if it has at least [`JSON_BYTES_MIN`].
    pub json: Option<Bytes>,
    /// Events since the last stored snapshot.
    pub unsnapshotted: Unsnapshotted,
    /// The keys of its index rows, by which the next change removes them.
    pub index_keys: Option<IndexKeys>,
    /// The value of `@updated`, which a migration passes on. It is 0 if it is not known.
    pub updated_micros: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Unsnapshotted {
    pub events: u32,
    pub bytes: u64,
    /// The length of the state's JSON when that was last known, and otherwise 0.
    pub state_bytes: u32,
}

/// All that a replica needs in order to check and store the records of an entity that is not resident.
#[derive(Clone, Copy, Debug, Default)]
pub struct Head {
    pub version: Version,
    pub deleted: bool,
    /// It lacks the bytes of events that were stored before the head was read.
    pub unsnapshotted: Unsnapshotted,
}

/// Estimated memory of a head beyond its key.
const HEAD_BYTES: usize = 128;
/// Estimated memory of a resident beyond its key and state: map entry, list node, reference counts.
const OVERHEAD_BYTES: usize = 320;
/// Shorter JSON is not cached: it takes more memory than state, and no longer to make than to find.
pub(crate) const JSON_BYTES_MIN: usize = 256;

impl Resident {
    /// The state version, if this is the entity of a script.
    pub(crate) fn script_version(&self) -> Option<u32> {
        self.state.as_ref()?.script_version()
    }

    pub fn absent(state: Option<State>) -> Self {
        let unsnapshotted = Unsnapshotted::default();
        Self {
            version: 0,
            deleted: false,
            is_unverified: false,
            state,
            json: None,
            unsnapshotted,
            index_keys: None,
            updated_micros: 0,
        }
    }

    fn head(&self) -> Head {
        Head { version: self.version, deleted: self.deleted, unsnapshotted: self.unsnapshotted }
    }

    /// Brings the estimate of the state's memory up to date. Whoever folds or parses a resident's state must call it.
    pub fn weigh(&mut self, kind: &dyn Kind) {
        if let Some(state) = &mut self.state {
            kind.weigh(state, self.json.as_ref().map(Bytes::len));
        }
    }

    /// The estimated memory of the state and its cached JSON.
    pub(crate) fn state_bytes(&self) -> usize {
        self.state.as_ref().map_or(0, State::memory_bytes) + self.json.as_ref().map_or(0, Bytes::len)
    }

    /// Estimates the resident's memory.
    fn weight(&self, key: &EntityKey) -> usize {
        OVERHEAD_BYTES + key.as_str().len() + self.state_bytes() + self.index_keys.as_ref().map_or(0, IndexKeys::bytes)
    }

    fn drop_short_json(&mut self) {
        self.json.take_if(|json| json.len() < JSON_BYTES_MIN);
    }
}

#[derive(Debug)]
pub struct Entities {
    /// Bounded in bytes over all shards of the node, by [`crate::state::residency`].
    residents: LruCache<EntityKey, Slot, DefaultHashBuilder>,
    /// Each with the time of its last use. They count towards the same limit. Invariant: none of them is resident.
    heads: LruCache<EntityKey, (Head, u64), DefaultHashBuilder>,
    bytes: usize,
    /// Invariant: has every entity that is being read from the store, and counts the changes applied to it meanwhile, because a
    /// read that began before a change may miss it.
    loads: HashMap<EntityKey, Loads>,
}

/// The number of changes to an entity when a load of it began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoadTicket {
    changes: u64,
}

#[derive(Debug)]
struct Slot {
    resident: Resident,
    weight: usize,
    used_at: u64,
    /// True if it was loaded or read since its last change.
    is_read: bool,
}

#[derive(Debug, Default)]
struct Loads {
    readers: usize,
    /// Changes since the first of these readers began.
    changes: u64,
}

impl Default for Entities {
    fn default() -> Self {
        let residents = LruCache::unbounded_with_hasher(DefaultHashBuilder::default());
        let heads = LruCache::unbounded_with_hasher(DefaultHashBuilder::default());
        Self { residents, heads, bytes: 0, loads: HashMap::new() }
    }
}

impl Entities {
    /// Returns the resident, and marks it as used at `tick`.
    pub fn touch(&mut self, key: &EntityKey, tick: u64) -> Option<&mut Resident> {
        let slot = self.residents.get_mut(key)?;
        (slot.used_at, slot.is_read) = (tick, true);
        Some(&mut slot.resident)
    }

    pub fn peek(&self, key: &EntityKey) -> Option<&Resident> {
        self.residents.peek(key).map(|slot| &slot.resident)
    }

    pub fn put(&mut self, key: EntityKey, mut resident: Resident, tick: u64) {
        if let Some(loads) = self.loads.get_mut(&key) {
            loads.changes += 1;
        }
        self.remove_head(&key);
        resident.drop_short_json();
        let weight = resident.weight(&key);
        self.bytes += weight;
        if let Some((_, old)) = self.residents.push(key, Slot { resident, weight, used_at: tick, is_read: true }) {
            self.bytes -= old.weight;
        }
    }

    /// Changes a resident in place, and marks it as used at `tick`. `None` if the entity is not resident.
    pub(crate) fn change<T>(
        &mut self,
        key: &EntityKey,
        tick: u64,
        change: impl FnOnce(&mut Resident) -> T,
    ) -> Option<T> {
        let slot = self.residents.get_mut(key)?;
        if let Some(loads) = self.loads.get_mut(key) {
            loads.changes += 1;
        }
        let result = change(&mut slot.resident);
        slot.resident.drop_short_json();
        let weight = slot.resident.weight(key);
        self.bytes = self.bytes - slot.weight + weight;
        (slot.weight, slot.used_at, slot.is_read) = (weight, tick, false);
        Some(result)
    }

    /// The head of an entity, whether it is resident or not.
    pub(crate) fn head(&self, key: &EntityKey) -> Option<Head> {
        self.peek(key).map(Resident::head).or_else(|| self.heads.peek(key).map(|(head, _)| *head))
    }

    /// Adds the present head of an entity, unless it has one.
    pub fn add_head(&mut self, key: &EntityKey, head: Head, tick: u64) {
        if self.head(key).is_none() {
            self.bytes += HEAD_BYTES + key.as_str().len();
            self.heads.push(key.clone(), (head, tick));
        }
    }

    /// Like [`Self::change`], for the head of an entity that is not resident.
    pub(crate) fn change_head<T>(
        &mut self,
        key: &EntityKey,
        tick: u64,
        change: impl FnOnce(&mut Head) -> T,
    ) -> Option<T> {
        let (head, used_at) = self.heads.get_mut(key)?;
        if let Some(loads) = self.loads.get_mut(key) {
            loads.changes += 1;
        }
        *used_at = tick;
        Some(change(head))
    }

    /// Replaces a resident by its head.
    pub(crate) fn shed_state(&mut self, key: &EntityKey, tick: u64) {
        let Some(slot) = self.residents.pop(key) else { return };
        self.bytes -= slot.weight;
        self.add_head(key, slot.resident.head(), tick);
    }

    /// Drops an entity that the store no longer has. Loads of it in progress become outdated.
    pub(crate) fn remove(&mut self, key: &EntityKey) {
        if let Some(loads) = self.loads.get_mut(key) {
            loads.changes += 1;
        }
        self.remove_head(key);
        self.bytes -= self.residents.pop(key).map_or(0, |slot| slot.weight);
    }

    /// Returns the bytes freed.
    fn remove_head(&mut self, key: &EntityKey) -> usize {
        let bytes = self.heads.pop(key).map_or(0, |_| HEAD_BYTES + key.as_str().len());
        self.bytes -= bytes;
        bytes
    }

    /// True for a resident that nobody has read since its last change.
    pub(crate) fn is_unread(&self, key: &EntityKey) -> bool {
        self.residents.peek(key).is_some_and(|slot| !slot.is_read)
    }

    /// True while the entity is being read from the store.
    pub(crate) fn is_loading(&self, key: &EntityKey) -> bool {
        self.loads.contains_key(key)
    }

    /// Caches the JSON of the state at `version`, if that is the resident's version.
    pub fn keep_json(&mut self, key: &EntityKey, version: Version, json: &Bytes) {
        let Some(slot) = self.residents.peek_mut(key) else { return };
        if slot.resident.version != version || slot.resident.json.is_some() {
            return;
        }
        slot.resident.json = Some(json.clone());
        let weight = slot.resident.weight(key);
        self.bytes = self.bytes - slot.weight + weight;
        slot.weight = weight;
    }

    /// Notes that the entity has other index rows now. Loads of it in progress become outdated.
    pub(crate) fn set_index_keys(&mut self, key: &EntityKey, index_keys: Option<IndexKeys>) {
        if let Some(loads) = self.loads.get_mut(key) {
            loads.changes += 1;
        }
        let Some(slot) = self.residents.peek_mut(key) else { return };
        slot.resident.index_keys = index_keys;
        let weight = slot.resident.weight(key);
        self.bytes = self.bytes - slot.weight + weight;
        slot.weight = weight;
    }

    /// Registers a read of `key` from the store.
    pub fn begin_load(&mut self, key: &EntityKey) -> LoadTicket {
        let loads = self.loads.entry(key.clone()).or_default();
        loads.readers += 1;
        LoadTicket { changes: loads.changes }
    }

    /// Caches a loaded entity, unless it is resident already or was changed during the load. Returns whether the load is still
    /// current; if not, the caller must look again.
    pub fn finish_load(&mut self, key: &EntityKey, ticket: LoadTicket, loaded: Option<Resident>, tick: u64) -> bool {
        let Some(loads) = self.loads.get_mut(key) else { return false };
        loads.readers -= 1;
        let spoilt = loads.changes != ticket.changes;
        if loads.readers == 0 {
            self.loads.remove(key);
        }
        let Some(resident) = loaded.filter(|_| !spoilt) else { return !spoilt };
        if !self.residents.contains(key) {
            self.remove_head(key);
            let weight = resident.weight(key);
            self.bytes += weight;
            self.residents.push(key.clone(), Slot { resident, weight, used_at: tick, is_read: true });
        }
        true
    }

    /// The most recently used residents, newest first. Costs O(`count`).
    pub fn busiest(&self, count: usize) -> Vec<EntityKey> {
        self.residents.iter().take(count).map(|(key, _)| key.clone()).collect()
    }

    /// Estimated memory of the entity; 0 if it is not resident.
    pub fn bytes_of(&self, key: &EntityKey) -> usize {
        self.residents.peek(key).map_or(0, |slot| slot.weight)
    }

    /// When the least recently used resident or head was last used.
    pub fn oldest_use(&self) -> Option<u64> {
        let head = self.heads.peek_lru().map(|(_, (_, used_at))| *used_at);
        self.residents.peek_lru().map(|(_, slot)| slot.used_at).into_iter().chain(head).min()
    }

    /// Passivates the least recently used resident or head. Returns the bytes freed.
    pub fn passivate_oldest(&mut self) -> Option<usize> {
        if let Some((key, _)) = self.heads.peek_lru().filter(|(_, (_, used_at))| Some(*used_at) == self.oldest_use()) {
            return Some(self.remove_head(&key.clone()));
        }
        let (_, slot) = self.residents.pop_lru()?;
        self.bytes -= slot.weight;
        Some(slot.weight)
    }

    /// Passivates all residents, because the store's content was replaced. Loads in progress become outdated, too.
    pub fn clear(&mut self) {
        self.residents.clear();
        self.heads.clear();
        self.bytes = 0;
        for loads in self.loads.values_mut() {
            loads.changes += 1;
        }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Number of residents.
    pub fn len(&self) -> usize {
        self.residents.len()
    }

    pub fn is_empty(&self) -> bool {
        self.residents.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(id: &str) -> EntityKey {
        EntityKey::new("counter", id).unwrap()
    }

    fn at(version: Version) -> Resident {
        Resident { version, ..Resident::absent(None) }
    }

    #[test]
    fn the_least_recently_used_is_passivated_and_the_bytes_add_up() {
        let mut entities = Entities::default();
        entities.put(key("a"), at(1), 1);
        entities.put(key("b"), at(1), 2);
        entities.touch(&key("a"), 3);
        assert_eq!(entities.oldest_use(), Some(2));
        entities.passivate_oldest();
        assert!(entities.peek(&key("b")).is_none() && entities.peek(&key("a")).is_some());
        entities.put(key("a"), at(2), 4);
        entities.keep_json(&key("a"), 1, &Bytes::from_static(b"an older version"));
        assert!(entities.peek(&key("a")).unwrap().json.is_none());
        entities.passivate_oldest();
        assert_eq!((entities.bytes(), entities.len()), (0, 0));
    }

    #[test]
    fn heads_share_the_order_and_the_bytes_of_residents() {
        let mut entities = Entities::default();
        entities.add_head(&key("a"), at(1).head(), 1);
        entities.put(key("b"), at(1), 2);
        entities.add_head(&key("b"), at(9).head(), 3);
        entities.add_head(&key("c"), at(1).head(), 4);
        let ticket = entities.begin_load(&key("c"));
        entities.change_head(&key("c"), 5, |head| head.version = 2);
        assert!(!entities.finish_load(&key("c"), ticket, Some(at(1)), 6));
        entities.put(key("c"), at(3), 7);
        entities.shed_state(&key("c"), 8);
        for (id, version) in [("a", 1), ("b", 1), ("c", 3)] {
            assert_eq!(entities.head(&key(id)).unwrap().version, version);
            entities.passivate_oldest();
            assert!(entities.head(&key(id)).is_none(), "{id}");
        }
        assert_eq!((entities.bytes(), entities.oldest_use()), (0, None));
    }

    #[test]
    fn the_busiest_are_the_most_recently_used() {
        let mut entities = Entities::default();
        for (tick, id) in (1..).zip(["a", "b", "c", "d"]) {
            entities.put(key(id), at(1), tick);
        }
        entities.touch(&key("b"), 5);
        assert_eq!(entities.busiest(3), [key("b"), key("d"), key("c")]);
        assert_eq!((entities.busiest(0).len(), entities.busiest(9).len()), (0, 4));
        let sum: usize = entities.busiest(9).iter().map(|key| entities.bytes_of(key)).sum();
        assert_eq!((sum, entities.bytes_of(&key("e"))), (entities.bytes(), 0));
    }

    #[test]
    fn a_load_that_a_record_overtook_is_not_taken_in() {
        let mut entities = Entities::default();
        let ticket = entities.begin_load(&key("a"));
        entities.put(key("a"), at(5), 1);
        entities.passivate_oldest();
        assert!(!entities.finish_load(&key("a"), ticket, Some(at(4)), 2), "the caller must look again");
        assert!(entities.peek(&key("a")).is_none());
        let ticket = entities.begin_load(&key("a"));
        assert!(entities.finish_load(&key("a"), ticket, Some(at(5)), 3));
        assert_eq!(entities.peek(&key("a")).map(|r| r.version), Some(5));
    }

    #[test]
    fn nothing_that_was_loaded_before_a_snapshot_is_there_after_it() {
        let mut entities = Entities::default();
        entities.put(key("a"), at(5), 1);
        let early = entities.begin_load(&key("b"));
        entities.clear();
        assert_eq!((entities.bytes(), entities.len(), entities.oldest_use()), (0, 0, None));
        let late = entities.begin_load(&key("b"));
        assert!(!entities.finish_load(&key("b"), early, Some(at(1)), 2), "it may be of the former content");
        assert!(entities.peek(&key("b")).is_none());
        assert!(entities.finish_load(&key("b"), late, Some(at(9)), 3));
        assert_eq!(entities.peek(&key("b")).map(|resident| resident.version), Some(9));
    }

    #[test]
    fn a_load_that_began_after_the_record_is_taken_in_although_an_earlier_one_still_runs() {
        let mut entities = Entities::default();
        let early = entities.begin_load(&key("a"));
        entities.put(key("a"), at(5), 1);
        entities.passivate_oldest();
        let late = entities.begin_load(&key("a"));
        assert!(entities.finish_load(&key("a"), late, Some(at(5)), 2), "or readers that overlap would look for ever");
        entities.passivate_oldest();
        assert!(!entities.finish_load(&key("a"), early, Some(at(4)), 3));
        assert!(entities.peek(&key("a")).is_none() && entities.loads.is_empty());
    }
}

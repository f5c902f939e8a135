//! Erasure markers: small objects that say which entities were erased, and when. Restores and rewrites go by them. An erasure also
//! covers the entity's descendants, because those that were forgotten before it get no marker of their own.
//!
//! A marker is a JSON object by `kind/id`. A value is the time of the erasure, or since cluster version 13, for a replicated kind,
//! `{"micros":17,"tombstone":"..."}` with the data of the tombstone. That data has the entity's generation, without which a region
//! that has missed the erasure would refill a restored one.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};

use berth_node_shard::Shard;
use berth_node_storage::journal::{Entry, Payload};
use berth_node_storage::record::EventBody;
use berth_node_storage::store::{self, EventsPage, SnapshotItem, Store};
use berth_shared::ids::ShardId;
use berth_shared::key::EntityKey;
use berth_shared::part;
use berth_shared::planted::{self, Bug};
use berth_shared::protocol::message::ERASED;
use berth_shared::seam::Seams;

use super::index::{Mentions, ancestors_of};
use super::pack::Key;
use super::{Error, Location, names};

/// Markers read at the same time.
pub(super) const READ_AHEAD: usize = 16;

/// The last erasure of some entities, by `kind/id`. The header of a marker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Erasures(BTreeMap<String, Erasure>);

/// An erasure at a time of its shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
enum Erasure {
    Plain(u64),
    Replicated { micros: u64, tombstone: String },
}

impl Erasure {
    /// `data` is that of the tombstone.
    fn new(micros: u64, data: &[u8]) -> Self {
        match std::str::from_utf8(data) {
            Ok(data) if data != ERASED && !planted::is(Bug::MarkerDropsGeneration) => {
                Self::Replicated { micros, tombstone: data.to_owned() }
            }
            _ => Self::Plain(micros),
        }
    }

    fn micros(&self) -> u64 {
        let (Self::Plain(micros) | Self::Replicated { micros, .. }) = self;
        *micros
    }

    fn tombstone(&self) -> EventBody {
        let Self::Replicated { tombstone, .. } = self else { return EventBody::erasure() };
        let stated = EventBody { data: tombstone.clone().into(), ..EventBody::erasure() };
        if stated.is_erasure() { stated } else { EventBody::erasure() }
    }
}

impl Erasures {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The number of entities.
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// True if the entity or an ancestor was erased after this time.
    pub(super) fn covers(&self, entity: &str, time_micros: u64) -> bool {
        self.covering(entity, time_micros).is_some()
    }

    /// The tombstone that takes the place of the entity's events of this time, if it or an ancestor was erased later.
    pub(super) fn tombstone(&self, entity: &str, time_micros: u64) -> Option<EventBody> {
        self.covering(entity, time_micros).map(Erasure::tombstone)
    }

    /// The time of the entity's own erasure.
    pub(super) fn time_of(&self, entity: &str) -> Option<u64> {
        self.0.get(entity).map(Erasure::micros)
    }

    fn covering(&self, entity: &str, time_micros: u64) -> Option<&Erasure> {
        let later = |entity: &str| self.0.get(entity).filter(|erased| time_micros < erased.micros());
        later(entity).or_else(|| ancestors_of(entity).find_map(|ancestor| later(ancestor.as_str())))
    }

    /// The time of the last erasure in each of the `founded` first shards, their descendants included.
    pub(super) fn by_founder(&self, founded: u16) -> BTreeMap<ShardId, u64> {
        let mut shards = BTreeMap::new();
        for (entity, erased) in &self.0 {
            if let Some(key) = entity.split_once('/').and_then(|(kind, id)| EntityKey::new(kind, id).ok()) {
                let last = shards.entry(key.shard(founded)).or_insert(0);
                *last = erased.micros().max(*last);
            }
        }
        shards
    }

    /// The entities of `part` that were erased after this time.
    pub(super) fn after(&self, time_micros: u64, part: part::Part) -> Vec<EntityKey> {
        let later = self.0.iter().filter(|(_, erased)| erased.micros() > time_micros);
        let keys =
            later.filter_map(|(entity, _)| entity.split_once('/').and_then(|(kind, id)| EntityKey::new(kind, id).ok()));
        keys.filter(|key| part.holds(key)).collect()
    }

    /// The times of the erasures with their entities, oldest first.
    pub(super) fn by_time(&self) -> BTreeSet<(u64, &str)> {
        self.0.iter().map(|(entity, erased)| (erased.micros(), entity.as_str())).collect()
    }

    pub(super) fn keep_after(&mut self, time_micros: u64) {
        self.0.retain(|_, erased| erased.micros() > time_micros);
    }

    pub(super) fn keep_until(&mut self, time_micros: u64) {
        self.0.retain(|_, erased| erased.micros() <= time_micros);
    }

    /// Removes the erasures that `other` has too, or makes needless by later ones.
    pub(super) fn remove_all(&mut self, other: &Self) {
        self.0.retain(|entity, erased| other.0.get(entity).is_none_or(|known| known.micros() < erased.micros()));
    }

    /// What the objects mention that can hold data of these entities, in a cluster that was founded with this many shards.
    pub(super) fn mentions(&self, founded: u16) -> Mentions {
        let mut mentions = Mentions::default();
        self.0.keys().for_each(|entity| mentions.entity(entity));
        self.by_founder(founded).into_keys().for_each(|shard| mentions.outcomes(shard));
        mentions
    }

    /// Reads a listed marker, without the erasures of another history. Also returns its key.
    pub(super) async fn get(location: &Location, name: &str) -> Result<(Self, Option<Key>), Error> {
        let (mut marker, _, key) = location.get_with_key::<Self>(name).await?;
        if let Some(last_micros) = location.cut_of(name).map(|cut| cut.last_erasure_micros(name)) {
            marker.keep_until(last_micros);
        }
        Ok((marker, key))
    }

    /// Moves the erasures after `parted_micros` behind the end of another history. That has not seen them, so its later events
    /// and bases have the entities' data too.
    pub(super) fn postpone(&mut self, parted_micros: u64, end_micros: u64) {
        for erased in self.0.values_mut().filter(|erased| erased.micros() > parted_micros) {
            let (Erasure::Plain(micros) | Erasure::Replicated { micros, .. }) = erased;
            *micros = end_micros.saturating_add(1).max(*micros);
        }
    }

    /// Adds the `listed` markers of a folder whose names come after `after`. Returns those that are there, but cannot be read. One that
    /// has vanished may have been merged into another, so the folder is then listed again.
    pub(super) async fn read_all(
        &mut self,
        location: &Location,
        mut listed: Vec<String>,
        after: &str,
    ) -> Result<Vec<(String, Error)>, Error> {
        let (mut tried, mut unreadable) = (BTreeSet::new(), Vec::new());
        loop {
            listed.retain(|name| name.as_str() > after && tried.insert(name.clone()));
            let failed = self.read(location, listed).await?;
            let has_vanished = failed.iter().any(|(_, error)| error.is_missing());
            unreadable.extend(failed.into_iter().filter(|(_, error)| !error.is_missing()));
            if !has_vanished {
                return Ok(unreadable);
            }
            listed = location.list(names::ERASURES).await?;
        }
    }

    /// Adds the markers with these names. Returns those that are missing or cannot be read.
    pub(super) async fn read(
        &mut self,
        location: &Location,
        names: Vec<String>,
    ) -> Result<Vec<(String, Error)>, Error> {
        let get = |name: String| async move { (Self::get(location, &name).await, name) };
        let (mut read, mut unreadable) = (stream::iter(names).map(get).buffered(READ_AHEAD), Vec::new());
        while let Some((marker, name)) = read.next().await {
            match marker {
                Ok((marker, _)) => self.add_all(marker),
                Err(error) if error.is_unreadable() => unreadable.push((name, error)),
                Err(error) => return Err(error),
            }
        }
        Ok(unreadable)
    }

    /// Adds the erasures among applied entries. A log also has records that were dropped (rule W1), so the store is asked
    /// whether the history is gone. Returns false if that cannot be told, because a split has given the entity to a shard that is
    /// not on this node.
    pub(super) async fn add_applied(
        &mut self,
        shard: &Shard,
        entries: &[Entry],
        store: &Store,
        seams: &Seams,
    ) -> Result<bool, store::Error> {
        for entry in entries {
            let Payload::Batch(batch) = &entry.payload else { continue };
            for record in batch.records() {
                let is_current = batch.decision_term() == entry.log_id.term;
                let Some(tombstone) = record.events.last().filter(|last| is_current && last.is_erasure()) else {
                    continue;
                };
                let mut page = shard.events_within(&record.key, 0, 1, 0).await?;
                if shard.has_lost(&record.key) {
                    let (store, founded, key) = (store.clone(), shard.part().founded(), record.key.clone());
                    let read = move || first_event_in_half(&store, founded, &key);
                    let Some(found) = seams.spawner.blocking(read).await? else { return Ok(false) };
                    page = Some(found);
                }
                let first = page.and_then(|page| page.events.into_iter().next());
                if let Some(first) = first.filter(|first| first.time_micros >= record.time_micros) {
                    let erased = match first.is_erasure() {
                        true => Erasure::new(first.time_micros, &first.data),
                        false => Erasure::new(record.time_micros, &tombstone.data),
                    };
                    self.add(record.key.as_str(), erased);
                }
            }
        }
        Ok(true)
    }

    /// Adds the erasures since this time that a part of a snapshot shows.
    pub(super) fn add_stored(&mut self, part: &SnapshotItem, since_micros: u64) {
        let SnapshotItem::Entity(change) = part else { return };
        for event in change.events.iter().filter(|event| event.time_micros >= since_micros && event.is_erasure()) {
            self.add(change.key.as_str(), Erasure::new(event.time_micros, &event.data));
        }
    }

    pub(super) fn add_all(&mut self, other: Self) {
        other.0.into_iter().for_each(|(entity, erased)| self.add(&entity, erased));
    }

    fn add(&mut self, entity: &str, erased: Erasure) {
        if self.0.get(entity).is_none_or(|known| known.micros() < erased.micros()) {
            self.0.insert(entity.to_owned(), erased);
        }
    }
}

/// Reads the first event of an entity in the half that holds it now; `None` if the store has no such half. It asks the store,
/// which has a new half before that is hosted. Blocks.
fn first_event_in_half(store: &Store, founded: u16, key: &EntityKey) -> Result<Option<EventsPage>, store::Error> {
    for half in part::Part::path(founded, key.hash64()) {
        let is_stored = || store.shard_head(half.shard()).is_some_and(|head| head.part == Some(half));
        if is_stored() {
            let page = store.events(half.shard(), key, 0, 1, 0)?;
            // It may have split again meanwhile, or been deleted.
            if is_stored() {
                return Ok(Some(page.unwrap_or(EventsPage { events: Vec::new(), next: None })));
            }
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markers_keep_their_form_and_replicated_kinds_add_the_generation() {
        let stored = r#"{"cart/a":9,"crdt-set/b":{"micros":7,"tombstone":"{\"erased\":true,\"generation\":{\"erasures\":2,\"deletions\":0}}"}}"#;
        let data = r#"{"erased":true,"generation":{"erasures":2,"deletions":0}}"#;
        let mut written = Erasures::default();
        written.add("cart/a", Erasure::new(9, ERASED.as_bytes()));
        written.add("crdt-set/b", Erasure::new(7, data.as_bytes()));
        written.add("crdt-set/b", Erasure::new(5, data.replace('2', "1").as_bytes()));
        assert_eq!(serde_json::to_string(&written).unwrap(), stored);

        let read: Erasures = serde_json::from_str(stored).unwrap();
        assert_eq!(read.tombstone("cart/a", 8), Some(EventBody::erasure()));
        assert_eq!(read.tombstone("crdt-set/b", 6).unwrap().data, data);
        assert_eq!(read.tombstone("crdt-set/b", 7), None);
    }

    #[test]
    fn an_erasure_covers_only_earlier_descendants() {
        let erasures: Erasures = serde_json::from_str(r#"{"org/a":9,"org.team/a/1":3}"#).unwrap();
        let entities = ["org.team/a/1", "org.team.note/a/1/1", "org.team/ab/1", "org/a/1", "other.team/a/1"];
        assert_eq!(entities.map(|entity| erasures.covers(entity, 8)), [true, true, false, false, false]);
        assert!(!erasures.covers("org.team/a/1", 9), "it belongs to the next entity with that id");
    }
}

//! Erasure markers: small objects that say which entities were erased, and when. Restores and rewrites go by them.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};

use berth_node_shard::Shard;
use berth_node_storage::journal::{Entry, Payload};
use berth_node_storage::record::EventBody;
use berth_node_storage::store::{self, EventsPage, Part, Store};
use berth_shared::ids::ShardId;
use berth_shared::key::EntityKey;
use berth_shared::part;
use berth_shared::seam::Seams;

use super::index::Mentions;
use super::{Error, Location};

/// Markers read at the same time.
const READ_AHEAD: usize = 16;

/// The shard's time of the last erasure of some entities, by `kind/id`. The header of a marker.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Erasures(BTreeMap<String, u64>);

impl Erasures {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// True if the entity was erased after this time.
    pub(super) fn covers(&self, entity: &str, time_micros: u64) -> bool {
        self.0.get(entity).is_some_and(|erased| time_micros < *erased)
    }

    /// The time of the last erasure in each of the `founded` first shards, their descendants included.
    pub(super) fn by_founder(&self, founded: u16) -> BTreeMap<ShardId, u64> {
        let mut shards = BTreeMap::new();
        for (entity, micros) in &self.0 {
            if let Some(key) = entity.split_once('/').and_then(|(kind, id)| EntityKey::new(kind, id).ok()) {
                let last = shards.entry(key.shard(founded)).or_insert(0);
                *last = (*micros).max(*last);
            }
        }
        shards
    }

    /// The entities of `part` that were erased after this time.
    pub(super) fn after(&self, time_micros: u64, part: part::Part) -> Vec<EntityKey> {
        let later = self.0.iter().filter(|(_, micros)| **micros > time_micros);
        let keys =
            later.filter_map(|(entity, _)| entity.split_once('/').and_then(|(kind, id)| EntityKey::new(kind, id).ok()));
        keys.filter(|key| part.holds(key)).collect()
    }

    /// What the objects mention that can hold data of these entities, in a cluster that was founded with this many shards.
    pub(super) fn mentions(&self, founded: u16) -> Mentions {
        let mut mentions = Mentions::default();
        self.0.keys().for_each(|entity| mentions.entity(entity));
        self.by_founder(founded).into_keys().for_each(|shard| mentions.outcomes(shard));
        mentions
    }

    /// Adds the markers with these names. Returns those that cannot be read.
    pub(super) async fn read(
        &mut self,
        location: &Location,
        names: Vec<String>,
    ) -> Result<Vec<(String, Error)>, Error> {
        let get = |name: String| async move { (location.get::<Self>(&name).await, name) };
        let (mut read, mut unreadable) = (stream::iter(names).map(get).buffered(READ_AHEAD), Vec::new());
        while let Some((marker, name)) = read.next().await {
            match marker {
                Ok((marker, _)) => marker.0.iter().for_each(|(entity, micros)| self.add(entity, *micros)),
                Err(error) if error.is_missing() => {}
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
        let erasure = EventBody::erasure();
        for entry in entries {
            let Payload::Batch(batch) = &entry.payload else { continue };
            for record in batch.records() {
                if batch.decision_term() != entry.log_id.term || record.events.last() != Some(&erasure) {
                    continue;
                }
                let mut page = shard.events_within(&record.key, 0, 1, 0).await?;
                if shard.has_lost(&record.key) {
                    let (store, founded, key) = (store.clone(), shard.part().founded(), record.key.clone());
                    let read = move || first_event_in_half(&store, founded, &key);
                    let Some(found) = seams.spawner.blocking(read).await? else { return Ok(false) };
                    page = Some(found);
                }
                let first = page.and_then(|page| page.events.into_iter().next());
                if let Some(first) = first.filter(|first| first.time_micros >= record.time_micros) {
                    let micros = if first.is_erasure() { first.time_micros } else { record.time_micros };
                    self.add(record.key.as_str(), micros);
                }
            }
        }
        Ok(true)
    }

    /// Adds the erasures since this time that a part of a snapshot shows.
    pub(super) fn add_stored(&mut self, part: &Part, since_micros: u64) {
        let Part::Entity(change) = part else { return };
        for event in change.events.iter().filter(|event| event.time_micros >= since_micros && event.is_erasure()) {
            self.add(change.key.as_str(), event.time_micros);
        }
    }

    fn add(&mut self, entity: &str, micros: u64) {
        let last = self.0.entry(entity.to_owned()).or_default();
        *last = micros.max(*last);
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

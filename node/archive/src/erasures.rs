//! Erasure markers: small objects that say which entities were erased, and when. Restores and rewrites go by them.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};

use berth_node_shard::Shard;
use berth_node_storage::journal::{Entry, Payload};
use berth_node_storage::record::EventBody;
use berth_node_storage::store::{self, Part};
use berth_shared::ids::ShardId;
use berth_shared::key::EntityKey;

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

    /// The time of the last erasure in each of `count` shards.
    pub(super) fn by_shard(&self, count: u16) -> BTreeMap<ShardId, u64> {
        let mut shards = BTreeMap::new();
        for (entity, micros) in &self.0 {
            if let Some(key) = entity.split_once('/').and_then(|(kind, id)| EntityKey::new(kind, id).ok()) {
                let last = shards.entry(key.shard(count)).or_insert(0);
                *last = (*micros).max(*last);
            }
        }
        shards
    }

    /// The entities of `shard`, among `count`, that were erased after this time.
    pub(super) fn after(&self, time_micros: u64, shard: ShardId, count: u16) -> Vec<EntityKey> {
        let later = self.0.iter().filter(|(_, micros)| **micros > time_micros);
        let keys =
            later.filter_map(|(entity, _)| entity.split_once('/').and_then(|(kind, id)| EntityKey::new(kind, id).ok()));
        keys.filter(|key| key.shard(count) == shard).collect()
    }

    /// What the objects mention that can hold data of these entities, in a cluster of `count` shards.
    pub(super) fn mentions(&self, count: u16) -> Mentions {
        let mut mentions = Mentions::default();
        self.0.keys().for_each(|entity| mentions.entity(entity));
        self.by_shard(count).into_keys().for_each(|shard| mentions.outcomes(shard));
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
    /// whether the history is gone.
    pub(super) async fn add_applied(&mut self, shard: &Shard, entries: &[Entry]) -> Result<(), store::Error> {
        let erasure = EventBody::erasure();
        for entry in entries {
            let Payload::Batch(batch) = &entry.payload else { continue };
            for record in batch.records() {
                if batch.decision_term() != entry.log_id.term || record.events.last() != Some(&erasure) {
                    continue;
                }
                let page = shard.events_within(&record.key, 0, 1, 0).await?;
                let first = page.and_then(|page| page.events.into_iter().next());
                if let Some(first) = first.filter(|first| first.time_micros >= record.time_micros) {
                    let micros = if first.is_erasure() { first.time_micros } else { record.time_micros };
                    self.add(record.key.as_str(), micros);
                }
            }
        }
        Ok(())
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

//! Compares a replica's newest events with the history of another replica.
//!
//! Log ids cannot do that: the log may be purged, and a node that starts from an older copy of its disk may elect a second leader
//! in a term. An event's time is unique in its shard, so it tells two histories apart.

use std::collections::BTreeMap;

use berth_node_storage::record::{RowSort, SUMMARY};
use berth_node_storage::store::{self, ShardView, Store, StoredEvent};
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;

use crate::Shard;
use crate::state::agenda::Floor;

/// Identifies an event by kind, id, version and time.
pub type EventStamp = (String, String, Version, u64);

/// The last event of each of these entities.
pub async fn last_events(shard: &Shard, keys: Vec<EntityKey>) -> Result<Vec<EventStamp>, store::Error> {
    let read = move |store: &Store, id| {
        let (view, mut stamps) = (store.shard_view(id)?, Vec::new());
        for key in keys {
            let Some((version, _)) = view.version(&key)? else { continue };
            let stamp = |event: StoredEvent| (key.kind().into(), key.id().into(), version, event.time_micros);
            stamps.extend(event(&view, &key, version)?.map(stamp));
        }
        Ok(stamps)
    };
    shard.read_store(read).await
}

/// True if this replica has never had one of the events. Those that were trimmed, erased, forgotten or split off count as present.
pub async fn lacks_any(shard: &Shard, stamps: Vec<EventStamp>) -> Result<bool, store::Error> {
    let read = move |store: &Store, id| {
        let view = store.shard_view(id)?;
        // Read after the view was taken, so that they cover all that it lacks.
        let floors = store.agenda(id, RowSort::Floor.prefix(), &[], usize::MAX)?;
        let floors: BTreeMap<_, _> = floors.iter().filter_map(|(key, row)| Floor::read(key, row)).collect();

        for (kind, id, version, time_micros) in stamps {
            let is_held = |key: &EntityKey| view.head().part.is_none_or(|part| part.holds(key));
            let Some(key) = EntityKey::new(&kind, &id).ok().filter(is_held) else { continue };
            let is_covered = |floor: &Floor| version <= floor.version && time_micros <= floor.time_micros;
            if view.version(&key)?.map_or(!floors.get(&kind).is_some_and(is_covered), |(ours, _)| ours < version)
                || event(&view, &key, version)?.is_some_and(|event| event.time_micros != time_micros)
            {
                return Ok(true);
            }
        }
        Ok(false)
    };
    shard.read_store(read).await
}

/// The event with this version, if the history still has it.
fn event(view: &ShardView, key: &EntityKey, version: Version) -> Result<Option<StoredEvent>, store::Error> {
    let first = view.events(key, version.saturating_sub(1), 1, 1)?.and_then(|page| page.events.into_iter().next());
    Ok(first.filter(|event| event.version == version && event.event_type != SUMMARY))
}

//! Announces the erasures that came after the restored time. The restore has already removed their data, but readers of
//! the feed may have passed those events long ago. So each entity gets a new tombstone after the shard's break, where
//! every reader finds it without going back.

use std::collections::BTreeSet;

use bytes::Bytes;

use berth_node_shard::kinds::stored::is_erased;
use berth_node_storage::record::EventBody;
use berth_node_storage::store::{self, Changes, EntityChange, RowBounds, Span, Store, StoredEvent};
use berth_shared::ids::{ShardId, Version};
use berth_shared::key::{EntityKey, is_ancestor_kind, segments_of};

use super::{Failed, Restored, Target};
use crate::source::Source;

/// Tombstones that are written at once.
const ENTITIES_AT_ONCE: usize = 4096;

/// An entity that was erased after the restored time.
struct Erased {
    key: EntityKey,
    tombstone: EventBody,
    /// `None` if the entity was created after the restored time.
    restored_version: Option<Version>,
}

/// Writes the tombstones just after the shard's restored time, and notes the entities for the report.
pub(super) async fn add_missing(restored: &mut Restored, source: &Source, target: &Target) -> Result<(), Failed> {
    let (shard, erased) = (restored.shard, find(restored, source, target).await?);
    let had_events = erased.iter().filter(|erased| erased.restored_version.is_some());
    restored.erased_later = had_events.map(|erased| erased.key.clone()).collect();

    for chunk in erased.chunks(ENTITIES_AT_ONCE) {
        let mut head = target.store.shard_head(shard).unwrap_or_default();
        let mut entities = Vec::with_capacity(chunk.len());
        for erased in chunk {
            head.shard_time_micros += 1;
            entities.push(erased.change(head.shard_time_micros));
        }
        restored.time_micros = restored.time_micros.max(head.shard_time_micros);

        let (outcomes, agenda, rows) = (Vec::new(), Vec::new(), Vec::new());
        target
            .store
            .write(Changes { shard, head, entities, outcomes, expired: RowBounds::default(), agenda, rows })
            .await?;
    }
    Ok(())
}

/// Finds the entities that need a tombstone. Parents come before their children, as in any erasure.
async fn find(restored: &Restored, source: &Source, target: &Target) -> Result<Vec<Erased>, store::Error> {
    let (store, shard, since_micros) = (target.store.clone(), restored.shard, restored.time_micros);
    let keys = source.erasures.after(since_micros, restored.part).into_iter();
    let mut marked: Vec<_> =
        keys.filter_map(|key| Some((source.erasures.tombstone(key.as_str(), since_micros)?, key))).collect();
    let descendants = unmarked_descendants(restored, source, target).await?;
    marked.extend(descendants.into_iter().map(|key| (EventBody::erasure(), key)));
    if marked.is_empty() {
        return Ok(Vec::new());
    }
    marked.sort_by_key(|(_, key)| segments_of(key.kind()));

    let read = move || {
        let (view, mut found) = (store.shard_view(shard)?, Vec::new());
        for (tombstone, key) in marked {
            let restored_version = view.version(&key)?.map(|(version, _)| version);
            // A replicated entity needs the generation in its tombstone even if it did not exist yet. Without that, a
            // region that has missed the erasure would refill it.
            if restored_version.is_some() || tombstone != EventBody::erasure() {
                found.push(Erased { key, tombstone, restored_version });
            }
        }
        Ok::<_, store::Error>(found)
    };
    target.seams.spawner.blocking(read).await
}

/// The entities that only the erasure of an ancestor has redacted. They were forgotten before it, or the archive ends before its sweep.
async fn unmarked_descendants(
    restored: &Restored,
    source: &Source,
    target: &Target,
) -> Result<BTreeSet<EntityKey>, store::Error> {
    let (store, shard) = (target.store.clone(), restored.shard);
    let ancestors = source.erasures.after(0, restored.part);
    if ancestors.is_empty() {
        return Ok(BTreeSet::new());
    }

    let erased = target.seams.spawner.blocking(move || erased_below(&store, shard, &ancestors)).await?;
    let is_unmarked = |(key, last_micros): &(EntityKey, u64)| {
        source.erasures.covers(key.as_str(), *last_micros) && source.erasures.time_of(key.as_str()) < Some(*last_micros)
    };
    Ok(erased.into_iter().filter(is_unmarked).map(|(key, _)| key).collect())
}

/// The descendants of these entities whose last event is an erasure, each with the time of that event. Blocks.
fn erased_below(store: &Store, shard: ShardId, ancestors: &[EntityKey]) -> Result<Vec<(EntityKey, u64)>, store::Error> {
    let view = store.shard_view(shard)?;
    let mut found = Vec::new();
    for kind in view.kinds()? {
        for ancestor in ancestors.iter().filter(|ancestor| is_ancestor_kind(ancestor.kind(), &kind)) {
            let span = Span { kind: kind.clone(), prefix: format!("{}/", ancestor.id()) };
            let mut next = Some(String::new());
            while let Some(after) = next {
                let page = store.list_all(&span, &[(shard, after)], ENTITIES_AT_ONCE)?.pop().unwrap_or_default();
                let keys: Vec<_> = page.entities.iter().filter_map(|(id, _)| EntityKey::new(&kind, id).ok()).collect();
                let heads = store.entity_heads(shard, &keys)?;
                for (key, head) in keys.into_iter().zip(heads) {
                    if is_erased(&view, &key)? {
                        found.extend(head.map(|head| (key, head.last_event_time_micros)));
                    }
                }
                next = page.more_after;
            }
        }
    }
    Ok(found)
}

impl Erased {
    /// The change that replaces the entity's history with its tombstone.
    fn change(&self, time_micros: u64) -> EntityChange {
        let version = self.restored_version.unwrap_or(0) + 1;
        let EventBody { event_type, data } = self.tombstone.clone();
        let event = StoredEvent { version, time_micros, event_type, data, metadata: Bytes::new() };
        let beginning = Some(event.clone());
        EntityChange { key: self.key.clone(), version, deleted: true, events: vec![event], snapshot: None, beginning }
    }
}

//! Tells a deleted entity from an erased one, which only the store knows.

use berth_node_entity::family::Life;
use berth_node_storage::record::metadata;
use berth_node_storage::store::{self, StoredEvent};
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;

use super::agenda::{Erasure, Floor, Sweep};
use super::entities::Resident;
use super::refold::{self, Read};
use super::summary;
use crate::Shard;
use crate::state::allowance::Allowance;

impl Shard {
    /// The life of an entity whose applied tombstone has this version. Blocks.
    pub(crate) fn life_after(&self, key: &EntityKey, tombstone: Version) -> Result<Life, store::Error> {
        let page = self.store.events(self.id, key, tombstone.saturating_sub(1), 1, 0)?;
        if !page.is_some_and(|page| page.events.first().is_some_and(StoredEvent::is_erasure)) {
            return Ok(Life::Deleted);
        }
        let is_swept = self.store.agenda(self.id, &Sweep::prefix_of(key), &[], 1)?.is_empty();
        Ok(if is_swept { Life::Erased } else { Life::Sweeping })
    }

    /// True if the entity's event with this version is an erasure.
    pub(crate) async fn is_erasure(&self, key: &EntityKey, version: Version) -> bool {
        let page = self.events_within(key, version.saturating_sub(1), 1, 0).await.ok().flatten();
        page.is_some_and(|page| page.events.first().is_some_and(|event| event.version == version && event.is_erasure()))
    }

    /// True unless memory shows that no ancestor of the entity is deleted.
    pub(crate) fn may_have_erased_ancestor(&self, key: &EntityKey) -> bool {
        key.ancestors().any(|ancestor| self.resident(&ancestor).is_none_or(|resident| resident.deleted))
    }

    /// True if an ancestor is erased now. With `since_micros`, true if one was erased since then, even if its id is used again.
    pub(crate) async fn has_erased_ancestor(
        &self,
        key: &EntityKey,
        since_micros: Option<u64>,
    ) -> Result<bool, store::Error> {
        for ancestor in key.ancestors() {
            let Some(page) = self.events_within(&ancestor, 0, 1, 0).await? else { continue };
            let Some(erasure) = page.events.first().filter(|first| first.is_erasure()) else { continue };
            if since_micros.map_or(page.next.is_none(), |since| since <= erasure.time_micros) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// An erasure removes all events before it, so it is the first one.
    pub(crate) async fn last_erasure(&self, key: &EntityKey) -> Result<Option<Erasure>, store::Error> {
        let first = self.events_within(key, 0, 1, 0).await?.and_then(|page| page.events.into_iter().next());
        Ok(first.filter(StoredEvent::is_erasure).map(|first| Erasure {
            entity: key.clone(),
            time_micros: first.time_micros,
            version: first.version,
            cause: metadata::decode(&first.metadata).cause.into_owned(),
        }))
    }

    /// `None` unless the shard has forgotten an entity of this kind.
    pub(crate) fn floor(&self, kind: &str) -> Option<Floor> {
        self.machine().agenda.floors.get(kind).copied()
    }

    /// Stands for an erasure of any forgotten entity with this id, so that late answers to it are dropped. It covers no other message.
    pub(crate) async fn last_forgetting(&self, key: &EntityKey) -> Result<Option<Erasure>, store::Error> {
        let Some(floor) = self.floor(key.kind()) else { return Ok(None) };
        let first = self.events_within(key, 0, 1, 0).await?.and_then(|page| page.events.into_iter().next());
        let version = first.map_or(Some(floor.version), |first| summary::created_at(&first));
        Ok(version.map(|version| Erasure { entity: key.clone(), time_micros: 0, version, cause: String::new() }))
    }

    /// An entity as it is applied, without loading it into memory. `None` if that takes more than one read of the store. Blocks.
    pub(crate) fn glance(&self, key: &EntityKey) -> Option<Resident> {
        self.resident(key).or_else(|| {
            let (kinds, keys) = (self.kinds(), std::slice::from_ref(key));
            match refold::read(&self.store, &kinds.registry, &kinds.definitions, self.id, keys, &Allowance::UNLIMITED)
                .ok()?
                .pop()?
            {
                Read::Current(resident) => Some(resident),
                Read::Outdated { .. } | Read::Deferred => None,
            }
        })
    }
}

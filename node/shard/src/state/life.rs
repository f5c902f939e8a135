//! Tells a deleted entity from an erased one, which only the store knows.

use berth_node_entity::family::Life;
use berth_node_storage::store::{self, StoredEvent};
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;

use super::agenda::Sweep;
use super::entities::Resident;
use super::refold::{self, Read};
use crate::Shard;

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

    /// An entity as it is applied, without loading it into memory. `None` if that takes more than one read of the store. Blocks.
    pub(crate) fn glance(&self, key: &EntityKey) -> Option<Resident> {
        self.resident(key).or_else(|| {
            let (kinds, keys) = (self.kinds(), std::slice::from_ref(key));
            match refold::read(&self.store, &kinds.registry, &kinds.definitions, self.id, keys).ok()?.pop()? {
                Read::Current(resident) => Some(resident),
                Read::Outdated { .. } => None,
            }
        })
    }
}

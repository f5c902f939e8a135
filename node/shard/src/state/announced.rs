//! Registers loads of entities with a shard's machine, so that it notices changes that overtake them.

use berth_shared::key::EntityKey;

use crate::Shard;
use crate::state::entities::LoadTicket;

/// Loads that are registered and not finished. Dropping this cancels them.
pub(crate) struct Announced<'a> {
    shard: &'a Shard,
    pub(crate) loads: Vec<(EntityKey, LoadTicket)>,
}

impl<'a> Announced<'a> {
    pub(crate) fn new(shard: &'a Shard, keys: Vec<EntityKey>) -> Self {
        let mut machine = shard.machine();
        let announce = |key: EntityKey| {
            let ticket = machine.entities.begin_load(&key);
            (key, ticket)
        };
        let loads = keys.into_iter().map(announce).collect();
        drop(machine);
        Self { shard, loads }
    }

    pub(crate) fn into_loads(mut self) -> Vec<(EntityKey, LoadTicket)> {
        std::mem::take(&mut self.loads)
    }
}

impl Drop for Announced<'_> {
    fn drop(&mut self) {
        // Loads that were taken out are finished by the caller, who may hold the machine's lock.
        if self.loads.is_empty() {
            return;
        }
        let mut machine = self.shard.machine();
        for (key, ticket) in self.loads.drain(..) {
            machine.entities.finish_load(&key, ticket, None, 0);
        }
    }
}

//! Reads the replica of an entity of a replicated kind, which is what another region merges. Unlike a state, a deleted entity has
//! one, because its generation must reach the other regions.

use std::time::Duration;

use berth_shared::key::EntityKey;
use berth_shared::protocol::message::Consistency;

use crate::reads::reader::{EntityState, Error, Reader};
use crate::state::entities::Resident;

impl Reader {
    /// Reads the replica under the owner's lease, if the entity is in memory and nothing stands in the way.
    pub fn try_read_replica(&self, key: &EntityKey) -> Option<Result<EntityState, Error>> {
        let warrant = self.lease().ok()?;
        let replica = self.replica_of(self.shard.resident(key)?);
        self.check_key(warrant, key).ok().map(|()| replica)
    }

    pub async fn read_replica(
        &self,
        key: &EntityKey,
        consistency: Consistency,
        patience: Duration,
    ) -> Result<EntityState, Error> {
        let warrant = self.warrant(consistency, patience).await?;
        let replica = self.resident_of(key).await.and_then(|resident| self.replica_of(resident));
        self.confirm_key(warrant, key).await.and(replica)
    }

    fn replica_of(&self, resident: Resident) -> Result<EntityState, Error> {
        if resident.version == 0 {
            return Err(Error::NotFound);
        }
        let state = resident.state.as_ref().and_then(|state| state.replicated()).ok_or(Error::Unreadable)?.to_json();
        Ok(EntityState { version: resident.version, state, state_version: None, seen: self.shard.seen() })
    }
}

//! Prepares the next owner for a hand-off. The owner names the most recently used entities, and the next owner loads them into
//! memory. As a follower, it has kept the states of only a few.

use std::time::Duration;

use berth_node_storage::store;
use berth_shared::key::EntityKey;

use crate::Shard;

/// Entities loaded per read of the store. They may exceed the node's budget for a moment.
const WARMED_AT_ONCE: usize = 16;
/// Warming may fill one part in this many of the node's memory budget; more would evict entities of other shards.
const WARMED_SHARE: usize = 8;
/// Covers a hand-off and the commands that waited for it. A longer time would put more checkpoints right before hand-offs.
const WITHOUT_CHECKPOINT: Duration = Duration::from_millis(500);

/// The most recently used entities in memory, newest first. Costs O(`count`).
pub fn busiest(shard: &Shard, count: usize) -> Vec<EntityKey> {
    let mut keys = shard.machine().entities.busiest(count);
    // After a split, the other half's entities stay in memory until they are passivated.
    keys.retain(|key| !shard.has_lost(key));
    keys
}

/// Prepares this replica for a hand-off to it. The pause then includes neither loading `keys` nor a regular checkpoint here.
pub async fn prepare_to_own(shard: &Shard, keys: &[EntityKey]) -> Result<(), store::Error> {
    warm(shard, keys).await?;
    shard.store.checkpoint_early(WITHOUT_CHECKPOINT).await
}

/// Loads `keys`, which [`busiest`] of another replica returned, and marks them as used in that order. Stops once they
/// take an eighth of the node's budget. Returns how many of them are in memory. Commands, reads and applying continue
/// meanwhile.
pub async fn warm(shard: &Shard, keys: &[EntityKey]) -> Result<usize, store::Error> {
    let bytes_max = shard.state.residency.bytes_max() / WARMED_SHARE;
    let keys: Vec<EntityKey> = keys.iter().filter(|key| !shard.has_lost(key)).cloned().collect();
    let (mut warmed, mut bytes) = (0, 0);
    for keys in keys.chunks(WARMED_AT_ONCE) {
        if bytes >= bytes_max {
            break;
        }
        let mut missing = keys.to_vec();
        {
            let machine = shard.machine();
            missing.retain(|key| machine.entities.peek(key).is_none());
        }
        // Large entities use up the share before all are loaded.
        let mut loaded_bytes = 0;
        while !missing.is_empty() && bytes + loaded_bytes < bytes_max {
            let loaded = shard.load_some(&mut missing).await?;
            loaded_bytes += loaded.iter().map(|(_, resident)| resident.state_bytes()).sum::<usize>();
        }
        let machine = shard.machine();
        let more = keys.iter().map(|key| machine.entities.bytes_of(key)).sum::<usize>();
        if more == 0 {
            // The budget has passivated them again at once.
            break;
        }
        bytes += more;
        warmed += keys.len();
        if !missing.is_empty() {
            break;
        }
    }
    {
        let mut machine = shard.machine();
        for key in keys[..warmed].iter().rev() {
            machine.entities.touch(key, shard.state.residency.tick());
        }
        shard.report(&machine);
    }
    Ok(warmed)
}

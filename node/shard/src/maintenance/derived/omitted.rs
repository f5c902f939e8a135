//! Finds entities that an index cannot hold. It only reads.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use futures_util::future::BoxFuture;

use berth_node_entity::erased::State;
use berth_node_storage::store::{self, Direction};
use berth_shared::key::EntityKey;
use berth_shared::protocol::query::row::{ABOVE, UNREADABLE};

use crate::Shard;
use crate::state::derived::View;

/// Limit on the entities that are looked at, per index of a shard.
const ENTITIES_MAX: usize = 8;

/// The first such entities of each index, each with the field that is at fault, or another cause.
pub fn omitted_entities(shard: &Shard) -> BoxFuture<'_, Result<Vec<(EntityKey, String)>, store::Error>> {
    Box::pin(async move {
        let (registry, mut found) = (shard.registry(), Vec::new());
        let kinds: Vec<&'static str> = registry.iter().map(|kind| kind.name()).collect();

        for kind in kinds {
            let Some(indexes) = registry.indexes(kind) else { continue };
            let hashes: Vec<u64> = indexes.iter().map(|index| index.hash).collect();
            let viewer = shard.viewer();

            for key in shard.blocking(move || marked(&viewer.view()?, kind, &hashes)).await? {
                if shard.has_lost(&key) {
                    continue;
                }
                let Some(resident) = shard.load(vec![key.clone()]).await?.remove(&key) else { continue };
                let cause = match &resident.state {
                    Some(state) if has_failed_migration(shard, &key, state) => Some("its migration fails"),
                    Some(state) => indexes.faulty_field(key.id(), state),
                    None => Some("its state cannot be read"),
                };
                found.extend(cause.map(|cause| (key, cause.to_owned())));
            }
        }
        Ok(found)
    })
}

/// True if the pass over its kind has left this state in an earlier version.
fn has_failed_migration(shard: &Shard, key: &EntityKey, state: &State) -> bool {
    let registry = shard.registry();
    let script = registry.get(key.kind()).and_then(|kind| kind.script());
    script.is_some_and(|script| {
        let state_version = script.definition().state_version;
        script.is_outdated(state) && !shard.machine().agenda.migration(key.kind(), state_version).blocks_queries()
    })
}

/// Blocks.
fn marked(view: &View, kind: &str, hashes: &[u64]) -> Result<BTreeSet<EntityKey>, store::Error> {
    let mut keys = BTreeSet::new();
    for range in hashes.iter().flat_map(|hash| view.index_ranges(*hash)) {
        let mut count = 0;
        view.scan_index(range, &[UNREADABLE], Some(&[UNREADABLE, ABOVE]), Direction::Ascending, &mut |key, _| {
            keys.extend(std::str::from_utf8(&key[1..]).ok().and_then(|id| EntityKey::new(kind, id).ok()));
            count += 1;
            if count < ENTITIES_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
    }
    Ok(keys)
}

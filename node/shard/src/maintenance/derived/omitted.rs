//! Finds entities that an index counts as unreadable because of one of their values. It only reads.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use futures_util::future::BoxFuture;

use berth_node_storage::store::{self, Direction};
use berth_shared::key::EntityKey;
use berth_shared::protocol::query::row::{ABOVE, UNREADABLE};

use crate::Shard;
use crate::state::derived::View;

/// Limit on the entities that are looked at, per index of a shard.
const ENTITIES_MAX: usize = 8;

/// The first such entities of each index, each with the field that is at fault.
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
                let state = shard.load(vec![key.clone()]).await?.remove(&key).and_then(|resident| resident.state);
                let field = state.and_then(|state| indexes.faulty_field(key.id(), &state));
                found.extend(field.map(|field| (key, field.to_owned())));
            }
        }
        Ok(found)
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

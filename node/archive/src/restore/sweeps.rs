//! Lets the restored cluster erase the descendants of erased entities. A restore to a time before an erasure has that entity erased,
//! but no row for its sweep. Its marker covers the descendants too, but an earlier release has rewritten the archive without them, and
//! they would keep their data if that marker is lost.

use std::collections::BTreeMap;

use berth_node_shard::kinds::stored::is_erased;
use berth_node_shard::messaging::agenda::Sweep;
use berth_node_storage::store::{self, Changes, RowBounds, Span, Store};
use berth_shared::ids::{ShardId, Version};
use berth_shared::key::EntityKey;

use super::{Failed, Target};

const PAGE_ROWS: usize = 4096;

pub(super) async fn add_missing(shard: ShardId, target: &Target) -> Result<(), Failed> {
    let store = target.store.clone();
    let unswept = target.seams.spawner.blocking(move || unswept(&store, shard)).await?;
    if unswept.is_empty() {
        return Ok(());
    }
    let agenda =
        unswept.into_iter().map(|(ancestor, version)| Sweep { ancestor, version, erases: true }.row()).collect();
    let head = target.store.shard_head(shard).unwrap_or_default();
    let (entities, outcomes, rows) = (Vec::new(), Vec::new(), Vec::new());
    Ok(target
        .store
        .write(Changes { shard, head, entities, outcomes, expired: RowBounds::default(), agenda, rows })
        .await?)
}

/// The erased entities with a child that is not erased, each with its version. Blocks.
fn unswept(store: &Store, shard: ShardId) -> Result<BTreeMap<EntityKey, Version>, store::Error> {
    let mut found = BTreeMap::new();
    let kinds = store.shard_view(shard)?.kinds()?;
    for kind in kinds.into_iter().filter(|kind| kind.contains('.')) {
        let (span, mut next) = (Span { kind, prefix: String::new() }, Some(String::new()));
        while let Some(after) = next {
            let page = store.list_all(&span, &[(shard, after)], PAGE_ROWS)?.pop().unwrap_or_default();
            let keys = page.entities.iter().filter_map(|(id, _)| EntityKey::new(&span.kind, id).ok());
            let children: Vec<_> = keys.filter_map(|key| Some((key.parent()?, key))).collect();
            let view = store.shard_view(shard)?;
            for siblings in children.chunk_by(|one, other| one.0 == other.0) {
                let parent = &siblings[0].0;
                if !is_erased(&view, parent)? {
                    continue;
                }
                for (_, child) in siblings {
                    if !is_erased(&view, child)? {
                        found.extend(view.version(parent)?.map(|(version, _)| (parent.clone(), version)));
                        break;
                    }
                }
            }
            next = page.more_after;
        }
    }
    Ok(found)
}

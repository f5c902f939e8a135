//! Walks through the stored descendants of a deleted entity, parents before their children, and tells from their tombstones which of
//! them the deletion has taken along.

use berth_node_storage::record::is_tombstone;
use berth_node_storage::store::{self, Span, Store, StoredEvent};
use berth_shared::ids::Version;
use berth_shared::key::{EntityKey, is_ancestor_kind};
use berth_shared::views::undeletion_view::Reason;

use crate::Shard;

/// Descendants per page. Their states are in memory together.
const PAGE_ENTITIES: usize = 32;

/// An entity, as far as its last event tells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    Exists,
    /// The deletion has taken it along, with this tombstone.
    Taken {
        tombstone: Version,
        time_micros: u64,
    },
    Stays(Reason),
}

/// The next descendants after `after`, deleted ones included. Also returns the place after which to continue; `None` at the end.
pub(crate) async fn descendants_after(
    shard: &Shard,
    entity: &EntityKey,
    after: Option<EntityKey>,
) -> Result<(Vec<EntityKey>, Option<EntityKey>), store::Error> {
    // The ids that begin with this one belong to another family.
    if !entity.has_parent() && entity.id().contains('/') {
        return Ok((Vec::new(), None));
    }

    let entity = entity.clone();
    let list = move |store: &Store, id| {
        let (first_kind, first_id) = after.as_ref().map_or(("", ""), |after| (after.kind(), after.id()));
        // The stored kinds, because this program may lack one. A kind sorts before its children.
        let kinds = store.shard_view(id)?.kinds()?;

        for kind in kinds.into_iter().filter(|kind| is_ancestor_kind(entity.kind(), kind) && **kind >= *first_kind) {
            let start = [(id, if kind == first_kind { first_id.to_owned() } else { String::new() })];
            let span = Span { kind, prefix: format!("{}/", entity.id()) };
            let page = store.list_all(&span, &start, PAGE_ENTITIES)?.pop().unwrap_or_default();

            let key = |id: &String| EntityKey::new(&span.kind, id).ok();
            let keys: Vec<_> = page.entities.iter().filter_map(|(id, _)| key(id)).collect();
            if let Some(next) = page.more_after.as_ref().and_then(key).or_else(|| keys.last().cloned()) {
                return Ok((keys, Some(next)));
            }
        }
        Ok::<_, store::Error>((Vec::new(), None))
    };
    shard.read_store(list).await
}

/// The entity's last event; `None` if it has none.
pub(crate) async fn last_event(shard: &Shard, key: &EntityKey) -> Result<Option<StoredEvent>, store::Error> {
    let key = key.clone();
    let read = move |store: &Store, id| {
        let view = store.shard_view(id)?;
        let Some((version, _)) = view.version(&key)? else { return Ok(None) };
        let page = view.events(&key, version.saturating_sub(1), 1, 0)?;
        Ok::<_, store::Error>(page.and_then(|page| page.events.into_iter().next()))
    };
    shard.read_store(read).await
}

/// The standing of an entity towards a deletion of this time.
pub(crate) async fn standing(shard: &Shard, key: &EntityKey, since_micros: u64) -> Result<Standing, store::Error> {
    Ok(match last_event(shard, key).await? {
        None => Standing::Stays(Reason::Forgotten),
        Some(last) if !is_tombstone(&last.event_type) => Standing::Exists,
        Some(last) if last.is_erasure() => Standing::Stays(Reason::Erased),
        Some(last) if last.time_micros < since_micros => Standing::Stays(Reason::DeletedEarlier),
        Some(last) if last.is_beginning() => Standing::Stays(Reason::Trimmed),
        Some(last) => Standing::Taken { tombstone: last.version, time_micros: last.time_micros },
    })
}

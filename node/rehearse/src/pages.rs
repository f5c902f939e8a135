//! Reads all entities of a kind and all events of an entity, page by page. Rehearsals and `berth verify` both read a store this way.

use std::iter::from_fn;

use berth_node_storage::store::{Error, EventsPage, ShardView, Span, Store};
use berth_shared::ids::ShardId;
use berth_shared::key::EntityKey;

pub(crate) const PAGE_ROWS: usize = 1000;
pub(crate) const PAGE_BYTES: usize = 1 << 20;

/// The entities of a span on one shard, deleted ones included. Blocks, and ends after an error.
pub fn entities(store: &Store, shard: ShardId, span: Span) -> impl Iterator<Item = Result<Vec<EntityKey>, Error>> {
    let mut next = Some(String::new());
    from_fn(move || {
        let pages = store.list_all(&span, &[(shard, next.take()?)], PAGE_ROWS);
        Some(pages.map(|mut pages| {
            let page = pages.pop().unwrap_or_default();
            next = page.more_after;
            page.entities.iter().filter_map(|(id, _)| EntityKey::new(&span.kind, id).ok()).collect()
        }))
    })
}

/// The number of a shard's entities of the wanted kinds, deleted ones included. Blocks.
pub fn count(store: &Store, shard: ShardId, is_wanted: impl Fn(&str) -> bool) -> Result<u64, Error> {
    let kinds = store.shard_view(shard)?.kinds()?.into_iter().filter(|kind| is_wanted(kind));
    let pages = kinds.flat_map(|kind| entities(store, shard, Span { kind, prefix: String::new() }));
    pages.map(|keys| Ok(keys?.len() as u64)).sum()
}

/// The stored history of an entity. Blocks, and ends after an error.
pub fn events(view: &ShardView, key: &EntityKey) -> impl Iterator<Item = Result<EventsPage, Error>> {
    let mut next = Some(0);
    from_fn(move || {
        let page = view.events(key, next.take()?, PAGE_ROWS, PAGE_BYTES).transpose()?;
        Some(page.inspect(|page| next = page.next))
    })
}

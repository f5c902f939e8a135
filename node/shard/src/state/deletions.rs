//! Finds the deletions that separate an entity from the earlier ones with its id. Only the history tells where those are, so a replica
//! searches it backwards from its end, and remembers what it has read. A search that is cancelled continues with the next one.

use std::collections::BTreeMap;

use berth_node_storage::record::is_tombstone;
use berth_node_storage::store::{self, StoredEvent};
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;

use super::history::PAGE_BYTES_MAX;
use crate::Shard;

/// Events per read of the store.
const PAGE_EVENTS: u64 = 1024;
/// Limit on the entities in [`Searches`], per shard.
const SEARCHES_MAX: usize = 1024;

/// The deletions in one stretch of a history. Those that were undone do not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Deletions {
    /// The stretch begins after this version.
    after: Version,
    /// The version of its last event.
    pub(crate) until: Version,
    /// True if that event is a tombstone.
    pub(crate) is_deleted: bool,
    /// The last tombstone after which the id was used again.
    pub(crate) replaced: Option<Version>,
}

/// The results of earlier searches, each with the shard's incarnation. Within that, a version never gets another event.
#[derive(Debug, Default)]
pub(crate) struct Searches(BTreeMap<EntityKey, (u32, Deletions)>);

impl Shard {
    /// Searches the applied events after the version `after`. The result may also tell of earlier ones.
    pub(crate) async fn deletions(&self, key: &EntityKey, after: Version) -> Result<Deletions, store::Error> {
        let incarnation = self.seen().incarnation;
        let present = self.machine().entities.head(key).map_or(0, |head| head.version);
        let known = self.state.searches.lock().get(key, incarnation);
        let mut found = known
            .filter(|known| after <= known.until + PAGE_EVENTS)
            .unwrap_or_else(|| Deletions::empty(after.max(present.saturating_sub(PAGE_EVENTS))));
        let remember = |found| self.state.searches.lock().put(key, incarnation, found);

        while self.read_more(key, &mut found, Version::MAX).await? {
            remember(found);
        }
        if found.until == found.after {
            return Ok(found);
        }
        remember(found);

        while found.replaced.is_none() && found.after > after {
            // The two stretches share an event, which tells whether a tombstone before it was undone.
            let mut earlier = Deletions::empty(after.max(found.after.saturating_sub(PAGE_EVENTS)));
            while self.read_more(key, &mut earlier, found.after + 1).await? {}
            found = Deletions { after: earlier.after, replaced: earlier.replaced, ..found };
            remember(found);
        }
        Ok(found)
    }

    /// Extends a stretch by one page. Returns true if more events follow up to the version `until`.
    async fn read_more(&self, key: &EntityKey, stretch: &mut Deletions, until: Version) -> Result<bool, store::Error> {
        let limit = (until - stretch.until).min(PAGE_EVENTS) as usize;
        let Some(page) = self.events_within(key, stretch.until, limit, PAGE_BYTES_MAX).await? else { return Ok(false) };
        page.events.iter().for_each(|event| stretch.add(event));
        Ok(page.next.is_some() && stretch.until < until)
    }
}

impl Deletions {
    /// The last tombstone, whether or not the id was used again after it.
    pub(crate) fn last(self) -> Option<Version> {
        if self.is_deleted { Some(self.until) } else { self.replaced }
    }

    fn empty(after: Version) -> Self {
        Self { after, until: after, is_deleted: false, replaced: None }
    }

    fn add(&mut self, event: &StoredEvent) {
        if event.version > self.until + 1 {
            // All earlier events are removed, so there is nothing more to search.
            self.after = 0;
        } else if self.is_deleted && !event.is_undeletion() {
            self.replaced = Some(self.until);
        }
        self.until = event.version;
        self.is_deleted = is_tombstone(&event.event_type);
    }

    fn is_long(self) -> bool {
        self.until - self.after > PAGE_EVENTS
    }
}

impl Searches {
    fn get(&self, key: &EntityKey, incarnation: u32) -> Option<Deletions> {
        self.0.get(key).filter(|(of, _)| *of == incarnation).map(|(_, known)| *known)
    }

    /// Concurrent searches end in any order, so a stretch never gives way to a part of itself.
    fn put(&mut self, key: &EntityKey, incarnation: u32, found: Deletions) {
        if self.get(key, incarnation).is_some_and(|known| known.after <= found.after && known.until >= found.until) {
            return;
        }
        if self.0.len() >= SEARCHES_MAX && !self.0.contains_key(key) {
            self.0.retain(|_, (_, known)| known.is_long());
            if self.0.len() > SEARCHES_MAX / 2 {
                self.0.clear();
            }
        }
        self.0.insert(key.clone(), (incarnation, found));
    }
}

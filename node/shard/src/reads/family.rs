//! The ancestors of an entity that is read by its id: whether they still exist, and their states for the access rules.
//!
//! A descendant of a deleted ancestor is an *orphan* until the sweep gives it a tombstone of its own. It reads as it will afterwards,
//! except that its history lacks that tombstone: it has no state, and below an erased ancestor, no event but an erasure.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use berth_node_entity::access;
use berth_node_storage::store::{EventsPage, StoredEvent};
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;

use crate::reads::reader::{EntityState, Error, Reader};
use crate::state::entities::Resident;

/// Attempts to find an entity and its ancestors in memory at one moment.
const LOOKS_MAX: usize = 3;
/// Limit on the entries of [`Digests`], per shard.
const DIGESTS_MAX: usize = 1024;

/// An entity and its ancestors, none of which is older than the entity.
#[derive(Debug)]
pub(super) struct Lineage {
    own: Resident,
    pub(super) ancestors: Ancestors,
}

/// The ancestors of an entity, from the root down.
#[derive(Debug, Default)]
pub struct Ancestors(Vec<(EntityKey, Resident)>);

/// The hashes of members, by ancestor and the kind whose rules name them. Each has the incarnation and the version that it is of.
pub(super) type Digests = BTreeMap<(EntityKey, String), ((u32, Version), u64)>;

/// What may be read of a history.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Readable {
    /// True if an ancestor is erased, so that only erasures may be shown.
    pub(super) is_erased: bool,
    is_orphan: bool,
}

impl Reader {
    /// Reads an entity and its ancestors. The caller confirms its warrant afterwards.
    pub(super) async fn lineage(&self, key: &EntityKey) -> Result<Lineage, Error> {
        if !key.has_parent() {
            return Ok(Lineage { own: self.resident_of(key).await?, ancestors: Ancestors::default() });
        }
        let keys: Vec<EntityKey> = key.ancestors().collect();
        let mut looks = 0;
        loop {
            // The entity comes first, so that even a lineage of several moments has no older ancestor.
            let own = self.resident_of(key).await?;
            let mut ancestors = Vec::with_capacity(keys.len());
            for key in &keys {
                ancestors.push((key.clone(), self.resident_of(key).await?));
            }
            ancestors.reverse();
            let machine = self.shard.machine();
            let is_current = |key: &EntityKey, read: &Resident| {
                machine.entities.peek(key).is_some_and(|now| now.version == read.version)
            };
            looks += 1;
            if looks == LOOKS_MAX
                || (is_current(key, &own) && ancestors.iter().all(|(key, read)| is_current(key, read)))
            {
                return Ok(Lineage { own, ancestors: Ancestors(ancestors) });
            }
        }
    }

    /// Says what the ancestors leave of a history. Call it after the read, and before the warrant is confirmed.
    pub(super) async fn readable(&self, key: &EntityKey) -> Result<Readable, Error> {
        if !key.has_parent() {
            return Ok(Readable::default());
        }
        let lineage = Box::pin(self.lineage(key)).await?;
        let is_orphan = lineage.is_orphan();
        for (key, ancestor) in lineage.ancestors.0.iter().filter(|(_, ancestor)| ancestor.deleted) {
            let last = self.shard.events(key, ancestor.version.saturating_sub(1), 1).await?;
            if last.is_none_or(|page| page.events.iter().any(StoredEvent::is_erasure)) {
                return Ok(Readable { is_erased: true, is_orphan });
            }
        }
        Ok(Readable { is_erased: false, is_orphan })
    }
}

impl Lineage {
    /// The version of the state or of the tombstone. 0 if the entity has neither, as an orphan.
    pub(super) fn version(&self) -> Version {
        if self.is_orphan() { 0 } else { self.own.version }
    }

    pub(super) fn stored_version(&self) -> Version {
        self.own.version
    }

    /// True if the entity has a tombstone, or an ancestor has.
    pub(super) fn is_deleted(&self) -> bool {
        self.own.version > 0 && (self.own.deleted || self.is_orphan())
    }

    pub(super) fn state(&self, reader: &Reader, key: &EntityKey) -> Result<EntityState, Error> {
        if self.is_orphan() { Err(Error::Deleted) } else { reader.state_of(key, self.own.clone()) }
    }

    fn is_orphan(&self) -> bool {
        self.own.version > 0 && !self.own.deleted && self.ancestors.existing().count() < self.ancestors.0.len()
    }
}

impl Ancestors {
    /// The states of the wanted ones, as they are stored. Rules get them through [`grounds`](super::grounds).
    pub(super) fn read(
        &self,
        reader: &Reader,
        is_wanted: impl Fn(&EntityKey) -> bool,
    ) -> Vec<(&EntityKey, EntityState)> {
        let wanted = self.existing().filter(|(key, _)| is_wanted(key));
        wanted.filter_map(|(key, resident)| Some((key, reader.state_of(key, resident.clone()).ok()?))).collect()
    }

    /// A hash of all that the ancestors add to the rules for reading entities of `kind`.
    pub fn digest(&self, reader: &Reader, kind: &str) -> u64 {
        let access = reader.shard.registry().get(kind).and_then(|kind| kind.access().cloned()).unwrap_or_default();
        let (mut hasher, digests) = (DefaultHasher::new(), &reader.shard.reads.digests);
        for (key, resident) in self.existing() {
            let (name, at) = ((key.clone(), kind.to_owned()), (reader.shard.seen().incarnation, resident.version));
            let known = digests.lock().get(&name).filter(|(of, _)| *of == at).map(|(_, digest)| *digest);
            let digest = known.unwrap_or_else(|| {
                let named = access.readers().ancestor_fields().filter(|(kind, _)| *kind == key.kind());
                let paths: Vec<_> = named.map(|(_, path)| path).collect();
                let state = (!paths.is_empty()).then(|| reader.state_of(key, resident.clone()).ok()).flatten();
                let digest = state.map_or(0, |read| access::members_digest(&read.state, &paths));
                let mut digests = digests.lock();
                if digests.len() == DIGESTS_MAX {
                    digests.clear();
                }
                digests.insert(name, (at, digest));
                digest
            });
            digest.hash(&mut hasher);
        }
        hasher.finish()
    }

    /// Those above the first that is deleted.
    fn existing(&self) -> impl Iterator<Item = &(EntityKey, Resident)> {
        self.0.iter().take_while(|(_, resident)| resident.version > 0 && !resident.deleted)
    }
}

impl Readable {
    /// The part of a page that may be shown. A [probe](super::polling::Poll::is_probe) gets `None` if an ancestor has changed what
    /// the entity shows, because no event tells it so.
    pub(super) fn part_of(self, mut page: EventsPage, is_probe: bool) -> Option<EventsPage> {
        let is_cut = self.is_erased && !page.events.iter().all(StoredEvent::is_erasure);
        if is_probe {
            return (!self.is_orphan && !is_cut).then_some(page);
        }
        if self.is_erased {
            // An erasure is the first event of a history, so no later page has one.
            page.events.retain(StoredEvent::is_erasure);
            page.next = None;
        }
        Some(page)
    }
}

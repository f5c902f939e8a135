//! Reads entities and idempotency keys from the store into memory, on threads that may block.

use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};
use hashbrown::HashMap;

use berth_node_storage::record::Scope;
use berth_node_storage::store::keys::{self, KeyRow};
use berth_node_storage::store::{self, OutcomeRow, Store};
use berth_shared::ids::{ShardId, Version};
use berth_shared::key::EntityKey;

use super::allowance::Allowance;
use super::announced::Announced;
use super::entities::Resident;
use super::refold::{self, Read};
use super::residency::READS_MAX;
use super::segments::Lookup;
use super::window::RowId;
use crate::Shard;

/// Fewer items are not divided among reads, because a change of thread costs more than reading one from the cache.
const READ_AT_ONCE_MIN: usize = 4;

/// The entities that one read of the store has not loaded.
#[derive(Default)]
struct Unloaded {
    /// They have changed during the read.
    overtaken: Vec<EntityKey>,
    /// Their snapshots are of no use.
    outdated: Vec<EntityKey>,
}

impl Shard {
    /// Returns the entity if it is in memory.
    pub fn resident(&self, key: &EntityKey) -> Option<Resident> {
        let mut machine = self.machine();
        let resident = machine.entities.touch(key, self.state.residency.tick())?.clone();
        self.report(&machine);
        Some(resident)
    }

    /// Caches the JSON of an entity's state.
    pub fn keep_json(&self, key: &EntityKey, version: Version, json: &Bytes) {
        {
            let mut machine = self.machine();
            machine.entities.keep_json(key, version, json);
            self.report(&machine);
        }
        self.state.residency.enforce();
    }

    /// Loads entities into memory, and returns their current state. Cancel-safe. Many entities may take much memory
    /// together, so [`Self::load_some`] is better for them.
    pub fn load(&self, keys: Vec<EntityKey>) -> BoxFuture<'_, Result<HashMap<EntityKey, Resident>, store::Error>> {
        Box::pin(self.load_here(keys))
    }

    /// Like [`Self::load`] for one entity that a client reads. Such loads take turns, except while they fold a history anew.
    pub(crate) async fn load_for_client(&self, key: &EntityKey) -> Result<Option<Resident>, store::Error> {
        let place = self.state.residency.client_reads.acquire().await;
        // A reader ahead of this one may have loaded it.
        if let Some(resident) = self.resident(key) {
            return Ok(Some(resident));
        }

        let mut loaded = HashMap::new();
        self.load_once(vec![key.clone()], false, &Allowance::UNLIMITED, &mut loaded).await?;
        drop(place);

        if loaded.is_empty() {
            loaded = self.load(vec![key.clone()]).await?;
        }
        self.state.residency.enforce();
        Ok(loaded.remove(key))
    }

    /// Loads as many of the entities as may be held together, and removes them from `keys`. Returns them in that order.
    pub fn load_some<'a>(
        &'a self,
        keys: &'a mut Vec<EntityKey>,
    ) -> BoxFuture<'a, Result<Vec<(EntityKey, Resident)>, store::Error>> {
        Box::pin(async move {
            let mut loaded = self.load_within(keys.clone(), Allowance::for_entities(keys.len())).await?;
            let taken: Vec<_> = keys.extract_if(.., |key| loaded.contains_key(&*key)).collect();
            Ok(taken.iter().filter_map(|key| loaded.remove_entry(key)).collect())
        })
    }

    /// Like [`Self::load`], without an allocation.
    pub(crate) fn load_here(
        &self,
        keys: Vec<EntityKey>,
    ) -> impl Future<Output = Result<HashMap<EntityKey, Resident>, store::Error>> {
        self.load_within(keys, Allowance::UNLIMITED)
    }

    /// Like [`Self::load_here`], and leaves out the entities that exceed `allowance`.
    pub(crate) async fn load_within(
        &self,
        keys: Vec<EntityKey>,
        allowance: Allowance,
    ) -> Result<HashMap<EntityKey, Resident>, store::Error> {
        let mut loaded = HashMap::with_capacity(keys.len());
        let (mut missing, mut for_reads) = (keys, allowance.clone());
        while !missing.is_empty() {
            let Unloaded { overtaken, outdated } = self.load_once(missing, false, &for_reads, &mut loaded).await?;
            // Overtaken entities have been charged already.
            (missing, for_reads) = (overtaken, Allowance::UNLIMITED);

            // One turn at a time, so that nobody waits for the history of an entity that they do not need.
            for key in outdated {
                if allowance.is_used_up() {
                    break;
                }
                let _turn = self.state.refold_turns.take(&key).await;
                self.store.room().await?;
                missing.extend(Box::pin(self.load_once(vec![key], true, &allowance, &mut loaded)).await?.overtaken);
            }
        }
        self.state.residency.enforce();
        Ok(loaded)
    }

    /// Reads entities, and adds them to memory and to `loaded`. It refolds outdated ones only if the caller has their turn.
    async fn load_once(
        &self,
        keys: Vec<EntityKey>,
        has_turn: bool,
        allowance: &Allowance,
        loaded: &mut HashMap<EntityKey, Resident>,
    ) -> Result<Unloaded, store::Error> {
        let announced = Announced::new(self, keys.clone());
        let (mut reads, mut renewed) = (Vec::with_capacity(keys.len()), Vec::new());
        for (key, read) in keys.iter().zip(self.read_entities(&keys, allowance).await?) {
            reads.push(match read {
                Read::Outdated { version, deleted, index_keys } if has_turn => {
                    renewed.push(key.clone());
                    let resident = Box::pin(self.refold(key, version, deleted)).await?;
                    allowance.charge(resident.state_bytes());
                    Read::Current(Resident { index_keys, ..resident })
                }
                read => read,
            });
        }

        let (loads, mut unloaded) = (announced.into_loads(), Unloaded::default());
        let mut machine = self.machine();
        for ((key, ticket), read) in loads.into_iter().zip(reads) {
            let is_deferred = matches!(read, Read::Deferred);
            let resident = if let Read::Current(resident) = read { Some(resident) } else { None };
            let is_current = machine.entities.finish_load(&key, ticket, resident.clone(), self.state.residency.tick());
            match machine.entities.peek(&key).cloned().or(resident.filter(|_| is_current)) {
                Some(newest) => {
                    if newest.is_unverified && machine.shapes.unverified_kinds.insert(key.kind().to_owned()) {
                        self.state.verification_changed.notify_waiters();
                    }
                    loaded.insert(key, newest);
                }
                None if is_deferred => {}
                None if is_current => unloaded.outdated.push(key),
                None => unloaded.overtaken.push(key),
            }
        }

        if let Some(changes) = machine.take_due_snapshots(renewed, self.state.residency.tick())
            && let Err(error) = self.store.write_now(changes)
        {
            // While a snapshot is installed, which replaces these states. The loaded entities are right all the same.
            tracing::debug!(shard = %self.id, %error, "states that were folded anew are not stored");
        }
        self.report(&machine);
        Ok(unloaded)
    }

    /// One task finds out which entities exist, and only those are divided among more. A new entity thus costs no task of its own.
    async fn read_entities(&self, keys: &[EntityKey], allowance: &Allowance) -> Result<Vec<Read>, store::Error> {
        let (store, kinds, id, all) = (self.store.clone(), self.kinds(), self.id, keys.to_vec());
        let shared = allowance.clone();
        let found =
            self.blocking(move || refold::read_few(&store, &kinds, id, &all, READ_AT_ONCE_MIN, &shared)).await?;
        let unread: Vec<_> =
            keys.iter().zip(&found).filter(|(_, read)| read.is_none()).map(|(key, _)| key.clone()).collect();
        let (store, kinds, shared) = (self.store.clone(), self.kinds(), allowance.clone());
        let read =
            move |keys: &[EntityKey]| refold::read(&store, &kinds.registry, &kinds.definitions, id, keys, &shared);
        let mut rest = self.read_all(&unread, read).await?.into_iter();
        Ok(found.into_iter().filter_map(|read| read.or_else(|| rest.next())).collect())
    }

    /// Reads stored outcomes. Those that have expired meanwhile are left out.
    pub async fn outcomes(&self, rows: Vec<RowId>) -> Result<Vec<OutcomeRow>, store::Error> {
        let (store, id) = (self.store.clone(), self.id);
        let read = move |rows: &[RowId]| {
            rows.iter().filter_map(|row| store.outcome(id, row.lane, row.row).transpose()).collect()
        };
        self.read_all(&rows, read).await
    }

    /// Reads the outcomes under idempotency keys on disk. Those that have expired are left out.
    pub async fn keys(&self, lookup: Lookup) -> Result<HashMap<Scope, KeyRow>, store::Error> {
        if lookup.names.is_empty() {
            return Ok(HashMap::new());
        }
        self.state.residency.count_key_reads(lookup.names.len());
        let (store, id) = (self.store.clone(), self.id);
        let rows = self.read_all(&lookup.names, move |names| store.keys(id, names)).await?;
        let mut known = HashMap::new();
        for (name, row) in lookup.names.iter().zip(rows) {
            if let Some(row) = row.filter(|row| row.expires_micros > lookup.key_time_micros) {
                known.insert(keys::scope_of(name).map_err(|error| store::Error::damaged("keys", name, error))?, row);
            }
        }
        Ok(known)
    }

    /// Runs a read of the store on a thread that may block.
    pub(crate) async fn blocking<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> T {
        self.state.residency.read(self.seams.spawner, read).await
    }

    /// Like [`Self::blocking`], for a read that needs the store and the shard's id.
    pub(crate) async fn read_store<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Store, ShardId) -> T + Send + 'static,
    ) -> T {
        let (store, id) = (self.store.clone(), self.id);
        self.blocking(move || read(&store, id)).await
    }

    /// Like [`Self::blocking`], for the feed, listings, queries and earlier states, which must not crowd out commands.
    pub(crate) async fn scan<T: Send + 'static>(&self, scan: impl FnOnce() -> T + Send + 'static) -> T {
        self.state.residency.scan(self.seams.spawner, scan).await
    }

    /// Divides `items` among concurrent reads of the store, and returns their results in order. A node has few shards, so one
    /// read at a time for each would leave a slow disk mostly idle.
    pub(crate) async fn read_all<I: Clone + Send + Sync + 'static, T: Send + 'static>(
        &self,
        items: &[I],
        read: impl Fn(&[I]) -> Result<Vec<T>, store::Error> + Clone + Send + 'static,
    ) -> Result<Vec<T>, store::Error> {
        let mut reads = Vec::new();
        for part in items.chunks(items.len().div_ceil(READS_MAX).max(READ_AT_ONCE_MIN)) {
            let (part, read) = (part.to_vec(), read.clone());
            reads.push(self.blocking(move || read(&part)));
        }
        Ok(try_join_all(reads).await?.into_iter().flatten().collect())
    }
}

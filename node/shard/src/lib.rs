//! One shard on one node: its state machine, its entities in memory, and its reads of the store. The executor decides on it,
//! the consensus group applies to it, readers read it. It knows neither sockets nor the consensus library.

mod announced;
pub mod derived;
pub mod executor;
pub mod group;
mod key_range;
pub mod kinds;
pub mod maintenance;
pub mod messaging;
pub mod metrics;
pub mod reads;
mod room;
mod split_hold;
pub mod state;
pub mod table;
pub mod work;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::future::{try_join, try_join_all};
use hashbrown::{HashMap, HashSet};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use announced::Announced;
use berth_node_entity::Registry;
use berth_node_storage::record::{AgendaChange, Batch, MEMORY_LANE_MAX, Scope};
use berth_node_storage::store::keys::{self, KeyRow};
use berth_node_storage::store::{self, Changes, OutcomeRow, Store};
use berth_shared::ids::{LogId, ShardId, Version};
use berth_shared::key::EntityKey;
use berth_shared::protocol::message::ReadPosition;
use berth_shared::seam::Seams;
use derived::Maintained;
use key_range::Holding;
use kinds::{Kinds, Program};
use messaging::agenda;
use messaging::attempts::Attempts;
use reads::waiting::Waiting;
use state::entities::Resident;
use state::machine::{Applied, Machine};
use state::refold::{self, Read};
use state::residency::{READS_MAX, Residency};
use state::segments::{Lookup, Segments};
use state::window::{RowId, Window};
use work::Work;

pub use berth_shared::ids::SYSTEM_SHARD;

/// Limit on the bytes of one read of the agenda, and so of one delivery. A single row may be larger.
const AGENDA_PAGE_BYTES_MAX: usize = 512 * 1024;

/// A shard, shared by all its users on this node. Only its asynchronous locks are held across an await.
#[derive(Debug)]
pub struct Shard {
    pub work: Work,
    id: ShardId,
    program: Arc<Program>,
    /// Replaced under the machine's lock.
    kinds: ArcSwap<Kinds>,
    store: Store,
    seams: Seams,
    machine: Mutex<Machine>,
    holding: Holding,
    residency: Arc<Residency>,
    /// Requests that wait until more is applied.
    waiting: Arc<Waiting>,
    /// The memory that was last reported to [`Residency`].
    reported_bytes: AtomicUsize,
    /// The same for idempotency keys.
    reported_keys: AtomicUsize,
    /// When the least recently used resident was last used; `u64::MAX` without residents.
    oldest_use: AtomicU64,
    /// True if the disks of its nodes are too full for commands.
    lacks_room: AtomicBool,
    /// True if they are too full even for deletions and erasures.
    is_full: AtomicBool,
    /// See [`refold`].
    outdated_kinds: Mutex<BTreeSet<String>>,
    refolding: tokio::sync::Mutex<()>,
    /// Held while a batch is prepared and applied, and for each background write of derived rows. The index keys and histories
    /// that were read for the batch thus stay current. Not used without definitions.
    deriving: tokio::sync::Mutex<()>,
    /// The generation in which all index rows are in the shard's own ranges; `u64::MAX` if there is none.
    separated_in: AtomicU64,
    /// Notified when something is sent, or due.
    agenda_changed: Notify,
    attempts: Attempts,
    /// The last term in which gateways have asked this node for the shard's [origin](reads::origin), and that origin.
    owned_origin: Mutex<Option<(berth_shared::ids::Term, u64)>>,
    /// The shard's breaks, once a tag was judged by them.
    ancestry: Mutex<Option<Arc<reads::survival::Ancestry>>>,
}

impl Shard {
    /// Like [`Self::open_with`], for a shard without a feed or indexes.
    pub fn open(
        id: ShardId,
        founded: u16,
        registry: Arc<Registry>,
        store: Store,
        residency: Arc<Residency>,
        seams: Seams,
    ) -> Result<Arc<Self>, store::Error> {
        Self::open_with(id, founded, Arc::new(Program::without_derived(registry)), store, residency, seams)
    }

    /// Opens the shard as the store has it, in a cluster that was founded with `founded` shards. Blocks while it reads the index and
    /// the filters of the idempotency window.
    pub fn open_with(
        id: ShardId,
        founded: u16,
        program: Arc<Program>,
        store: Store,
        residency: Arc<Residency>,
        seams: Seams,
    ) -> Result<Arc<Self>, store::Error> {
        let mut rows = Vec::new();
        store.outcomes(id, &mut |row| rows.push(row))?;
        let head = store.shard_head(id).unwrap_or_default();
        let mut agenda = agenda::Agenda::default();
        for lane in 1..=MEMORY_LANE_MAX {
            let mut after = Bytes::new();
            loop {
                let page = store.agenda_within(id, &[lane], &after, usize::MAX, AGENDA_PAGE_BYTES_MAX)?;
                let Some((last, _)) = page.last() else { break };
                after = last.clone();
                for (key, row) in page {
                    agenda.apply(&AgendaChange { key, row: Some(row) });
                }
            }
        }
        agenda.calls = agenda::CallIndex::load(|scan| store.rows(id, scan))?;
        let kinds = program.kinds_of(agenda.take_deployment());
        program.learn(&kinds);
        if store.shard_head(id).is_some() {
            program.reveal_stored(&store, id)?;
        }
        let mut window: Window = rows.into_iter().collect();
        let loading = residency.loading_filters.lock();
        window.segments = Segments::load(|scan| store.rows(id, scan), residency.keys_bytes_max())?;
        let mut machine = Machine::new(id, founded, kinds.registry.clone(), head, window, agenda);
        machine.derived =
            Maintained::load(kinds.definitions.clone(), machine.head().applied, |scan| store.rows(id, scan))?;
        let part = machine.head().part;
        machine.derived.follow(part);
        let shard = Self::of_machine(machine, program, kinds, store, residency.clone(), seams);
        residency.fit_filters();
        drop(loading);
        Ok(shard)
    }

    /// The caller must not hold a shard's lock.
    fn of_machine(
        machine: Machine,
        program: Arc<Program>,
        kinds: Arc<Kinds>,
        store: Store,
        residency: Arc<Residency>,
        seams: Seams,
    ) -> Arc<Self> {
        let shard = Arc::new(Self {
            work: Work::default(),
            id: machine.shard,
            program,
            kinds: ArcSwap::new(kinds),
            store,
            seams,
            holding: Holding::new(machine.part()),
            machine: Mutex::new(machine),
            residency,
            waiting: Arc::default(),
            reported_bytes: AtomicUsize::new(0),
            reported_keys: AtomicUsize::new(0),
            oldest_use: AtomicU64::new(u64::MAX),
            lacks_room: AtomicBool::new(false),
            is_full: AtomicBool::new(false),
            outdated_kinds: Mutex::default(),
            refolding: tokio::sync::Mutex::default(),
            deriving: tokio::sync::Mutex::default(),
            separated_in: AtomicU64::new(u64::MAX),
            agenda_changed: Notify::new(),
            attempts: Attempts::default(),
            owned_origin: Mutex::default(),
            ancestry: Mutex::default(),
        });
        shard.residency.register(&shard);
        shard.report(&shard.machine());
        shard
    }

    pub fn id(&self) -> ShardId {
        self.id
    }

    /// Locks the machine. Hold the lock only briefly, and never across an await.
    pub fn machine(&self) -> MutexGuard<'_, Machine> {
        self.machine.lock()
    }

    /// The part of the shard's history that a read made now includes.
    pub fn seen(&self) -> ReadPosition {
        let machine = self.machine();
        let head = machine.head();
        ReadPosition { incarnation: head.incarnation, index: head.applied.map_or(0, |applied| applied.index) }
    }

    /// The shard's time. Every record still to be applied has a later one.
    pub fn time_micros(&self) -> u64 {
        self.machine().head().shard_time_micros
    }

    /// The running attempts of the shard's calls.
    pub fn attempts(&self) -> &Attempts {
        &self.attempts
    }

    /// Requests that wait until more is applied.
    pub fn waiting(&self) -> &Arc<Waiting> {
        &self.waiting
    }

    /// True if the node has as many idempotency keys in memory as it may.
    pub fn is_full_of_keys(&self) -> bool {
        self.residency.is_full_of_keys()
    }

    pub fn seams(&self) -> &Seams {
        &self.seams
    }

    /// Returns the entity if it is in memory.
    pub fn resident(&self, key: &EntityKey) -> Option<Resident> {
        let mut machine = self.machine();
        let resident = machine.entities.touch(key, self.residency.tick())?.clone();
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
        self.residency.enforce();
    }

    /// Loads entities into memory, and returns their current state. Cancel-safe.
    pub async fn load(&self, keys: Vec<EntityKey>) -> Result<HashMap<EntityKey, Resident>, store::Error> {
        let mut loaded = HashMap::with_capacity(keys.len());
        let mut missing = keys;
        // Held while states are folded anew: others that want them find them in the store afterwards.
        let mut refolding = None;
        while !missing.is_empty() {
            let announced = Announced::new(self, missing);
            let keys: Vec<EntityKey> = announced.loads.iter().map(|(key, _)| key.clone()).collect();
            let (store, kinds, id) = (self.store.clone(), self.kinds(), self.id);
            let read = move |keys: &[EntityKey]| refold::read(&store, &kinds.registry, &kinds.definitions, id, keys);
            let read = self.read_all(&keys, read).await?;
            if refolding.is_none() && read.iter().any(|read| matches!(read, Read::Outdated { .. })) {
                drop(announced);
                refolding = Some(self.refolding.lock().await);
                self.store.room().await?;
                missing = keys;
                continue;
            }
            let (mut residents, mut renewed) = (Vec::with_capacity(read.len()), Vec::new());
            for (key, read) in keys.iter().zip(read) {
                residents.push(match read {
                    Read::Current(resident) => resident,
                    Read::Outdated { version, deleted, index_keys } => {
                        renewed.push(key.clone());
                        Resident { index_keys, ..self.refold(key, version, deleted).await? }
                    }
                });
            }
            let loads = announced.into_loads();
            let mut machine = self.machine();
            let mut overtaken = Vec::new();
            for ((key, ticket), resident) in loads.into_iter().zip(residents) {
                if machine.entities.finish_load(&key, ticket, Some(resident.clone()), self.residency.tick()) {
                    let newest = machine.entities.peek(&key).cloned().unwrap_or(resident);
                    loaded.insert(key, newest);
                } else if let Some(newest) = machine.entities.peek(&key) {
                    loaded.insert(key.clone(), newest.clone());
                } else {
                    overtaken.push(key);
                }
            }
            if let Some(changes) = machine.take_due_snapshots(renewed, self.residency.tick())
                && let Err(error) = self.store.write_now(changes)
            {
                // While a snapshot is installed, which replaces these states. The loaded entities are right all the same.
                tracing::debug!(shard = %self.id, %error, "states that were folded anew are not stored");
            }
            self.report(&machine);
            drop(machine);
            missing = overtaken;
        }
        self.residency.enforce();
        Ok(loaded)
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
        self.residency.count_key_reads(lookup.names.len());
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

    /// Applies a batch. Afterwards its changes are readable, and queued in the store. Of a split, it keeps only the lower half; see
    /// [`Self::apply_split`].
    pub async fn apply(&self, log_id: LogId, batch: &Arc<Batch>) -> io::Result<Applied> {
        Ok(self.apply_split(log_id, batch, Vec::new()).await?.0)
    }

    async fn apply_records(&self, log_id: LogId, batch: &Arc<Batch>) -> io::Result<Applied> {
        self.store.room().await.map_err(io::Error::other)?;
        let _kinds = self.prepare_deployment(batch).await;
        let _turn = self.prepare_derived(batch).await.map_err(io::Error::other)?;
        // Only this task applies, so a loaded entity stays current even if it is passivated again meanwhile. A resident entity
        // may be passivated during a load, and is then loaded in the next turn. There are few turns, because loaded entities
        // are kept here.
        // For the same reason, the keys on disk cannot change between their lookup and this batch.
        let (mut loaded, mut on_disk) = (HashMap::new(), HashSet::new());
        let mut lookup = self.machine().lookup(batch);
        let (applied, have_filters_grown) = loop {
            let missing = {
                let mut machine = self.machine();
                let mut missing = machine.missing(batch);
                missing.retain(|key| !loaded.contains_key(key));
                if missing.is_empty() && lookup.names.is_empty() {
                    for (key, resident) in loaded {
                        if machine.entities.peek(&key).is_none() {
                            machine.entities.put(key, resident, self.residency.tick());
                        }
                    }
                    let (applied, changes) = machine.apply(log_id, batch, on_disk, self.residency.tick());
                    self.hand_over(changes)?;
                    self.follow_deployment(&mut machine)?;
                    self.report(&machine);
                    break (applied, machine.window.segments.take_has_grown());
                }
                missing
            };
            let read = try_join(self.load(missing), self.keys(std::mem::take(&mut lookup)));
            let (entities, keys) = read.await.map_err(io::Error::other)?;
            loaded.extend(entities);
            on_disk.extend(keys.into_keys());
        };
        self.work.count_records(batch.records().len());
        if have_filters_grown {
            self.residency.fit_filters();
        }
        self.residency.enforce();
        let mut agendas = batch.records().iter().filter_map(|record| record.agenda.as_ref());
        if agendas.any(|agenda| agenda.received.is_some() || !agenda.rows.iter().all(AgendaChange::is_sequence)) {
            self.agenda_changed.notify_waiters();
        }
        if batch.incarnation().is_some() {
            self.waiting.wake_all();
        } else {
            let changed = batch.records().iter().filter(|record| !record.events.is_empty());
            self.waiting.applied(log_id.index, changed.map(|record| &record.key));
        }
        Ok(applied)
    }

    pub async fn apply_blank(&self, log_id: LogId) -> io::Result<()> {
        self.store.room().await.map_err(io::Error::other)?;
        {
            let mut machine = self.machine();
            let changes = machine.apply_blank(log_id);
            self.hand_over(changes)?;
        }
        self.waiting.applied(log_id.index, std::iter::empty());
        Ok(())
    }

    pub async fn apply_membership(&self, log_id: LogId, membership: Bytes) -> io::Result<()> {
        self.store.room().await.map_err(io::Error::other)?;
        {
            let mut machine = self.machine();
            let changes = machine.apply_membership(log_id, membership);
            self.hand_over(changes)?;
        }
        self.waiting.applied(log_id.index, std::iter::empty());
        Ok(())
    }

    /// Makes everything applied durable in the store.
    pub async fn checkpoint(&self) -> io::Result<()> {
        self.store.checkpoint_shard(self.id).await.map_err(io::Error::other)
    }

    /// Runs a read of the store on a thread that may block.
    async fn blocking<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> T {
        self.residency.read(self.seams.spawner, read).await
    }

    /// Like [`Self::blocking`], for the feed, listings, queries and earlier states, which must not crowd out commands.
    async fn scan<T: Send + 'static>(&self, scan: impl FnOnce() -> T + Send + 'static) -> T {
        self.residency.scan(self.seams.spawner, scan).await
    }

    /// Divides `items` among concurrent reads of the store, and returns their results in order. A node has few shards, so one
    /// read at a time for each would leave a slow disk mostly idle.
    async fn read_all<I: Clone + Send + Sync + 'static, T: Send + 'static>(
        &self,
        items: &[I],
        read: impl Fn(&[I]) -> Result<Vec<T>, store::Error> + Clone + Send + 'static,
    ) -> Result<Vec<T>, store::Error> {
        let mut reads = Vec::new();
        for part in items.chunks(items.len().div_ceil(READS_MAX).max(1)) {
            let (part, read) = (part.to_vec(), read.clone());
            reads.push(self.blocking(move || read(&part)));
        }
        Ok(try_join_all(reads).await?.into_iter().flatten().collect())
    }

    /// Queues changes in the store. Called under the machine's lock, so that an entity can be passivated only once the store
    /// can return it.
    fn hand_over(&self, changes: Changes) -> io::Result<()> {
        self.store.write_now(changes).map_err(io::Error::other)
    }

    /// Reports this shard's memory to the node's budget.
    fn report(&self, machine: &Machine) {
        let bytes = machine.entities.bytes();
        let before = self.reported_bytes.swap(bytes, Ordering::Relaxed);
        self.residency.changed(before, bytes);
        let keys = machine.window.len_in_memory();
        self.residency.keys_changed(self.reported_keys.swap(keys, Ordering::Relaxed), keys);
        self.oldest_use.store(machine.entities.oldest_use().unwrap_or(u64::MAX), Ordering::Relaxed);
    }
}

impl Drop for Shard {
    /// Returns the shard's memory to the node's budget.
    fn drop(&mut self) {
        self.residency.changed(*self.reported_bytes.get_mut(), 0);
        self.residency.keys_changed(*self.reported_keys.get_mut(), 0);
    }
}

//! Memory budget for the entities of a node. If it is exceeded, the least recently used ones of all shards are passivated. A second
//! budget bounds the memory for idempotency keys.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use berth_shared::seam::Spawner;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Semaphore;

use crate::Shard;

#[derive(Debug)]
pub struct Residency {
    bytes_max: usize,
    /// Limit on the filters of idempotency keys, and likewise on the keys that are indexed in memory.
    keys_bytes_max: usize,
    /// The number of keys that are indexed in memory.
    keys: AtomicUsize,
    key_reads: AtomicU64,
    bytes: AtomicUsize,
    /// The memory of all [reservations](Reservation).
    reserved_bytes: AtomicUsize,
    ticks: AtomicU64,
    passivated: AtomicU64,
    shards: RwLock<Vec<Weak<Shard>>>,
    /// Permits for concurrent reads of the store.
    reads: Arc<Semaphore>,
    /// Permits for those of the reads that serve the feed, listings, queries, totals and earlier states.
    scans: Arc<Semaphore>,
    /// Permits for those of the reads that serve a client's read of one state or history.
    pub(crate) client_reads: Semaphore,
    /// Permits for concurrent reads of the feed.
    pub(crate) feeds: Semaphore,
    /// Permits for concurrent folds of earlier states.
    pub(crate) folds: Semaphore,
    /// One permit, for which shards take turns while they set timers anew.
    pub(crate) timer_renewals: Semaphore,
    /// Permits for concurrent listings.
    pub(crate) listings: Semaphore,
    /// Permits for concurrent totals, each of which may scan for seconds.
    pub(crate) totals: Semaphore,
    /// Held by the one task that passivates.
    making_room: Mutex<()>,
    /// Held by the one task that halves filters.
    fitting_filters: Mutex<()>,
    /// Held while a shard that is being opened loads and fits its filters. Until they are fitted, they may take a budget of their own.
    pub(crate) loading_filters: Mutex<()>,
}

/// The memory of the states that an owner has decided for one batch, which cannot be passivated. Released on drop.
#[derive(Debug)]
pub(crate) struct Reservation {
    residency: Arc<Residency>,
    bytes: usize,
}

/// The idempotency keys of all replicas on a node.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeyFigures {
    pub keys: usize,
    /// The memory of filters, and of keys that are indexed in memory.
    pub bytes: usize,
    /// The memory that filters have given up to fit into the budget.
    pub lacking_bytes: usize,
}

/// Estimated memory of an idempotency key that is indexed in memory.
const KEY_BYTES: usize = 100;
/// Limit on concurrent reads of the store, over all shards of the node; more wait.
pub(crate) const READS_MAX: usize = 16;
/// Limit on the scans among them; more wait. The other reads are left to commands and to reads of single entities.
const SCANS_MAX: usize = READS_MAX / 2;
/// Limit on clients' reads of one entity among them. Reading a large one from the cache keeps a thread busy, and many busy threads
/// would leave the runtime too little of a small processor for its heartbeats.
const CLIENT_READS_PER_CORE: usize = 4;
/// Limit on concurrent reads of the feed, which leaves scans to queries; more wait.
const FEEDS_MAX: usize = SCANS_MAX / 2;
/// Limit on concurrent folds of earlier states, over all shards of the node; more wait. Each makes one read of the store at a
/// time, which leaves most reads to others.
const FOLDS_MAX: usize = 4;
/// Limit on concurrent listings, which read likewise; more wait.
const LISTINGS_MAX: usize = 4;
/// Limit on concurrent totals; more wait.
const TOTALS_MAX: usize = 2;
/// Reservations may take one part in this many of the budget.
const RESERVED_SHARE: usize = 4;
/// Residents passivated from a shard before the one with the oldest is determined again.
const PASSIVATED_AT_ONCE: usize = 16;

impl Residency {
    pub fn new(bytes_max: usize) -> Arc<Self> {
        Self::with_keys(bytes_max, usize::MAX)
    }

    /// Also limits the memory for idempotency keys.
    pub fn with_keys(bytes_max: usize, keys_bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            bytes_max,
            keys_bytes_max,
            key_reads: AtomicU64::new(0),
            keys: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            reserved_bytes: AtomicUsize::new(0),
            ticks: AtomicU64::new(1),
            passivated: AtomicU64::new(0),
            shards: RwLock::default(),
            reads: Arc::new(Semaphore::new(READS_MAX)),
            scans: Arc::new(Semaphore::new(SCANS_MAX)),
            client_reads: Semaphore::new(READS_MAX),
            feeds: Semaphore::new(FEEDS_MAX),
            folds: Semaphore::new(FOLDS_MAX),
            timer_renewals: Semaphore::new(1),
            listings: Semaphore::new(LISTINGS_MAX),
            totals: Semaphore::new(TOTALS_MAX),
            making_room: Mutex::default(),
            fitting_filters: Mutex::default(),
            loading_filters: Mutex::default(),
        })
    }

    /// Lowers the limit on clients' concurrent reads of the store on a small node. Call it once, before any read.
    pub fn fit_to_cores(&self, cores: usize) {
        self.client_reads.forget_permits(READS_MAX.saturating_sub(cores.saturating_mul(CLIENT_READS_PER_CORE)));
    }

    pub(crate) fn register(&self, shard: &Arc<Shard>) {
        let mut shards = self.shards.write();
        shards.retain(|shard| shard.strong_count() > 0);
        shards.push(Arc::downgrade(shard));
    }

    /// Runs a read of the store on a thread that may block, a bounded number at a time, so that commits of the journal never
    /// queue behind them. If the caller is dropped, a read that has begun continues, and keeps its permit until it ends.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        spawner: Spawner,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        // Fails only if the semaphore is closed, which never happens.
        let place = self.reads.clone().acquire_owned().await.ok();
        let read = move || {
            let _place = place;
            read()
        };
        spawner.blocking(read).await
    }

    /// Like [`Self::read`], for work that clients can ask for in any amount. It never takes the reads that commands need.
    pub(crate) async fn scan<T: Send + 'static>(
        &self,
        spawner: Spawner,
        scan: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let place = self.scans.clone().acquire_owned().await.ok();
        let scan = move || {
            let _place = place;
            scan()
        };
        self.read(spawner, scan).await
    }

    /// The node's logical clock, which orders the uses of residents across shards.
    pub(crate) fn tick(&self) -> u64 {
        self.ticks.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn changed(&self, before: usize, after: usize) {
        if before == after {
            return;
        }
        self.bytes.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
    }

    pub(crate) fn keys_changed(&self, before: usize, after: usize) {
        if before != after {
            self.keys.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
        }
    }

    /// True if the node has as many idempotency keys in memory as it may, over all shards.
    pub(crate) fn is_full_of_keys(&self) -> bool {
        self.keys.load(Ordering::Relaxed) >= self.keys_bytes_max / KEY_BYTES
    }

    /// True if this many more keys in memory would leave a quarter of their budget free.
    pub(crate) fn has_room_for_keys(&self, keys: usize) -> bool {
        keys == 0 || self.keys.load(Ordering::Relaxed) + keys <= self.keys_bytes_max / KEY_BYTES / 4 * 3
    }

    pub(crate) fn keys_bytes_max(&self) -> usize {
        self.keys_bytes_max
    }

    pub(crate) fn count_key_reads(&self, reads: usize) {
        self.key_reads.fetch_add(reads as u64, Ordering::Relaxed);
    }

    /// Number of times that an idempotency key was looked up in the store since the start.
    pub fn key_reads(&self) -> u64 {
        self.key_reads.load(Ordering::Relaxed)
    }

    /// The caller must not hold a shard's lock.
    pub fn key_figures(&self) -> KeyFigures {
        let mut figures = KeyFigures::default();
        for shard in self.alive() {
            let window = &shard.machine().window;
            let filters = window.segments.bytes();
            figures.keys += window.len();
            figures.bytes += filters.open + filters.closed + window.len_in_memory() * KEY_BYTES;
            figures.lacking_bytes += filters.lacking;
        }
        figures
    }

    /// Halves the filters of idempotency keys until their budget holds, beginning with those that have the most memory per key.
    /// That costs reads of the store, and changes no verdict. The caller must not hold a shard's lock.
    pub(crate) fn fit_filters(&self) {
        // Otherwise two tasks would each free the same excess.
        let _turn = self.fitting_filters.lock();
        let (shards, mut open, mut closed) = (self.alive(), 0, 0);
        for bytes in shards.iter().map(|shard| shard.machine().window.segments.bytes()) {
            (open, closed) = (open + bytes.open, closed + bytes.closed);
        }
        // Open filters cannot shrink. If they took the whole budget, every command would read every segment.
        let closed_max = self.keys_bytes_max.saturating_sub(open).max(self.keys_bytes_max / 2);
        while closed > closed_max {
            let halvable = shards.iter().filter_map(|shard| Some((shard.machine().window.segments.sparsest()?, shard)));
            let Some((_, shard)) = halvable.min_by_key(|(keys_per_block, _)| *keys_per_block) else { return };
            closed = closed.saturating_sub(shard.machine().window.segments.halve_sparsest());
        }
    }

    fn alive(&self) -> Vec<Arc<Shard>> {
        self.shards.read().iter().filter_map(Weak::upgrade).collect()
    }

    /// Estimated memory of all residents.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// Number of residents passivated since the start.
    pub fn passivated(&self) -> u64 {
        self.passivated.load(Ordering::Relaxed)
    }

    /// Never fails, because the states exist already. See [`Reservation::is_overdrawn`].
    pub(crate) fn reserve(self: &Arc<Self>, bytes: usize) -> Reservation {
        self.reserved_bytes.fetch_add(bytes, Ordering::Relaxed);
        Reservation { residency: self.clone(), bytes }
    }

    /// Reservations beyond their share do not count, or a few large states would evict all others.
    fn is_exceeded(&self) -> bool {
        let reserved_bytes = self.reserved_bytes.load(Ordering::Relaxed).min(self.bytes_max / RESERVED_SHARE);
        self.bytes() + reserved_bytes > self.bytes_max
    }

    /// Passivates residents until the budget holds. The caller must not hold a shard's lock.
    pub(crate) fn enforce(&self) {
        if !self.is_exceeded() {
            return;
        }
        let Some(_turn) = self.making_room.try_lock() else { return };
        while self.is_exceeded() {
            let oldest = {
                let shards = self.shards.read();
                let alive = shards.iter().filter_map(Weak::upgrade);
                alive.min_by_key(|shard| shard.state.oldest_use.load(Ordering::Relaxed))
            };
            let Some(shard) = oldest else { return };
            let mut machine = shard.machine();
            let won = (0..PASSIVATED_AT_ONCE).filter_map(|_| machine.entities.passivate_oldest()).count();
            shard.report(&machine);
            self.passivated.fetch_add(won as u64, Ordering::Relaxed);
            if won == 0 {
                return;
            }
        }
    }
}

impl Reservation {
    /// True while the node's reservations exceed their share of the budget. Their holders must then not add to them.
    pub(crate) fn is_overdrawn(&self) -> bool {
        self.residency.reserved_bytes.load(Ordering::Relaxed) > self.residency.bytes_max / RESERVED_SHARE
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.residency.reserved_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::future::join_all;
    use futures_util::poll;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_read_that_nobody_waits_for_keeps_its_place_until_it_is_done() {
        let residency = Residency::new(0);
        let (begun, all_begun) = mpsc::channel();
        let mut ends = Vec::new();
        let stalled: Vec<_> = (0..READS_MAX)
            .map(|_| {
                let (begun, (end, ended)) = (begun.clone(), mpsc::channel::<()>());
                ends.push(end);
                residency.read(Spawner::Threads, move || {
                    begun.send(()).unwrap();
                    let _ = ended.recv();
                })
            })
            .collect();
        let mut stalled = Box::pin(join_all(stalled));
        assert!(poll!(&mut stalled).is_pending());
        drop(stalled);
        (0..READS_MAX).for_each(|_| all_begun.recv().unwrap());
        let mut next = Box::pin(residency.read(Spawner::Threads, || ()));
        assert!(poll!(&mut next).is_pending());
        assert_eq!(residency.reads.available_permits(), 0);
        drop(ends);
        next.await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn abandoned_scans_leave_reads_to_commands() {
        let (residency, mut ends) = (Residency::new(0), Vec::new());
        for _ in 0..2 * READS_MAX {
            let (end, ended) = mpsc::channel::<()>();
            ends.push(end);
            let mut scan = Box::pin(residency.scan(Spawner::Threads, move || ended.recv().is_ok()));
            assert!(poll!(&mut scan).is_pending());
        }
        assert_eq!(residency.reads.available_permits(), READS_MAX / 2);
        residency.read(Spawner::Threads, || ()).await;
    }
}

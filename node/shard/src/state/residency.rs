//! Memory budget for the entities of a node. If it is exceeded, the least recently used ones of all shards are passivated.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use berth_shared::seam::Spawner;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Semaphore;

use crate::Shard;

#[derive(Debug)]
pub struct Residency {
    bytes_max: usize,
    /// Limit on remembered idempotency keys.
    keys_max: usize,
    keys: AtomicUsize,
    bytes: AtomicUsize,
    ticks: AtomicU64,
    passivated: AtomicU64,
    shards: RwLock<Vec<Weak<Shard>>>,
    /// Permits for concurrent reads of the store.
    reads: Arc<Semaphore>,
    /// Permits for concurrent folds of earlier states.
    pub(crate) folds: Semaphore,
    /// Permits for concurrent listings.
    pub(crate) listings: Semaphore,
    /// Held by the one task that passivates.
    making_room: Mutex<()>,
}

/// Estimated memory of an idempotency key.
const KEY_BYTES: usize = 100;
/// Limit on concurrent reads of the store, over all shards of the node; more wait.
const READS_MAX: usize = 16;
/// Limit on concurrent folds of earlier states, over all shards of the node; more wait. Each makes one read of the store at a
/// time, which leaves most reads to others.
const FOLDS_MAX: usize = 4;
/// Limit on concurrent listings, which read likewise; more wait.
const LISTINGS_MAX: usize = 4;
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
            keys_max: keys_bytes_max / KEY_BYTES,
            keys: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            ticks: AtomicU64::new(1),
            passivated: AtomicU64::new(0),
            shards: RwLock::default(),
            reads: Arc::new(Semaphore::new(READS_MAX)),
            folds: Semaphore::new(FOLDS_MAX),
            listings: Semaphore::new(LISTINGS_MAX),
            making_room: Mutex::default(),
        })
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

    /// True if the node remembers as many idempotency keys as it may, over all shards.
    pub(crate) fn is_full_of_keys(&self) -> bool {
        self.keys.load(Ordering::Relaxed) >= self.keys_max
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

    /// Passivates residents until the budget holds. The caller must not hold a shard's lock.
    pub(crate) fn enforce(&self) {
        if self.bytes() <= self.bytes_max {
            return;
        }
        let Some(_turn) = self.making_room.try_lock() else { return };
        while self.bytes() > self.bytes_max {
            let oldest = {
                let shards = self.shards.read();
                let alive = shards.iter().filter_map(Weak::upgrade);
                alive.min_by_key(|shard| shard.oldest_use.load(Ordering::Relaxed))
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
}

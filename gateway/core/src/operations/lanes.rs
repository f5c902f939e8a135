//! Limits concurrent work for each of many keys, such as shards or tenants.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A queue for each key, of which `width` may proceed at once.
#[derive(Debug)]
pub(super) struct Lanes<K> {
    /// Lanes that nobody uses are removed as it grows.
    lanes: Mutex<BTreeMap<K, Weak<Semaphore>>>,
    width: usize,
}

impl<K: Ord> Lanes<K> {
    pub(super) fn new(width: usize) -> Self {
        Self { lanes: Mutex::default(), width }
    }

    /// Waits for a turn in the lane of `key`. It is never `None`, because lanes are not closed.
    pub(super) async fn enter(&self, key: K) -> Option<OwnedSemaphorePermit> {
        self.lane(key).acquire_owned().await.ok()
    }

    fn lane(&self, key: K) -> Arc<Semaphore> {
        let mut lanes = self.lanes.lock();
        if let Some(lane) = lanes.get(&key).and_then(Weak::upgrade) {
            return lane;
        }
        if lanes.len().is_power_of_two() {
            lanes.retain(|_, lane| lane.strong_count() > 0);
        }
        let lane = Arc::new(Semaphore::new(self.width));
        lanes.insert(key, Arc::downgrade(&lane));
        lane
    }
}

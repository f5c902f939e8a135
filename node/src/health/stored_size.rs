//! Measures how much data the node stores, for the decision to split shards.
//!
//! The size of the store's file will not do, because it stays large after replicas have moved away. Counting the pages in use
//! reads the whole file, so that is done only once the file is large enough to matter.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::seam::Seams;
use parking_lot::Mutex;

use crate::config::ClusterConfig;
use crate::shard::table::ShardTable;
use crate::store::Store;

/// Limit on the interval between measurements.
const INTERVAL_MAX: Duration = Duration::from_secs(60);

/// The last result. It is 0 while the data is far from causing a split, and `None` while the store holds rows of no replica.
pub(crate) type StoredSize = Arc<Mutex<Option<u64>>>;

/// Measures until dropped.
pub(crate) async fn watch(size: StoredSize, store: Store, table: Arc<ShardTable>, config: ClusterConfig, seams: Seams) {
    loop {
        let (replicas, file_bytes) = (table.all().len() as u64, store.statistics().file_bytes);
        let measured = match replicas > 0 && file_bytes > replicas * config.shard_size.0 / 2 {
            true => store.stored_bytes().await.inspect_err(|error| tracing::warn!(%error, "cannot measure the store")),
            false => Ok(Some(0)),
        };
        *size.lock() = measured.ok().flatten();
        // Several times within the wait for a split, so that a single outdated result cannot cause one.
        seams.spawner.sleep(INTERVAL_MAX.min(config.split_after.0 / 4)).await;
    }
}

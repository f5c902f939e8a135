//! Nodes rewrite their stores only where that is needed and fits, and one at a time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use berth_node::disk::{Operation, SimulatedDisk, Watcher};
use berth_shared::process::config::ByteSize;
use parking_lot::Mutex;

use super::cluster::{Cluster, SHARDS};
use crate::support::{Call, Caller};

/// Watches one node's disk.
#[derive(Debug)]
struct Watch {
    place: usize,
    /// The nodes in the order in which they have written to new stores. A node appears again if another one wrote in between.
    rewriters: Arc<Mutex<Vec<usize>>>,
    peak_bytes: Arc<AtomicU64>,
}

impl Watcher for Watch {
    fn before(&self, _: &SimulatedDisk, _: &str, _: Operation<'_>) {}

    fn after(&self, disk: &SimulatedDisk, file: &str, operation: Operation<'_>) {
        self.peak_bytes.fetch_max(disk.used_bytes(), Ordering::Relaxed);
        let mut rewriters = self.rewriters.lock();
        if file.starts_with("next.") && operation == Operation::Sync && rewriters.last() != Some(&self.place) {
            rewriters.push(self.place);
        }
    }
}

/// Starts three nodes with 6 MB of documents. Returns the order of their rewrites, and the most that any disk holds.
async fn watched(disk_limit: Option<u64>) -> (Cluster, Arc<Mutex<Vec<usize>>>, Arc<AtomicU64>) {
    let cluster = Cluster::start(3, |config| {
        (config.journal.live_size, config.store.cache_size) = (ByteSize(1 << 20), ByteSize(1 << 20));
        config.store.disk_limit = disk_limit.map(ByteSize);
    })
    .await;
    let (rewriters, peak_bytes) = (Arc::new(Mutex::default()), Arc::new(AtomicU64::new(0)));
    for (place, machine) in cluster.machines.iter().enumerate() {
        machine.disk.make_sparse();
        let watch = Watch { place, rewriters: rewriters.clone(), peak_bytes: peak_bytes.clone() };
        machine.disk.set_watcher(Some(Arc::new(watch)));
    }
    cluster.put_documents(0..100, 60_000).await;
    (cluster, rewriters, peak_bytes)
}

async fn erase_one(cluster: &Cluster) {
    let owner = cluster.node(cluster.owner_of("document", "0"));
    let caller = Caller::at(&cluster.seams, owner.address(), SHARDS);
    caller.erase(&Call::new("document", "0", "", "", "erase")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn nodes_take_turns_after_an_erasure() {
    let (cluster, rewriters, _) = watched(None).await;
    erase_one(&cluster).await;
    cluster.pass(80).await;

    let mut rewriters = rewriters.lock().clone();
    rewriters.sort_unstable();
    assert_eq!(rewriters, [0, 1, 2]);
}

#[tokio::test(start_paused = true)]
async fn giving_replicas_away_starts_no_rewrite() {
    let (mut cluster, rewriters, _) = watched(None).await;
    cluster.join().await;
    let has_given_away = async || cluster.running().take(3).any(|node| node.parts().len() < SHARDS.into());
    cluster.until("a replica is given away", has_given_away).await;
    cluster.pass(80).await;

    assert_eq!(*rewriters.lock(), [0; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_rewrite_beyond_the_limit_is_reported_and_not_begun() {
    const LIMIT: u64 = 13 << 20;
    let (cluster, rewriters, peak_bytes) = watched(Some(LIMIT)).await;
    erase_one(&cluster).await;
    cluster.pass(80).await;

    assert_eq!(cluster.findings(0, "erasure-blocked").await.len(), 3);
    assert_eq!(*rewriters.lock(), [0; 0]);
    assert!(peak_bytes.load(Ordering::Relaxed) <= LIMIT, "{peak_bytes:?}");
}

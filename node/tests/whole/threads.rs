//! Consensus on a thread of its own does not need those of requests.

use std::sync::Arc;
use std::time::Duration;

use crate::support::{config, settle, start};
use berth_node::config::Config;
use berth_node::disk::SimulatedDisk;
use berth_node::raft::PROMISE_MIN;
use berth_node::threads::Threads;
use berth_shared::seam::network::MemoryNetwork;
use berth_shared::seam::spawn::Target;
use berth_shared::seam::{Seams, Spawner};
use futures_util::future::join_all;

const SHARDS: u16 = 2;

/// True if a shard has a lease after the tasks of requests have stood still for longer than a lease lasts. Waits up to
/// `timeout` for one.
fn renews_leases(consensus_threads: usize, timeout: Duration) -> bool {
    // Its tasks run only within `block_on`.
    let requests = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let spawner = Spawner::On(Target::of(&requests));
    let threads = Threads::start(consensus_threads).unwrap();
    let seams = Seams { spawner, network: Arc::new(MemoryNetwork::default()), ..threads.seams(Seams::system()) };
    let seeds = ["a:7400", "b:7400", "c:7400"].map(str::to_owned);
    let nodes = requests.block_on(join_all(seeds.iter().map(|address| {
        let mut config = Config { listen: address.clone(), ..config() };
        (config.cluster.seeds, config.cluster.expect, config.cluster.shards) = (seeds.to_vec(), Some(3), Some(SHARDS));
        start(config, Arc::new(SimulatedDisk::new()), &seams)
    })));
    requests.block_on(settle(&nodes.iter().collect::<Vec<_>>(), SHARDS, &seams));
    let has_lease = || nodes.iter().flat_map(|node| node.report().unwrap().replicas).any(|replica| replica.owns);
    let watching = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let renewed = watching.block_on(async {
        spawner.sleep(PROMISE_MIN).await;
        // A busy machine may let a lease run out for a moment.
        let renewal = async {
            while !has_lease() {
                spawner.sleep(Duration::from_millis(20)).await;
            }
        };
        spawner.timeout(timeout, renewal).await.is_some()
    });
    for ended in requests.block_on(join_all(nodes.into_iter().map(berth_node::app::Handle::shutdown))) {
        ended.unwrap();
    }
    renewed
}

#[test]
fn leases_are_renewed_while_requests_stand_still() {
    assert!(renews_leases(Config::default().consensus_threads, Duration::from_mins(2)));
    assert!(!renews_leases(0, PROMISE_MIN), "the requests do stand still");
}

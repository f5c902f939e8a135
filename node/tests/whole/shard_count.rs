//! Nodes without `cluster.shards` take the number of their cluster, and a cluster may have more nodes than shards.

use std::sync::Arc;
use std::time::Duration;

use berth_node::app;
use berth_node::cluster::identity;
use berth_node::config::Config;
use berth_node::disk::{Disk, SimulatedDisk};
use berth_node::entity::Registry;
use berth_node::shard::SYSTEM_SHARD;
use berth_shared::protocol::message::Response;
use berth_shared::protocol::status::Parts;
use berth_shared::seam::Seams;
use berth_testkit::start_node;
use serde_json::{Map, Value};

use crate::support::{Call, Caller, MOVING_MAX, decode};

/// Not a number that a cluster gets by default.
const SHARDS: u16 = 3;

fn address(number: usize) -> String {
    format!("n{number}:7400")
}

/// Starts node `number`, whose seeds are the nodes with these numbers.
async fn start(
    number: usize,
    seeds: &[usize],
    shards: Option<u16>,
    disk: &SimulatedDisk,
    seams: &Seams,
) -> app::Handle {
    let mut config = Config { listen: address(number), ..crate::support::config() };
    config.cluster.seeds = seeds.iter().copied().map(address).collect();
    config.cluster.shards = shards;
    start_node(config, Registry::built_in(), Arc::new(disk.clone()), seams).await.unwrap()
}

/// Waits until all nodes are ready and every shard is owned by its planned owner.
async fn until_ready(nodes: &[app::Handle], shards: u16, seams: &Seams) {
    let as_planned = |node: &app::Handle| {
        let replicas = node.report().map_or_default(|report| report.replicas);
        let owned = replicas.into_iter().filter(|replica| replica.owns);
        owned.filter(|replica| replica.planned.as_ref().is_some_and(|planned| planned.owner == node.node)).count()
    };
    let waiting = async {
        while !nodes.iter().all(app::Handle::is_ready)
            || nodes.iter().map(as_planned).sum::<usize>() != usize::from(shards) + 1
        {
            seams.spawner.sleep(Duration::from_millis(50)).await;
        }
    };
    assert!(
        seams.spawner.timeout(MOVING_MAX, waiting).await.is_some(),
        "{:?}",
        nodes.iter().map(app::Handle::report).collect::<Vec<_>>()
    );
}

/// Adds to some counters at their owners, and checks that each then has this version.
async fn count(nodes: &[app::Handle], shards: u16, version: u64, seams: &Seams) {
    for id in ["a", "b", "c", "d", "e", "f"] {
        let (key, mut versions) = (format!("{id}-{version}"), Vec::new());
        for node in nodes {
            let caller = Caller::at(seams, node.address(), shards);
            let answer = caller.execute(&Call::new("counter", id, "add", "{}", &key)).await.unwrap();
            if let Response::Executed(executed) = decode(&answer) {
                versions.push(executed.version);
            }
        }
        assert_eq!(versions, [version], "{id}");
    }
}

/// Removes the number of shards from an identity, as release 0.1.0 has written it, and returns it.
fn forget_shards(disk: &SimulatedDisk) -> Option<Value> {
    let mut fields: Map<String, Value> = serde_json::from_slice(&disk.read_small(identity::FILE).unwrap()?).unwrap();
    let shards = fields.remove("planned_shards");
    disk.write_small(identity::FILE, &serde_json::to_vec(&fields).unwrap()).unwrap();
    shards
}

#[tokio::test(start_paused = true)]
async fn a_single_node_has_six_shards_and_ignores_another_number() {
    let (seams, disk) = (Seams::simulated(1), SimulatedDisk::new());
    for (version, shards) in [(1, None), (2, Some(6)), (3, Some(64)), (4, None)] {
        let nodes = [start(0, &[], shards, &disk, &seams).await];
        until_ready(&nodes, 6, &seams).await;
        count(&nodes, 6, version, &seams).await;
        let [node] = nodes;
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_keeps_its_number_after_its_founders_are_gone() {
    let (seams, disks) = (Seams::simulated(2), [(); 5].map(|()| SimulatedDisk::new()));
    let mut nodes = vec![start(0, &[], Some(SHARDS), &disks[0], &seams).await];
    for (number, disk) in disks.iter().enumerate().skip(1) {
        nodes.push(start(number, &[0], None, disk, &seams).await);
    }
    until_ready(&nodes, SHARDS, &seams).await;
    count(&nodes, SHARDS, 1, &seams).await;
    let founder = nodes.remove(0);
    founder.drain();
    seams.spawner.timeout(MOVING_MAX, founder.left()).await.unwrap();
    founder.shutdown().await.unwrap();
    until_ready(&nodes, SHARDS, &seams).await;
    seams.spawner.sleep(Duration::from_secs(3)).await;
    let has_plan = |node: &app::Handle| node.report().unwrap().replicas.iter().any(|held| held.shard == SYSTEM_SHARD);
    let without_plan = 1 + nodes.iter().position(|node| !has_plan(node)).unwrap();
    for node in nodes.drain(..) {
        node.shutdown().await.unwrap();
    }

    for disk in &disks[1..] {
        assert_eq!(forget_shards(disk), Some(SHARDS.into()));
    }
    let (seeds, disk) = ([1, 2, 3, 4], &disks[without_plan]);
    let alone = start(without_plan, &seeds, None, disk, &seams).await;
    seams.spawner.sleep(Duration::from_secs(3)).await;
    assert!(matches!(alone.shutdown().await, Err(app::Error::ShardsUnknown)), "it does not guess");
    for number in seeds {
        nodes.push(start(number, &seeds, None, &disks[number], &seams).await);
    }
    until_ready(&nodes, SHARDS, &seams).await;
    count(&nodes, SHARDS, 2, &seams).await;
    for node in nodes {
        node.shutdown().await.unwrap();
    }
    assert_eq!(forget_shards(disk), Some(SHARDS.into()));
}

/// Three nodes hold the one shard, so at least one of the five has no replica of it.
#[tokio::test(start_paused = true)]
async fn nodes_beyond_the_number_of_shards_are_ready_and_say_so() {
    let (seams, mut nodes) = (Seams::simulated(3), Vec::new());
    for number in 0..5 {
        nodes.push(start(number, &[0], Some(1), &SimulatedDisk::new(), &seams).await);
    }
    until_ready(&nodes, 1, &seams).await;
    count(&nodes, 1, 1, &seams).await;
    for node in &nodes {
        let findings = Caller::at(&seams, node.address(), 1).status(Parts::HEALTH).await.findings;
        let says_so = findings.iter().any(|finding| finding.text.contains("more nodes (5) than shards (1)"));
        assert_eq!(says_so, node.owned().is_empty(), "{findings:?}");
    }
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

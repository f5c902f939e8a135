//! Shards move to nodes that join and away from a node that leaves, and keep their data.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use berth_node::app;
use berth_node::config::Config;
use berth_node::disk::SimulatedDisk;
use berth_node::entity::Registry;
use berth_shared::protocol::message::Response;
use berth_shared::protocol::peer::{PROTOCOL_VERSION, Versions};
use berth_shared::seam::Seams;
use berth_testkit::start_node;
use futures_util::future::join_all;

use crate::support::{ADDRESS, Call, Caller, MOVING_MAX, decode, is_settled, settle, start};

const SHARDS: u16 = 4;

fn config(address: &str) -> Config {
    let mut config = Config { listen: address.to_owned(), ..crate::support::config() };
    config.cluster.seeds = vec![ADDRESS.to_owned()];
    config.cluster.shards = Some(SHARDS);
    config
}

async fn come(address: &str, seams: &Seams) -> app::Handle {
    come_as(config(address), seams).await
}

async fn come_as(config: Config, seams: &Seams) -> app::Handle {
    let (disk, kinds) = (Arc::new(SimulatedDisk::new()), Registry::built_in());
    start_node(config, kinds, disk, seams).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn shards_move_to_nodes_that_come_and_away_from_one_that_leaves() {
    let seams = Seams::simulated(1);
    let first = start(config(ADDRESS), Arc::new(SimulatedDisk::new()), &seams).await;
    let caller = Caller::new(&seams, SHARDS);
    let ids = ["a", "b", "c", "d", "e", "f"];
    for id in ids {
        caller.execute(&Call::new("counter", id, "add", r#"{"by":5}"#, id)).await.unwrap();
    }
    let others = [come("second:7400", &seams).await, come("third:7400", &seams).await];
    settle(&[&first, &others[0], &others[1]], SHARDS, &seams).await;

    first.drain();
    seams.spawner.timeout(MOVING_MAX, first.left()).await.expect("it gives everything away");
    assert!(first.report().unwrap().replicas.is_empty());
    first.shutdown().await.unwrap();
    settle(&[&others[0], &others[1]], SHARDS, &seams).await;
    for id in ids {
        let mut found = Vec::new();
        for node in &others {
            let answer = Caller::at(&seams, node.address(), SHARDS).read("counter", id).await.unwrap();
            if let Response::State { version, state, .. } = decode(&answer) {
                found.push((version, state.to_vec()));
            }
        }
        assert_eq!(found, [(1, br#"{"value":5}"#.to_vec())], "by its one owner");
    }
    for node in others {
        node.shutdown().await.unwrap();
    }
}

/// As in a rolling update: the next release speaks a newer protocol version among its own nodes, and the current version with
/// nodes of this release.
#[tokio::test(start_paused = true)]
async fn nodes_of_two_releases_are_one_cluster() {
    let seams = Seams::simulated(6);
    let successor = |address| {
        let mut config = config(address);
        config.peer.versions = Versions { oldest: PROTOCOL_VERSION, newest: PROTOCOL_VERSION + 1 };
        config
    };
    let first = start(config(ADDRESS), Arc::new(SimulatedDisk::new()), &seams).await;
    let caller = Caller::new(&seams, SHARDS);
    caller.execute(&Call::new("counter", "a", "add", r#"{"by":5}"#, "a")).await.unwrap();
    let second = come_as(successor("second:7400"), &seams).await;
    let third = come_as(successor("third:7400"), &seams).await;
    settle(&[&first, &second, &third], SHARDS, &seams).await;

    first.drain();
    seams.spawner.timeout(MOVING_MAX, first.left()).await.expect("it gives everything away");
    first.shutdown().await.unwrap();
    settle(&[&second, &third], SHARDS, &seams).await;
    let answers = [&second, &third].map(|node| Caller::at(&seams, node.address(), SHARDS));
    let mut owners = 0;
    for caller in answers {
        let answer = caller.read("counter", "a").await.unwrap();
        owners += usize::from(matches!(decode(&answer), Response::State { version: 1, .. }));
    }
    assert_eq!(owners, 1);
    for node in [second, third] {
        node.shutdown().await.unwrap();
    }
}

/// Two owners ask a third node at the same time.
#[tokio::test(start_paused = true)]
async fn a_node_takes_no_more_replicas_at_a_time_than_it_is_told_to() {
    let seams = Seams::simulated(4);
    let first = start(config(ADDRESS), Arc::new(SimulatedDisk::new()), &seams).await;
    let second = come("second:7400", &seams).await;
    settle(&[&first, &second], SHARDS, &seams).await;
    let mut one_at_a_time = config("third:7400");
    one_at_a_time.cluster.moves_per_node = 1;
    let third = come_as(one_at_a_time, &seams).await;
    let arriving = || {
        let replicas = third.report().map_or_default(|report| report.replicas);
        replicas.iter().filter(|replica| !replica.voters.contains(&third.node)).count()
    };
    let (mut most, nodes) = (0, [&first, &second, &third]);
    let moving = async {
        while !is_settled(&nodes, SHARDS) {
            most = most.max(arriving());
            seams.spawner.sleep(Duration::from_millis(1)).await;
        }
    };
    assert!(seams.spawner.timeout(MOVING_MAX, moving).await.is_some(), "{:?}", third.report());
    assert_eq!(most, 1);
    for node in [first, second, third] {
        node.shutdown().await.unwrap();
    }
}

/// The first replicas are superfluous long before the last one is copied.
#[tokio::test(start_paused = true)]
async fn moved_replicas_are_deleted_after_the_hand_offs() {
    let seams = Seams::simulated(4);
    let config = |address| {
        let mut config = config(address);
        (config.cluster.shards, config.cluster.moves_per_node) = (Some(12), 1);
        config
    };
    let first = start(config(ADDRESS), Arc::new(SimulatedDisk::new()), &seams).await;
    let (second, third) = (come_as(config("second:7400"), &seams).await, come_as(config("third:7400"), &seams).await);
    settle(&[&first, &second, &third], 12, &seams).await;
    let hosted = || [&first, &second, &third].map(|node| node.report().unwrap().replicas.len()).iter().sum::<usize>();
    let before = hosted();
    let fourth = come_as(config("fourth:7400"), &seams).await;
    let moving = async {
        while hosted() == before {
            seams.spawner.sleep(Duration::from_millis(20)).await;
        }
    };
    seams.spawner.timeout(MOVING_MAX, moving).await.expect("a replica is deleted");
    assert_eq!(fourth.owned().len(), 3);
    for node in [first, second, third, fourth] {
        node.shutdown().await.unwrap();
    }
}

/// Other replicas wait for its place, so every wait adds to the time in which shards lack a copy.
#[tokio::test(start_paused = true)]
async fn a_learner_that_has_caught_up_does_not_wait_for_the_next_regular_inspection() {
    let seams = Seams::simulated(4);
    let first = start(config(ADDRESS), Arc::new(SimulatedDisk::new()), &seams).await;
    let mut one_at_a_time = config("second:7400");
    one_at_a_time.cluster.moves_per_node = 1;
    let second = come_as(one_at_a_time, &seams).await;
    let mut learning_millis = BTreeMap::new();
    let moving = async {
        while !is_settled(&[&first, &second], SHARDS) {
            for replica in first.report().unwrap().replicas.iter().filter(|replica| !replica.learners.is_empty()) {
                *learning_millis.entry(replica.shard).or_insert(0) += 1;
            }
            seams.spawner.sleep(Duration::from_millis(1)).await;
        }
    };
    assert!(seams.spawner.timeout(MOVING_MAX, moving).await.is_some(), "{:?}", second.report());
    // Regular inspections are 200 ms apart. Some learners need that long to catch up.
    assert!(matches!(learning_millis.values().min(), Some(..=150)), "{learning_millis:?}");
    for node in [first, second] {
        node.shutdown().await.unwrap();
    }
}

/// Data on the node's disk counts from the first moment, not only once it has been opened.
#[tokio::test(start_paused = true)]
async fn draining_at_start_waits_for_copies() {
    let (seams, disk) = (Seams::simulated(2), SimulatedDisk::new());
    let before = start(config(ADDRESS), Arc::new(disk.clone()), &seams).await;
    let node = before.node;
    before.shutdown().await.unwrap();
    let again = start_node(config(ADDRESS), Registry::built_in(), Arc::new(disk), &seams);
    let again = again.await.unwrap();
    again.drain();
    assert_eq!(again.node, node);
    assert!(seams.spawner.timeout(Duration::from_secs(5), again.left()).await.is_none(), "nobody else is there");

    let other = come("other:7400", &seams).await;
    let third = come("third:7400", &seams).await;
    assert!(seams.spawner.timeout(MOVING_MAX, again.left()).await.is_some(), "now there is");
    settle(&[&other, &third], SHARDS, &seams).await;
    for node in [again, other, third] {
        node.shutdown().await.unwrap();
    }
}

/// As when an installation is scaled to zero and back: every pod gets its disk back, and another address.
#[tokio::test(start_paused = true)]
async fn nodes_that_all_leave_at_once_come_back_with_everything_at_other_addresses() {
    let seams = Seams::simulated(8);
    let disks = [(); 3].map(|()| SimulatedDisk::new());
    let start_all = async |addresses: [&str; 3]| {
        let mut nodes = Vec::new();
        for (address, disk) in addresses.iter().zip(&disks) {
            let mut config = config(address);
            config.cluster.seeds = addresses.map(str::to_owned).to_vec();
            let node = start_node(config, Registry::built_in(), Arc::new(disk.clone()), &seams).await;
            nodes.push(node.unwrap());
        }
        settle(&nodes.iter().collect::<Vec<_>>(), SHARDS, &seams).await;
        nodes
    };
    let owner_says = async |nodes: &[app::Handle]| {
        let mut found = Vec::new();
        for node in nodes {
            let answer = Caller::at(&seams, node.address(), SHARDS).read("counter", "a").await.unwrap();
            if let Response::State { version, .. } = decode(&answer) {
                found.push(version);
            }
        }
        found
    };
    let nodes = start_all(["a:1", "b:1", "c:1"]).await;
    for node in &nodes {
        let caller = Caller::at(&seams, node.address(), SHARDS);
        // Only the owner executes it.
        caller.execute(&Call::new("counter", "a", "add", r#"{"by":5}"#, "a")).await.unwrap();
    }
    assert_eq!(owner_says(&nodes).await, [1]);
    let told_at = seams.clock.now();
    join_all(nodes.iter().map(app::Handle::leave)).await;
    for node in nodes {
        node.shutdown().await.unwrap();
    }
    assert!(seams.clock.now().since(told_at) < Duration::from_secs(10));
    // The first node gets the former address of the second.
    let nodes = start_all(["b:1", "d:1", "e:1"]).await;
    assert_eq!(owner_says(&nodes).await, [1]);
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_copied_data_directory_is_refused_beside_its_original() {
    let (seams, disk) = (Seams::simulated(9), SimulatedDisk::new());
    let before = start(config(ADDRESS), Arc::new(disk.clone()), &seams).await;
    before.shutdown().await.unwrap();
    let copy = disk.process_killed();
    let original = start(config(ADDRESS), Arc::new(disk), &seams).await;
    let twin = start_node(config("twin:7400"), Registry::built_in(), Arc::new(copy), &seams).await.unwrap();
    assert!(seams.spawner.timeout(Duration::from_secs(5), twin.ended()).await.is_some(), "it cannot go on");
    let error = twin.shutdown().await.unwrap_err().to_string();
    assert!(error.contains("the data directory is a copy") && error.contains(ADDRESS), "{error}");
    original.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_new_node_that_has_found_nobody_leaves_at_once() {
    let seams = Seams::simulated(3);
    let alone = come("alone:7400", &seams).await;
    alone.drain();
    assert!(seams.spawner.timeout(Duration::from_secs(1), alone.left()).await.is_some());
    alone.shutdown().await.unwrap();
}

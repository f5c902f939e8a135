//! A kind changes from one release to the next: its states are folded anew, and both releases run side by side.

#[path = "../../../loadtests/harness/programs/next_release/after.rs"]
#[expect(unreachable_pub, reason = "a kind reads the same here as in a library of kinds")]
mod after;
#[path = "../../../loadtests/harness/programs/next_release/before.rs"]
#[expect(unreachable_pub, reason = "a kind reads the same here as in a library of kinds")]
mod before;

use std::sync::Arc;
use std::time::Duration;

use berth_node::app;
use berth_node::config::Config;
use berth_node::disk::{Disk, SimulatedDisk};
use berth_node::entity::{EntityKey, Registry};
use berth_node::store::{self, Store};
use berth_shared::ids::ShardId;
use berth_shared::protocol::message::Response;
use berth_shared::seam::Seams;
use berth_testkit::start_node;
use serde_json::{Value, json};

use crate::support::{ADDRESS, Call, Caller, decode, settle, start_with};

/// More events than a snapshot waits for.
const DELIVERIES: u64 = 300;
const LEAVING_MAX: Duration = Duration::from_secs(30);

fn before() -> Registry {
    Registry::built_in().add(before::Stock).unwrap()
}

fn after() -> Registry {
    Registry::built_in().add(after::Stock).unwrap()
}

fn config(address: &str) -> Config {
    let mut config = Config { listen: address.to_owned(), ..crate::support::config() };
    config.cluster.seeds = ["node", "second", "third"].map(|name| format!("{name}:7400")).to_vec();
    config.cluster.expect = Some(1);
    config.cluster.shards = Some(1);
    config
}

async fn receive(caller: &Caller, body: &str, key: &str) -> Value {
    let answer = caller.execute(&Call::new("stock", "tea", "receive", body, key)).await.unwrap();
    let Response::Executed(executed) = decode(&answer) else { panic!("{:?}", decode(&answer)) };
    serde_json::from_slice(executed.state.unwrap()).unwrap()
}

async fn fill(node: &app::Handle, seams: &Seams) {
    let caller = Caller::at(seams, node.address(), 1);
    for delivery in 0..DELIVERIES {
        receive(&caller, r#"{"pieces":1}"#, &delivery.to_string()).await;
    }
}

/// What the owner says.
async fn read(nodes: &[&app::Handle], seams: &Seams) -> Value {
    for node in nodes {
        let answer = Caller::at(seams, node.address(), 1).read("stock", "tea").await.unwrap();
        if let Response::State { state, .. } = decode(&answer) {
            return serde_json::from_slice(state).unwrap();
        }
    }
    panic!("no node owns it");
}

async fn come(kinds: Registry, address: &str, seams: &Seams) -> app::Handle {
    start_node(config(address), kinds, Arc::new(SimulatedDisk::new()), seams).await.unwrap()
}

async fn leave(node: app::Handle, seams: &Seams) {
    node.drain();
    seams.spawner.timeout(LEAVING_MAX, node.left()).await.expect("it gives everything away");
    node.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_cluster_is_updated_to_the_next_release_of_a_kind_and_back() {
    let seams = Seams::simulated(1);
    let first = start_with(before(), config(ADDRESS), Arc::new(SimulatedDisk::new()), &seams).await;
    fill(&first, &seams).await;

    let second = come(after(), "second:7400", &seams).await;
    let third = come(after(), "third:7400", &seams).await;
    settle(&[&first, &second, &third], 1, &seams).await;
    leave(first, &seams).await;
    settle(&[&second, &third], 1, &seams).await;
    assert_eq!(read(&[&second, &third], &seams).await, json!({"pieces": 300, "suppliers": {"unknown": 300}}));
    for node in [&second, &third] {
        // Only the owner executes it.
        let body = r#"{"pieces":5,"supplier":"acme"}"#;
        let call = Call::new("stock", "tea", "receive", body, "from acme");
        Caller::at(&seams, node.address(), 1).execute(&call).await.unwrap();
    }
    let updated = json!({"pieces": 305, "suppliers": {"acme": 5, "unknown": 300}});
    assert_eq!(read(&[&second, &third], &seams).await, updated);

    let fourth = come(before(), "fourth:7400", &seams).await;
    let fifth = come(before(), "fifth:7400", &seams).await;
    leave(second, &seams).await;
    leave(third, &seams).await;
    settle(&[&fourth, &fifth], 1, &seams).await;
    assert_eq!(read(&[&fourth, &fifth], &seams).await, json!({"pieces": 305}));
    for node in [fourth, fifth] {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn states_are_folded_anew_in_the_background_and_stored() {
    let (seams, disk) = (Seams::simulated(2), SimulatedDisk::new());
    let node = start_with(before(), config(ADDRESS), Arc::new(disk.clone()), &seams).await;
    fill(&node, &seams).await;
    node.shutdown().await.unwrap();
    assert_eq!(stored_state_version(&disk, &seams).await, shape_of(&before()));

    let node = start_with(after(), config(ADDRESS), Arc::new(disk.clone()), &seams).await;
    seams.spawner.sleep(Duration::from_secs(5)).await;
    node.shutdown().await.unwrap();
    assert_eq!(stored_state_version(&disk, &seams).await, shape_of(&after()));
    let done: Value = serde_json::from_slice(&disk.read_small("state-versions.json").unwrap().unwrap()).unwrap();
    assert_eq!((&done["stock"], &done["counter"]), (&json!(shape_of(&after())), &json!(0)));
}

fn shape_of(kinds: &Registry) -> u32 {
    kinds.get("stock").unwrap().shape().unwrap().0
}

async fn stored_state_version(disk: &SimulatedDisk, seams: &Seams) -> u32 {
    let flushed: store::JournalFlushed = Arc::new(|| Box::pin(async { Ok(()) }));
    let store = Store::open(disk, flushed, store::Config::default(), seams.clone()).await.unwrap();
    let tea = store.entity(ShardId(0), &EntityKey::new("stock", "tea").unwrap()).unwrap().unwrap();
    store.close().await.unwrap();
    tea.snapshot.unwrap().state_version
}

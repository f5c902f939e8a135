//! Nodes that contradict the gateway's map, or that belong to different clusters.

use std::time::Duration;

use berth_gateway::{Config, Handle};
use berth_shared::ids::ClusterId;
use berth_shared::protocol::shard_map::INCARNATION_BITS;
use berth_shared::seam::Seams;

use crate::scripted_node::{CLUSTER, Does, SHARDS, ScriptedNode, ask, gateway, owners};
use crate::{ADD, ADMIN, PUBLIC};

const FIRST: &str = "node-1:1";
const SECOND: &str = "node-2:1";
const THIRD: &str = "node-3:1";

/// A gateway, and the first of its nodes, which owns all shards in `term`.
async fn start(seeds: &[&str], term: u64) -> (Seams, ScriptedNode, Handle) {
    let seams = Seams::simulated(1);
    let first = ScriptedNode::start(&seams, FIRST, CLUSTER, SHARDS, owners(FIRST, term)).await;
    let nodes = seeds.iter().map(|seed| (*seed).to_owned()).collect();
    let gateway = gateway(&seams, Config { nodes, ..Config::default() }).await;
    gateway.ready().await;
    (seams, first, gateway)
}

/// Starts a node that claims all shards in the first term, and gives the gateway time to connect.
async fn rival(seams: &Seams, address: &str, cluster: ClusterId) -> ScriptedNode {
    let node = ScriptedNode::start(seams, address, cluster, SHARDS, owners(address, 1)).await;
    pass(seams, 5).await;
    node
}

async fn pass(seams: &Seams, seconds: u64) {
    seams.spawner.sleep(Duration::from_secs(seconds)).await;
}

async fn add(seams: &Seams) -> u16 {
    ask(seams, "POST", PUBLIC, ADD, &[], "{}").await.status
}

#[tokio::test(start_paused = true)]
async fn a_denying_owner_yields_to_an_older_term() {
    for named in [owners(SECOND, 1), Vec::new()] {
        let (seams, first, _gateway) = start(&[FIRST, SECOND], 9).await;
        let second = rival(&seams, SECOND, CLUSTER).await;
        first.does(Does::Redirect(None));
        first.learn(named);

        assert_eq!((add(&seams).await, second.asked()), (200, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_owner_yields_within_its_incarnation() {
    for (term, expected) in [(9, (200, 1)), (1 << INCARNATION_BITS, (503, 0))] {
        let (seams, first, _gateway) = start(&[FIRST, SECOND], term).await;
        drop(first);
        let second = rival(&seams, SECOND, CLUSTER).await;

        assert_eq!((add(&seams).await, second.asked()), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_gateway_checks_older_claims() {
    for (named, expected) in [(owners(FIRST, 9), (1, 0)), (owners(SECOND, 1), (0, 1))] {
        let (seams, first, _gateway) = start(&[FIRST, SECOND], 9).await;
        let second = rival(&seams, SECOND, CLUSTER).await;
        first.learn(named);
        for _ in 0..2 {
            second.push(SHARDS, owners(SECOND, 1));
            pass(&seams, 5).await;
        }

        assert_eq!((add(&seams).await, (first.asked(), second.asked())), (200, expected));
    }
}

#[tokio::test(start_paused = true)]
async fn a_second_cluster_stops_the_gateway_until_it_ends() {
    for seeds in [&[FIRST, SECOND][..], &[FIRST, SECOND, THIRD][..]] {
        let (seams, first, gateway) = start(seeds, 1).await;
        let stranger = rival(&seams, SECOND, ClusterId(8)).await;

        let refusal = ask(&seams, "POST", PUBLIC, ADD, &[], "{}").await;
        assert_eq!((gateway.is_ready(), first.asked(), stranger.asked()), (false, 0, 0));
        for answer in [refusal, ask(&seams, "GET", ADMIN, "/readyz", &[], "").await] {
            let text = answer.text();
            assert!(answer.status == 503 && text.contains("different clusters") && !text.contains(SECOND), "{text}");
        }
        let view = ask(&seams, "GET", ADMIN, "/v1/cluster", &[], "").await;
        assert!(
            view.text().contains("clusters-mixed") && view.text().contains("answers at node-2:1"),
            "{}",
            view.text()
        );

        drop(stranger);
        pass(&seams, 15).await;
        assert_eq!((gateway.is_ready(), add(&seams).await), (true, 200));
    }
}

#[tokio::test(start_paused = true)]
async fn a_majority_serves_also_during_a_restart() {
    let (seams, _first, gateway) = start(&[FIRST, SECOND, THIRD], 9).await;
    let _stranger = rival(&seams, THIRD, ClusterId(8)).await;
    let second = rival(&seams, SECOND, CLUSTER).await;
    assert_eq!((gateway.is_ready(), add(&seams).await), (true, 200));

    drop(second);
    pass(&seams, 30).await;
    assert_eq!((gateway.is_ready(), add(&seams).await), (true, 200));
}

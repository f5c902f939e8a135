//! A gateway whose cluster is gone, while another one answers at its seeds.

use std::sync::atomic::Ordering;
use std::time::Duration;

use berth_gateway::{Config, Handle};
use berth_shared::ids::ClusterId;
use berth_shared::protocol::session::Token;
use berth_shared::seam::Seams;

use crate::scripted_node::{Does, SHARDS, ScriptedNode, ask, gateway, owners};
use crate::{ADD, ADMIN, ALICE, PUBLIC};

const FIRST: &str = "node-1:1";
const SECOND: &str = "node-2:1";

fn cluster(installation: &str, number: u128) -> ClusterId {
    ClusterId::new(Some(ClusterId::of_installation(installation)), number)
}

fn config(seeds: &[&str]) -> Config {
    let nodes = seeds.iter().map(|seed| (*seed).to_owned()).collect();
    Config { nodes, cluster_id: Some("shop".to_owned()), ..Config::default() }
}

/// The first cluster's node. Its terms are higher than those of its successors.
async fn old_node(seams: &Seams) -> ScriptedNode {
    ScriptedNode::start(seams, FIRST, cluster("shop", 1), SHARDS, owners(FIRST, 9)).await
}

/// A node of a cluster that was restored.
async fn new_node(seams: &Seams, address: &str, cluster: ClusterId) -> ScriptedNode {
    let node = ScriptedNode::start(seams, address, cluster, SHARDS, owners(address, 1)).await;
    node.handler.is_restored.store(true, Ordering::Relaxed);
    node
}

async fn start(config: Config) -> (Seams, ScriptedNode, Handle) {
    let seams = Seams::simulated(1);
    let old = old_node(&seams).await;
    let gateway = gateway(&seams, config).await;
    gateway.ready().await;
    (seams, old, gateway)
}

async fn pass(seams: &Seams, seconds: u64) {
    seams.spawner.sleep(Duration::from_secs(seconds)).await;
}

async fn add(seams: &Seams) -> u16 {
    ask(seams, "POST", PUBLIC, ADD, &[], "{}").await.status
}

/// Asserts that the findings have these words, and that the metric is raised for `data` only.
async fn assert_reports(seams: &Seams, data: &str, words: &str) {
    let view = ask(seams, "GET", ADMIN, "/v1/cluster", &[], "").await;
    let replaced = format!("has replaced cluster {}", cluster("shop", 1));
    assert!(view.text().contains(&replaced) && view.text().contains(words), "{}", view.text());
    let page = ask(seams, "GET", ADMIN, "/metrics", &[], "").await;
    let is_raised = |line: &&str| line.starts_with("berth_gateway_cluster_replaced") && line.ends_with(" 1");
    let raised: Vec<&str> = page.text().lines().filter(is_raised).collect();
    assert!(raised.len() == 1 && raised[0].contains(data), "{raised:?}");
}

#[tokio::test(start_paused = true)]
async fn a_restored_cluster_is_followed_and_reported() {
    let (seams, old, gateway) = start(config(&[FIRST])).await;
    let before = ask(&seams, "POST", PUBLIC, ADD, &[], "{}").await;
    drop(old);
    pass(&seams, 1).await;
    // A restore may change the number of shards.
    let new = ScriptedNode::start(&seams, FIRST, cluster("shop", 2), 2, owners(FIRST, 1)[..2].to_vec()).await;
    new.handler.is_restored.store(true, Ordering::Relaxed);
    pass(&seams, 12).await;
    assert!(gateway.is_ready());
    let session = [("berth-session", before.headers["berth-session"].to_str().unwrap())];
    let read = ask(&seams, "GET", PUBLIC, ALICE, &session, "").await;
    let token = Token::decode(read.headers["berth-session"].to_str().unwrap()).unwrap();
    assert_eq!((read.status, token.cluster()), (200, cluster("shop", 2)));
    assert_reports(&seams, "restored", "restored from an archive").await;
}

#[tokio::test(start_paused = true)]
async fn an_empty_cluster_is_never_served() {
    for has_old_disks in [false, true] {
        let (seams, old, gateway) = start(config(&[FIRST])).await;
        drop(old);
        pass(&seams, 1).await;
        let empty = ScriptedNode::start(&seams, FIRST, cluster("shop", 2), SHARDS, owners(FIRST, 1)).await;
        pass(&seams, 90).await;
        assert_eq!((add(&seams).await, empty.asked(), gateway.is_ready()), (503, 0, false));
        assert_reports(&seams, "empty", "began EMPTY").await;

        drop(empty);
        pass(&seams, 1).await;
        let node =
            if has_old_disks { old_node(&seams).await } else { new_node(&seams, FIRST, cluster("shop", 3)).await };
        pass(&seams, 15).await;
        assert_eq!((add(&seams).await, node.asked()), (200, 1));
        assert!(!ask(&seams, "GET", ADMIN, "/v1/cluster", &[], "").await.text().contains("EMPTY"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_gateway_without_a_name_asks_for_its_restart() {
    for (data, words) in [("empty", "restart the gateways"), ("restored", "Restart the gateways")] {
        let (seams, old, _gateway) = start(Config { cluster_id: None, ..config(&[FIRST]) }).await;
        drop(old);
        pass(&seams, 1).await;
        let new = new_node(&seams, FIRST, ClusterId::new(None, 2)).await;
        new.handler.is_restored.store(data == "restored", Ordering::Relaxed);
        pass(&seams, 15).await;
        assert_eq!((add(&seams).await, new.asked()), (503, 0));
        assert_reports(&seams, data, words).await;
    }
}

#[tokio::test(start_paused = true)]
async fn strangers_are_never_followed() {
    let unnamed = Config { cluster_id: None, ..config(&[FIRST]) };
    for (config, other) in [(config(&[FIRST]), cluster("bank", 2)), (unnamed, cluster("shop", 2))] {
        let (seams, old, _gateway) = start(config).await;
        drop(old);
        pass(&seams, 1).await;
        let stranger = new_node(&seams, FIRST, other).await;
        pass(&seams, 90).await;
        assert_eq!((add(&seams).await, stranger.asked()), (503, 0));
        let view = ask(&seams, "GET", ADMIN, "/v1/cluster", &[], "").await;
        assert!(view.text().contains(&format!("the peer refused: this is cluster {other}")), "{}", view.text());
    }
}

#[tokio::test(start_paused = true)]
async fn the_gateway_does_not_alternate_between_two_clusters() {
    let (seams, old, _gateway) = start(config(&[FIRST, SECOND])).await;
    let new = new_node(&seams, SECOND, cluster("shop", 2)).await;
    pass(&seams, 90).await;
    drop(old);
    pass(&seams, 40).await;
    let old = old_node(&seams).await;
    pass(&seams, 2).await;
    assert_eq!((add(&seams).await, old.asked(), new.asked()), (503, 0, 0), "neither cluster has most seeds");
    drop(new);
    pass(&seams, 15).await;
    assert_eq!((add(&seams).await, old.asked()), (200, 1), "it was only cut off");

    let new = new_node(&seams, SECOND, cluster("shop", 2)).await;
    drop(old);
    pass(&seams, 65).await;
    assert_eq!((add(&seams).await, new.asked()), (200, 1));
    let old = old_node(&seams).await;

    drop(new);
    pass(&seams, 90).await;
    assert_eq!((add(&seams).await, old.asked()), (503, 0), "it does not go back");
    let view = ask(&seams, "GET", ADMIN, "/v1/cluster", &[], "").await;
    assert!(view.text().contains("Restart the gateways to use that one"), "{}", view.text());
}

#[tokio::test(start_paused = true)]
async fn a_command_that_the_old_cluster_may_have_run_is_not_sent_to_the_new_one() {
    let (seams, old, _gateway) = start(config(&[FIRST])).await;
    let command = || {
        let seams = seams.clone();
        seams
            .clone()
            .spawner
            .spawn(async move { ask(&seams, "POST", PUBLIC, ADD, &[("prefer", "wait=30")], "{}").await.status })
    };
    old.does(Does::Hang);
    let sent = command();
    pass(&seams, 1).await;
    drop(old);
    pass(&seams, 1).await;
    let new = new_node(&seams, FIRST, cluster("shop", 2)).await;
    let unsent = command();
    assert_eq!((sent.await.unwrap(), unsent.await.unwrap()), (504, 200));
    pass(&seams, 1).await;
    assert_eq!(new.asked(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_live_history_ends_with_its_cluster() {
    let (seams, old, _gateway) = start(config(&[FIRST])).await;
    old.does(Does::Tell(2));
    let (path, accept) = (format!("{ALICE}/events"), [("accept", "text/event-stream")]);
    let following = seams.spawner.timeout(Duration::from_secs(60), ask(&seams, "GET", PUBLIC, &path, &accept, ""));
    let replacing = async {
        pass(&seams, 1).await;
        drop(old);
        pass(&seams, 1).await;
        let new = new_node(&seams, FIRST, cluster("shop", 2)).await;
        new.does(Does::Tell(4));
        new
    };
    let (followed, _new) = tokio::join!(following, replacing);
    let followed = followed.expect("the stream ends");
    assert_eq!(followed.text().matches("\"told\"").count(), 2);
}

//! A kind in Rust gains a field without a new state version. Whatever the old code has stored meanwhile, the new code's
//! states, index rows and timers follow from the events.

#[path = "../../../loadtests/harness/programs/added_field/tabs.rs"]
mod tabs;

use std::time::Duration;

use berth_node::entity;
use berth_testkit::TestCluster;
use serde_json::{Value, json};

use tabs::{with_tips, without_tips};

type Release = fn() -> Result<entity::Registry, entity::registry::Error>;

/// More events than a snapshot waits for.
const MANY: u64 = 300;
/// Two such payments close a tab.
const LARGE: u64 = 600_000_000;

async fn start(nodes: usize, release: Release) -> TestCluster {
    let nodes = TestCluster::nodes(nodes).shards(3).kinds(release().unwrap()).configure(|config| {
        config.store.forced_trim_interval = Some(Duration::from_secs(2));
    });
    nodes.with_gateway().start().await
}

/// Restarts a node, and gives it the time for its work in the background.
async fn update(cluster: &mut TestCluster, place: usize, release: Release) {
    cluster.stop(place).await;
    cluster.kinds = release().unwrap();
    cluster.run(place).await.unwrap();
    cluster.ready().await;
    cluster.pass(12).await;
}

/// The old code refuses a tip, and the payment is then made without it.
async fn pay(cluster: &TestCluster, entity: &str, times: u64, cents: u64, tip: u64) {
    let path = format!("/v1/entities/{entity}/pay");
    let headers = [("content-type", "application/json")];
    let tipped = json!({ "cents": cents, "tip": tip, "times": times, "note": "" }).to_string();
    let mut answer = cluster.ask("POST", &path, &headers, &tipped).await;
    if answer.status == 400 {
        let plain = json!({ "cents": cents, "times": times, "note": "" }).to_string();
        answer = cluster.ask("POST", &path, &headers, &plain).await;
    }
    assert_eq!(answer.status, 200, "{answer:?}");
}

async fn get(cluster: &TestCluster, path: &str) -> Value {
    let answer = cluster.get(&format!("/v1/entities/{path}")).await;
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.json()
}

async fn is_indexed(cluster: &TestCluster, id: &str, total: u64) -> bool {
    let page = get(cluster, &format!("tab?where=total:eq:{total}")).await;
    page["entities"].as_array().unwrap().iter().any(|entity| entity["id"] == id)
}

async fn finding(cluster: &TestCluster, code: &str) -> Option<String> {
    let view = cluster.ask_node(0, "GET", "/v1/cluster", "").await.json();
    Some(view["findings"].as_array()?.iter().find(|finding| finding["code"] == code)?["text"].to_string())
}

/// Lets the old code follow the new one on a single node. It stores a wrong snapshot of `long` and `large`, a wrong index row
/// of those and of `short`, and no timer for `large`.
async fn rolled_back() -> TestCluster {
    let mut cluster = start(1, with_tips::kinds).await;
    pay(&cluster, "tab/long", MANY, 0, 1).await;
    pay(&cluster, "tab/short", 1, 0, 7).await;
    pay(&cluster, "tab/large", 1, 0, LARGE).await;
    pay(&cluster, "tab/sound", MANY, 1, 0).await;
    cluster.pass(6).await;

    update(&mut cluster, 0, without_tips::kinds).await;
    for _ in 0..3 {
        pay(&cluster, "tab/long", 1000, 1, 0).await;
    }
    pay(&cluster, "tab/short", 1, 1, 0).await;
    pay(&cluster, "tab/large", MANY, LARGE / MANY, 0).await;
    cluster
}

async fn assert_tips_count(cluster: &TestCluster) {
    assert!(is_indexed(cluster, "short", 8).await && !is_indexed(cluster, "short", 1).await);
    assert!(is_indexed(cluster, "long", 3000 + MANY).await);
    assert_eq!(get(cluster, "tab/long").await["state"]["tip"], MANY);
    assert_eq!(get(cluster, "tab/long?version=1500").await["state"]["tip"], MANY);
    assert_eq!(get(cluster, "tab/large").await["state"]["closed"], true);
}

#[tokio::test(start_paused = true)]
async fn a_rolling_update_keeps_an_added_field() {
    let mut cluster = start(3, without_tips::kinds).await;
    let ids: Vec<String> = (0..8).map(|number| format!("t{number}")).collect();
    for place in 0..3 {
        for id in &ids {
            pay(&cluster, &format!("tab/{id}"), MANY, 10, 1).await;
        }
        update(&mut cluster, place, with_tips::kinds).await;
    }

    let mut tips = Vec::new();
    for id in &ids {
        let page = get(&cluster, &format!("tab/{id}/events?limit=1000")).await;
        tips.push(
            page["events"].as_array().unwrap().iter().filter_map(|event| event["data"]["tip"].as_u64()).sum::<u64>(),
        );
    }
    assert!(tips.iter().any(|tip| *tip > 0), "the new code has decided nothing");

    for place in 0..3 {
        cluster.stop(place).await;
        cluster.pass(5).await;
        for (id, tip) in ids.iter().zip(&tips) {
            assert_eq!(get(&cluster, &format!("tab/{id}")).await["state"]["tip"], *tip, "{id}");
            assert!(is_indexed(&cluster, id, 30 * MANY + tip).await, "{id}");
        }
        cluster.run(place).await.unwrap();
        cluster.ready().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_rollback_leaves_no_trace() {
    let mut cluster = rolled_back().await;
    update(&mut cluster, 0, with_tips::kinds).await;
    assert_tips_count(&cluster).await;
    assert_eq!(finding(&cluster, "states-healed").await, None);
}

#[tokio::test(start_paused = true)]
async fn a_rollback_pauses_retention() {
    let mut cluster = start(1, without_tips::kinds).await;
    cluster.pass(1).await;
    update(&mut cluster, 0, with_tips::kinds).await;
    pay(&cluster, "till/a", 5, 0, 1).await;

    update(&mut cluster, 0, without_tips::kinds).await;
    pay(&cluster, "till/a", MANY, 1, 0).await;
    cluster.pass(5).await;
    assert_eq!(get(&cluster, "till/a/events").await["events"][0]["version"], 1);
    assert!(finding(&cluster, "retention-paused").await.unwrap().contains("till"));

    update(&mut cluster, 0, with_tips::kinds).await;
    let first = &get(&cluster, "till/a/events").await["events"][0];
    assert_eq!((&first["type"], &first["data"]["tip"]), (&json!("berth-summary"), &json!(5)));
    assert_eq!(finding(&cluster, "retention-paused").await, None);
}

#[tokio::test(start_paused = true)]
async fn a_final_rollback_keeps_newer_values() {
    let mut cluster = start(1, without_tips::kinds).await;
    cluster.pass(1).await;
    update(&mut cluster, 0, with_tips::kinds).await;
    pay(&cluster, "till/tipped", 5, 0, 1).await;

    update(&mut cluster, 0, without_tips::kinds).await;
    for entity in ["till/tipped", "till/plain"] {
        pay(&cluster, entity, MANY, 1, 0).await;
    }
    cluster.machines[0].clock.set(8 * 24 * 3600);
    let is_trimmed = async || get(&cluster, "till/plain/events").await["events"][0]["type"] == "berth-summary";
    cluster.until("retention resumes", is_trimmed).await;

    cluster.pass(5).await;
    assert_eq!(get(&cluster, "till/tipped/events").await["events"][0]["data"]["tip"], 1);
    assert!(finding(&cluster, "values-unread").await.unwrap().contains("till/tipped"));
}

#[tokio::test(start_paused = true)]
async fn a_finding_names_a_stalled_job() {
    let cluster = start(1, with_tips::kinds).await;
    cluster.pass(6).await;
    cluster.machines[0].disk.set_free(Some(30 << 20));
    cluster.pass(70).await;
    let text = finding(&cluster, "job-stalled").await.unwrap();
    assert!(text.contains("trim-histories for till is stalled, and waits for room on the disks"), "{text}");

    cluster.machines[0].disk.set_free(Some(1000 << 20));
    cluster.pass(15).await;
    assert_eq!(finding(&cluster, "job-stalled").await, None);
}

//! Penalties reach every node, outlast restarts, and end when they expire or are lifted. Here they begin in one node's file, because a
//! simulated node has no watchdog. `loadtests/chaos/poison` tests that with real processes.

use berth_node::disk::Disk;
use berth_testkit::{TestCluster, http};
use serde_json::{Value, json};

const MINUTE_MICROS: u64 = 60_000_000;

/// Three nodes, of which the first has stored that `add` has overflowed the stack on these counters, so many minutes ago.
async fn cluster_after(offences: &[(&str, u64)]) -> TestCluster {
    let mut cluster = TestCluster::nodes(3).shards(3).with_gateway().start().await;
    let now_micros = cluster.seams.clock.wall_micros();
    let offences = offences.iter().enumerate().map(|(number, (id, minutes))| {
        json!({
            "id": number, "timeMicros": now_micros - minutes * MINUTE_MICROS, "entity": format!("counter/{id}"), "command": "add",
            "cause": "stack-overflow", "build": null, "lifted": [],
        })
    });
    let file = json!({ "offences": offences.collect::<Vec<_>>() }).to_string();

    cluster.stop(0).await;
    cluster.machines[0].disk.write_small("penalties.json", file.as_bytes()).unwrap();
    cluster.run(0).await.unwrap();
    cluster.ready().await;
    cluster.pass(3).await;
    cluster
}

async fn status_of(cluster: &TestCluster, id: &str, command: &str) -> u16 {
    let path = format!("/v1/entities/counter/{id}/{command}");
    cluster.ask("POST", &path, &[("content-type", "application/json")], "{}").await.status
}

async fn admin(cluster: &TestCluster, method: &str, path: &str) -> (u16, Value) {
    let answer = http::ask(&cluster.seams, method, "gateway:90", path, &[], "").await;
    (answer.status, answer.json())
}

/// The code and the severity of each finding about a penalty.
async fn findings(cluster: &TestCluster) -> Vec<String> {
    let (_, view) = admin(cluster, "GET", "/v1/cluster").await;
    let each = view["findings"].as_array().unwrap().iter();
    let shown = each.map(|it| format!("{} {}", it["code"].as_str().unwrap(), it["severity"].as_str().unwrap()));
    shown.filter(|text| text.contains("penalized")).collect()
}

#[tokio::test(start_paused = true)]
async fn a_penalty_outlasts_its_node_until_it_expires() {
    let mut cluster = cluster_after(&[("a", 59)]).await;
    assert_eq!(findings(&cluster).await, ["command-penalized warning"], "all nodes report it, and it is shown once");

    cluster.stop(0).await;
    cluster.pass(3).await;
    assert_eq!(status_of(&cluster, "a", "add").await, 503);
    assert_eq!(status_of(&cluster, "a", "reset").await, 200);
    assert_eq!(status_of(&cluster, "b", "add").await, 200);

    cluster.pass(60).await;
    assert_eq!(status_of(&cluster, "a", "add").await, 200);
    assert!(findings(&cluster).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_lift_reaches_a_node_that_was_down() {
    let mut cluster = cluster_after(&[("a", 2), ("b", 1)]).await;
    assert_eq!(findings(&cluster).await[0], "kind-penalized critical");
    assert_eq!(status_of(&cluster, "c", "add").await, 503);

    cluster.stop(2).await;
    cluster.pass(3).await;
    let listed = cluster.ask_node(1, "GET", "/v1/penalties", "").await.json();
    assert_eq!(listed["penalties"][0]["scope"], "kind");
    let path = format!("/v1/penalties/{}", listed["penalties"][0]["id"].as_str().unwrap());
    let answer = cluster.ask_node(1, "DELETE", &path, "").await;
    assert_eq!((answer.status, &answer.json()["lifted"]), (200, &listed["penalties"][0]));
    assert_eq!(cluster.ask_node(0, "DELETE", &path, "").await.status, 404);

    cluster.run(2).await.unwrap();
    cluster.ready().await;
    cluster.pass(3).await;
    assert_eq!(findings(&cluster).await, ["command-penalized warning"; 2]);
    assert_eq!(admin(&cluster, "GET", "/v1/penalties").await.1["penalties"].as_array().unwrap().len(), 2);
    assert_eq!(status_of(&cluster, "c", "add").await, 200);
    assert_eq!(status_of(&cluster, "a", "add").await, 503);
}

//! A consumer group refuses at once what the feed would refuse, and accepts what it accepts.

use berth_node::entity::Timestamp;
use serde_json::{Value, json};

use super::cluster::{Cluster, Reader};

async fn run(cluster: &Cluster, group: &str, command: &str, body: Value) -> Value {
    let path = format!("/v1/entities/berth-consumer/{group}/{command}");
    cluster.send("admin", "POST", &path, &body.to_string()).await.json()
}

async fn sync(cluster: &Cluster, group: &str, filter: &Value, reports: Value) -> Value {
    run(cluster, group, "sync", json!({ "member": "m", "filter": filter, "from": "start", "reports": reports })).await
}

async fn cursor(cluster: &Cluster, query: &str) -> Value {
    Reader::new(query).ask(cluster).await.json()["cursor"].clone()
}

#[tokio::test(start_paused = true)]
async fn no_group_is_made_for_an_unreadable_filter() {
    let cluster = Cluster::start(22, &["counter"]).await;
    for (kinds, code) in [(&["boat"][..], "unknown-kind"), (&["counter", "cart"], "no-feed"), (&[], "no-feed")] {
        assert_eq!(sync(&cluster, "g", &json!({ "kinds": kinds }), json!([])).await["code"], code, "{kinds:?}");
    }
    assert_eq!(run(&cluster, "g", "status", json!({})).await["reason"], "no-group");
    let leases = sync(&cluster, "g", &json!({ "kinds": ["berth-consumer"], "prefix": "g" }), json!([])).await;
    assert!(leases["reply"]["held"].is_array(), "{leases}");
}

#[tokio::test(start_paused = true)]
async fn a_cursor_of_another_partition_is_refused() {
    let (cluster, filter) = (Cluster::start(23, &["*"]).await, json!({}));
    run(&cluster, "g", "sync", json!({ "member": "m", "filter": filter, "from": "start", "leave": true })).await;
    run(&cluster, "g", "double", json!({})).await;
    let epoch = sync(&cluster, "g", &filter, json!([])).await["reply"]["held"][2]["epoch"].clone();
    for (partition, epoch, code) in [
        ("3/32", &epoch, json!("invalid-request")),
        ("2/16", &epoch, json!("invalid-request")),
        ("4/64", &epoch, json!("invalid-request")),
        ("2/16", &json!(0), Value::Null),
        ("1/16", &epoch, Value::Null),
        ("2/32", &epoch, Value::Null),
    ] {
        let cursor = cursor(&cluster, &format!("partition={partition}")).await;
        let answer = sync(&cluster, "g", &filter, json!([{ "partition": 2, "epoch": epoch, "cursor": cursor }])).await;
        assert_eq!(answer["code"], code, "{partition}: {answer}");
    }
    let answer = sync(&cluster, "g", &filter, json!([{ "partition": 2, "epoch": epoch, "cursor": "" }])).await;
    assert_eq!(answer["state"]["partitions"][2]["cursor"], cursor(&cluster, "partition=2/32").await);
}

#[tokio::test(start_paused = true)]
async fn a_group_begins_wherever_the_feed_does() {
    let cluster = Cluster::start(24, &["*"]).await;
    let ahead = Timestamp::from_micros(cluster.seams.clock.wall_micros() + 900_000).to_string();
    for (number, from) in [&*ahead, "start", "1960-01-01T00:00:00Z"].into_iter().enumerate() {
        let body = json!({ "member": "m", "filter": {}, "from": from });
        let answer = run(&cluster, &number.to_string(), "sync", body).await;
        assert_eq!(answer["reply"]["members"], 1, "{answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn groups_of_keys_store_their_cursors() {
    let cluster = Cluster::start(25, &["*"]).await;
    let filter = json!({ "view": "keys" });
    let epoch = sync(&cluster, "g", &filter, json!([])).await["reply"]["held"][0]["epoch"].clone();
    let cursor = cursor(&cluster, "view=keys").await;
    let answer = sync(&cluster, "g", &filter, json!([{ "partition": 0, "epoch": epoch, "cursor": cursor }])).await;
    assert_eq!(answer["state"]["partitions"][0]["cursor"], cursor, "{answer}");
    // Groups store their filter in this form.
    assert_eq!(answer["state"]["filter"], json!({ "kinds": [], "prefix": "", "view": "keys" }));
}

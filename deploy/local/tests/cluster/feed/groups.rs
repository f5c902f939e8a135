//! A consumer group refuses at once what the feed would refuse, and accepts what it accepts. Retention waits for it.

use berth_node::entity::Timestamp;
use serde_json::{Value, json};

use super::TRIMMING;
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

#[tokio::test(start_paused = true)]
async fn retention_waits_for_the_slowest_group() {
    let cluster = Cluster::start(26, &["*"]).await;
    let filter = json!({ "kinds": ["meter"] });
    let measure = async || {
        for id in 0..12 {
            cluster.add("meter", &id.to_string(), 30).await;
        }
    };
    // The versions at which a new reader gets summaries, once the trimming node has had its turns.
    let summarized = async || {
        cluster.sleep(TRIMMING).await;
        let mut reader = Reader::new("kind=meter");
        reader.catch_up(&cluster).await;
        let summaries = reader.events.iter().filter(|event| event["type"] == "berth-summary");
        summaries.map(|event| event["version"].as_u64().unwrap()).max()
    };

    // These need no events of meters. Together, the groups cover the shards of all nodes.
    sync(&cluster, "states", &json!({ "view": "states" }), json!([])).await;
    sync(&cluster, "counters", &json!({ "kinds": ["counter"] }), json!([])).await;
    let groups: Vec<String> = (0..12).map(|number| format!("slow-{number}")).collect();
    for group in &groups {
        sync(&cluster, group, &filter, json!([])).await;
    }
    measure().await;
    assert_eq!(summarized().await, None);

    let mut reader = Reader::new("kind=meter");
    reader.catch_up(&cluster).await;
    measure().await;
    for group in &groups {
        assert_eq!(summarized().await, None, "{group} has read nothing");
        let held = sync(&cluster, group, &filter, json!([])).await["reply"]["held"].take();
        let report =
            |held: &Value| json!({ "partition": held["partition"], "epoch": held["epoch"], "cursor": reader.cursor });
        sync(&cluster, group, &filter, held.as_array().unwrap().iter().map(report).collect()).await;
    }
    assert_eq!(summarized().await, Some(30));

    for group in &groups {
        cluster.delete("berth-consumer", group, false).await;
    }
    assert_eq!(summarized().await, Some(60));
}

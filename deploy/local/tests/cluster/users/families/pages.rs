//! What a live page gets from the features of the socket, and what its watches cost.

use std::collections::BTreeMap;
use std::time::Duration;

use berth_testkit::socket::Socket;
use berth_testkit::{GATEWAY, TestCluster};
use serde_json::{Value, json};

use super::super::live_queries::runs;
use super::super::{Caller, with_callers};
use super::{kinds, set, started};

const SECOND: Duration = Duration::from_secs(1);
const LIST: &str = "/v1/entities/org.note?where=@parent:eq:acme&order=topic";
const TOTALS: &str = "/v1/totals/org.note?where=@parent:eq:acme&group=topic";

async fn socket(cluster: &TestCluster, name: &str, features: &[&str], watches: &[Value]) -> Socket {
    let mut socket = Caller(cluster, name).socket().await;
    socket.send(json!({ "use": features })).await;
    for (id, watch) in watches.iter().enumerate() {
        socket.send(json!({ "id": id, "watch": watch })).await;
    }
    socket
}

fn note() -> Value {
    json!({ "kind": "org.note", "id": "acme/1" })
}

fn say(id: u64, entity: &str, text: &str) -> Value {
    json!({ "id": id, "method": "POST", "path": format!("/v1/entities/{entity}/say"), "body": { "text": text }, "behind": true })
}

/// The topic of the first note, in an update of any sort.
fn topic(update: &Value) -> &str {
    let paths = ["/state/topic", "/result/entities/0/fields/topic", "/result/groups/0/key/topic"];
    paths.iter().find_map(|path| update["update"].pointer(path)?.as_str()).unwrap_or_else(|| panic!("{update}"))
}

#[tokio::test(start_paused = true)]
async fn frames_stay_whole_through_steady_writes_and_a_failover() {
    let mut cluster = with_callers(TestCluster::nodes(3).shards(1).kinds(kinds::all()), []).start().await;
    set(&cluster, "org/acme", json!({ "members": ["key:alice", "key:bob"] })).await;
    set(&cluster, "org.note/acme/1", json!({ "topic": "0" })).await;
    cluster.pass(2).await;
    let watches = [note(), json!({ "path": LIST }), json!({ "path": TOTALS })];
    let (mut page, mut shown) = (socket(&cluster, "bob", &["frames"], &watches).await, BTreeMap::new());
    for round in 0..2 {
        let writing = async {
            for number in 1..=100 {
                set(&cluster, "org.note/acme/1", json!({ "topic": format!("{round}-{number}") })).await;
                cluster.seams.spawner.sleep(Duration::from_millis(7)).await;
            }
        };
        let ((), messages) = tokio::join!(biased; writing, page.within(10 * SECOND));
        assert!(messages.len() >= 5, "frames wait for the end of the writes: {messages:?}");
        for message in &messages {
            for update in message["frame"].as_array().unwrap_or_else(|| panic!("{message}")) {
                shown.insert(update["id"].as_u64(), topic(update).to_owned());
            }
            assert!(shown.values().all(|topic| *topic == shown[&Some(0)]), "{shown:?}");
        }
        assert_eq!((shown.len(), &shown[&Some(0)]), (3, &format!("{round}-100")));
        if round == 0 {
            cluster.stop(cluster.owner_of("org", "acme")).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_answer_precedes_the_frames_with_its_effect() {
    let cluster = started().await;
    let mut page = socket(&cluster, "bob", &["frames", "family"], &[note()]).await;
    page.next().await;
    for id in 1..=20 {
        page.send(say(id, "org.note/acme/1", &id.to_string())).await;
    }
    let (mut answered, mut shown, mut settled) = (0, 0, Vec::new());
    for message in page.within(2 * SECOND).await {
        if message["status"] == 200 {
            answered += 1;
            assert_eq!((&message["id"], &message["settles"]), (&json!(answered), &json!(true)));
        }
        shown = message["frame"].get(0).map_or(shown, |update| topic(update).parse().unwrap());
        settled.extend(message["settled"].as_array().into_iter().flatten().filter_map(Value::as_u64));
        assert!(shown <= answered && settled.iter().all(|id| *id <= shown), "{message}");
    }
    assert_eq!(settled, (1..=20).collect::<Vec<_>>());
    // A command that changes no watch is settled by an empty frame.
    set(&cluster, "org.safe/acme/1", json!({})).await;
    assert_eq!(page.ask(say(22, "org.safe/acme/1", "")).await["settles"], true);
    assert_eq!(page.next().await, json!({ "frame": [], "settled": [22] }));
}

#[tokio::test(start_paused = true)]
async fn a_failure_holds_the_commands_and_creations_of_its_family() {
    let cluster = started().await;
    let create = |id: u64, org: &str| {
        let path = format!("/v1/entities/org.note?command=say&prefix={org}%2F");
        json!({ "id": id, "method": "POST", "path": path, "body": { "text": "" }, "behind": true })
    };
    for (features, expected) in [(&[][..], json!([404, 201, 200, 201])), (&["family"], json!([404, null, null, 201]))] {
        let mut page = socket(&cluster, "server", features, &[]).await;
        page.send(json!({ "id": 0, "method": "POST", "path": "/v1/entities/org/acme/misspelt" })).await;
        for request in [create(1, "acme"), say(2, "org.note/acme/1", ""), create(3, "evil")] {
            page.send(request).await;
        }
        let mut answers = page.within(SECOND).await;
        answers.sort_by_key(|answer| answer["id"].as_u64());
        assert_eq!(answers.iter().map(|answer| answer["status"].clone()).collect::<Value>(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn members_share_runs_until_one_is_removed() {
    for features in [&[][..], &["frames"]] {
        let (cluster, watches) = (started().await, [json!({ "path": LIST }), note()]);
        let mut pages = Vec::new();
        // The first one to come is the one as whom the nodes are asked.
        for name in ["bob", "alice", "bob", "eve"] {
            pages.push(socket(&cluster, name, features, &watches).await);
            let first = json!(pages.last_mut().unwrap().within(SECOND).await).to_string();
            assert_eq!(
                (first.contains("Safari"), first.contains("forbidden")),
                (name != "eve", name == "eve"),
                "{first}"
            );
        }
        let before = runs(&cluster).await;
        set(&cluster, "org.note/acme/1", json!({ "topic": "shared" })).await;
        for page in &mut pages[..3] {
            assert_eq!(json!(page.within(SECOND).await).to_string().matches("shared").count(), 2);
        }
        assert_eq!(runs(&cluster).await - before, 1, "{features:?}");

        set(&cluster, "org/acme", json!({ "members": ["key:alice"] })).await;
        for place in [0, 2] {
            let told = json!(pages[place].within(SECOND).await).to_string();
            assert!(told.contains("forbidden") && told.contains(r#""version":0"#), "{told}");
        }
        set(&cluster, "org.note/acme/1", json!({ "topic": "secret" })).await;
        for (place, page) in pages.iter_mut().enumerate() {
            assert_eq!(json!(page.within(SECOND).await).to_string().contains("secret"), place == 1);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_outside_an_index_runs_no_totals() {
    let by_safe = json!({ "path": "/v1/totals/org.note?where=@tenant:eq:acme&where=topic:gt:A&group=safe" });
    for features in [&[][..], &["frames"]] {
        let cluster = started().await;
        let mut page = socket(&cluster, "server", features, &[json!({ "path": TOTALS })]).await;
        page.within(SECOND).await;
        let before = runs(&cluster).await;
        set(&cluster, "org.note/acme/1", json!({ "doorCode": "1234" })).await;
        assert_eq!((page.within(SECOND).await, runs(&cluster).await), (Vec::new(), before));
        set(&cluster, "org.note/acme/1", json!({ "topic": "moved" })).await;
        assert_eq!((page.within(SECOND).await.len(), runs(&cluster).await), (1, before + 1));
        // A value of `with` changes no key, and still counts.
        let mut page = socket(
            &cluster,
            "server",
            features,
            &[json!({ "path": "/v1/totals/org.note?where=topic:eq:moved&group=safe" }), by_safe.clone()],
        )
        .await;
        page.within(SECOND).await;
        set(&cluster, "org.note/acme/1", json!({ "safe": "acme/7" })).await;
        assert_eq!(json!(page.within(SECOND).await).to_string().matches("acme/7").count(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn equal_queries_of_a_user_count_once() {
    let cluster = started().await;
    let watches: Vec<_> = (1..=31).map(|limit| json!({ "path": format!("{LIST}&limit={limit}") })).collect();
    let mut tabs = Vec::new();
    for features in [&[][..], &["frames"]].repeat(4) {
        tabs.push(socket(&cluster, "bob", features, &watches).await);
        assert_eq!(json!(tabs.last_mut().unwrap().within(SECOND).await).to_string().matches("Safari").count(), 31);
    }
}

#[tokio::test(start_paused = true)]
async fn long_messages_come_in_parts_and_later_results_as_patches() {
    let (cluster, long) = (started().await, "zé€".repeat(20_000));
    assert_eq!(Socket::open(&cluster.seams, GATEWAY, None).await.1["keySeconds"], 86_400);
    set(&cluster, "org.note/acme/1", json!({ "topic": "z", "doorCode": long })).await;
    let list = [json!({ "path": format!("{LIST}&include=state") })];
    for (features, update, first) in
        [(&["parts", "patches"][..], "/update", "b"), (&["parts", "patches", "frames"], "/frame/0/update", "a")]
    {
        let mut page = socket(&cluster, "server", features, &list).await;
        let whole = page.next().await.pointer(update).unwrap()["result"]["entities"].as_array().cloned().unwrap();
        assert!(whole.last().unwrap()["state"]["doorCode"] == long && page.longest <= 16 * 1024 + 1);
        set(&cluster, &format!("org.note/acme/{first}"), json!({ "topic": first })).await;
        let rows = page.next().await.pointer(update).unwrap()["patch"]["entities"].clone();
        assert_eq!((&rows[0]["state"]["topic"], &rows[1]), (&json!(first), &json!([0, whole.len()])));
    }
}

#[tokio::test(start_paused = true)]
async fn watches_return_to_frames_after_an_outage() {
    let mut cluster = started().await;
    let mut page = socket(&cluster, "bob", &["frames"], &[note(), json!({ "path": LIST })]).await;
    page.within(SECOND).await;
    cluster.stop(0).await;
    let told = page.within(60 * SECOND).await;
    assert!(told.len() == 2 && told.iter().all(|message| message["update"]["stale"] == true), "{told:?}");
    cluster.run(0).await.unwrap();
    let told = page.within(20 * SECOND).await;
    let updates = told.iter().flat_map(|message| message["frame"].as_array().unwrap_or_else(|| panic!("{message}")));
    assert_eq!(updates.map(topic).collect::<Vec<_>>(), ["Login fails in Safari"; 2]);
}

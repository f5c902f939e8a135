//! `POST /v1/watch`: the live states of many entities in one stream.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use berth_gateway::{Config, Handle};
use berth_shared::auth::{self, JwtConfig};
use berth_shared::process::config::HumanDuration;
use berth_shared::seam::Seams;
use berth_testkit_base::http::Connection;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde_json::{Value, json};

use crate::auth::{READER, key};
use crate::entities::Entities;
use crate::scripted_node::{CLUSTER, Does, SHARDS, ScriptedNode, ask, finish, node_and_gateway, owners};
use crate::tokens::{Key, PROVIDER, provider};
use crate::{ADD, ADMIN, PUBLIC};

const WATCH: &str = "/v1/watch";
const SECOND: Duration = Duration::from_secs(1);

/// The client of one watch.
pub(crate) struct Watcher {
    seams: Seams,
    body: Incoming,
    unread: Vec<u8>,
    pub(crate) has_ended: bool,
}

impl Watcher {
    pub(crate) async fn at(seams: &Seams, address: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Self {
        let response = Connection::open(seams, address).await.begin("POST", path, headers, body).await.unwrap();
        assert!(response.status() == 200, "{}", finish(response).await.text());
        assert_eq!(response.headers()["content-type"], "text/event-stream; charset=utf-8");
        Self { seams: seams.clone(), body: response.into_body(), unread: Vec::new(), has_ended: false }
    }

    async fn open(seams: &Seams, body: &str) -> Self {
        Self::at(seams, PUBLIC, WATCH, &[], body).await
    }

    /// The messages that arrive within `time`.
    pub(crate) async fn read(&mut self, time: Duration) -> Vec<Value> {
        let reading = async {
            while let Some(frame) = self.body.frame().await {
                self.unread.extend_from_slice(frame.unwrap().data_ref().unwrap());
            }
        };
        self.has_ended = self.seams.spawner.timeout(time, reading).await.is_some();
        let text = String::from_utf8(std::mem::take(&mut self.unread)).unwrap();
        text.lines().filter_map(|line| Some(serde_json::from_str(line.strip_prefix("data: ")?).unwrap())).collect()
    }

    /// The last version of each entity that arrives within `time`.
    async fn versions(&mut self, time: Duration) -> BTreeMap<String, u64> {
        let version =
            |message: Value| (message["id"].as_str().unwrap().to_owned(), message["version"].as_u64().unwrap());
        self.read(time).await.into_iter().map(version).collect()
    }
}

pub(crate) fn counters(ids: Range<u32>) -> String {
    let entities: Vec<Value> = ids.map(|id| json!({ "kind": "counter", "id": id.to_string() })).collect();
    json!({ "entities": entities }).to_string()
}

/// Sets these counters to `version`, and returns what a watcher should then have.
fn raise(entities: &Entities, ids: Range<u32>, version: u64) -> BTreeMap<String, u64> {
    ids.clone().for_each(|id| entities.set(&id.to_string(), version, Some("{}")));
    ids.map(|id| (id.to_string(), version)).collect()
}

async fn start(seams: &Seams, config: Config) -> (Arc<Entities>, ScriptedNode, Handle) {
    let (node, gateway) = node_and_gateway(seams, config).await;
    let entities = Entities::new(seams.spawner);
    node.does(Does::Keep(entities.clone()));
    (entities, node, gateway)
}

fn sorted(mut messages: Vec<Value>) -> Vec<Value> {
    messages.sort_by_key(|message| message["id"].as_str().map(str::to_owned));
    messages
}

#[tokio::test(start_paused = true)]
async fn an_entity_is_followed_from_before_its_creation_to_after_its_deletion() {
    let seams = Seams::simulated(1);
    let (entities, _node, _gateway) = start(&seams, Config::default()).await;
    let id = "a/\"<b>";
    let mut watcher =
        Watcher::open(&seams, &json!({ "entities": [{ "kind": "counter", "id": id }] }).to_string()).await;
    assert_eq!(watcher.read(SECOND).await, [json!({ "kind": "counter", "id": id, "version": 0 })]);
    for (version, state, name, value) in [
        (1, Some("{\n\"value\":1}"), "state", json!({ "value": 1 })),
        (700, None, "deleted", json!(true)),
        (701, Some("null"), "state", json!(null)),
    ] {
        entities.set(id, version, state);
        assert_eq!(
            watcher.read(SECOND).await,
            [json!({ "kind": "counter", "id": id, "version": version, name: value })]
        );
    }
    assert!(watcher.read(100 * SECOND).await.is_empty() && !watcher.has_ended, "nothing is repeated");
}

#[tokio::test(start_paused = true)]
async fn a_deleted_child_is_absent_until_its_tombstone() {
    let seams = Seams::simulated(1);
    let (entities, _node, _gateway) = start(&seams, Config::default()).await;
    entities.set("a/1", 0, None);
    let mut watcher = Watcher::open(&seams, r#"{"entities":[{"kind":"org.counter","id":"a/1"}]}"#).await;
    assert_eq!(watcher.read(SECOND).await, [json!({ "kind": "org.counter", "id": "a/1", "version": 0 })]);
    entities.set("a/1", 4, None);
    let deleted = json!({ "kind": "org.counter", "id": "a/1", "version": 4, "deleted": true });
    assert_eq!(watcher.read(SECOND).await, [deleted]);
}

#[tokio::test(start_paused = true)]
async fn a_version_does_not_stand_for_a_state() {
    let seams = Seams::simulated(1);
    let (entities, _node, _gateway) = start(&seams, Config::default()).await;
    raise(&entities, 0..3, 5);
    let known = [(0, 4), (1, 5), (2, 6)]
        .map(|(id, version)| json!({ "kind": "counter", "id": id.to_string(), "version": version }));
    let mut watcher = Watcher::open(&seams, &json!({ "entities": known }).to_string()).await;
    assert_eq!(watcher.versions(SECOND).await, [0, 1, 2].map(|id| (id.to_string(), 5)).into());
    entities.set("0", 3, Some("{}"));
    entities.set("1", 5, Some("\"other\""));
    assert_eq!(watcher.versions(25 * SECOND).await, [("0".to_owned(), 3), ("1".to_owned(), 5)].into());
}

#[tokio::test(start_paused = true)]
async fn each_entity_is_refused_on_its_own() {
    let seams = Seams::simulated(1);
    let keys = vec![auth::ApiKey { roles: vec!["read:*:a*".to_owned()], ..key("tenant", READER, "") }];
    let config = Config { auth: auth::Config { keys, ..auth::Config::default() }, ..Config::default() };
    let (entities, _node, _gateway) = start(&seams, config).await;
    entities.set("bob", 1, Some("\"secret\""));
    let named = [("counter", ""), ("counter", "a1"), ("boat", "a2"), ("Boat\"", "a3"), ("counter", "bob")];
    let body = json!({ "entities": named.map(|(kind, id)| json!({ "kind": kind, "id": id })) }).to_string();
    assert_eq!(ask(&seams, "POST", PUBLIC, WATCH, &[], &body).await.status, 401);
    let credential = [("authorization", "Bearer reader-key")];
    let mut watcher = Watcher::at(&seams, PUBLIC, WATCH, &credential, &body).await;
    let messages = sorted(watcher.read(SECOND).await);
    let codes: Vec<_> = messages.iter().map(|message| message["problem"]["code"].as_str()).collect();
    assert_eq!(codes, [Some("invalid-request"), None, Some("unknown-kind"), Some("unknown-kind"), Some("forbidden")]);
    entities.set("bob", 2, Some("\"secret\""));
    entities.set("a1", 1, Some("{}"));
    assert_eq!(watcher.versions(SECOND).await, [("a1".to_owned(), 1)].into());
    assert!(watcher.read(400 * SECOND).await.is_empty() && !watcher.has_ended, "a valid credential keeps its stream");

    let mut refused = Watcher::at(&seams, PUBLIC, WATCH, &credential, &counters(0..1)).await;
    assert_eq!((refused.read(SECOND).await.len(), refused.has_ended), (1, true), "nothing is left to watch");
}

#[tokio::test(start_paused = true)]
async fn a_malformed_request_names_its_mistake() {
    let seams = Seams::simulated(1);
    let (_entities, node, _gateway) = start(&seams, Config::default()).await;
    for (body, remedy) in [
        ("", "must be like"),
        (&counters(0..0), "1 to 256"),
        (&counters(0..257), "has 257"),
        (r#"{"entities":[{"kind":"counter","id":"a"},{"kind":"counter","id":"a"}]}"#, "/entities/1"),
        (r#"{"entities":[{"kind":"counter","id":"a","after":1}]}"#, "unknown field `after`"),
        (r#"{"queries":[{"name":"a","path":""},{"name":"a","path":""}]}"#, "/queries/1"),
        (&json!({ "queries": vec![json!({ "name": "a", "path": "" }); 65] }).to_string(), "has 65"),
    ] {
        let answer = ask(&seams, "POST", PUBLIC, WATCH, &[], body).await;
        assert!(answer.status == 400 && answer.text().contains(remedy), "{body}: {}", answer.text());
    }
    assert_eq!(node.asked(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_watch_of_256_entities_continues_through_a_failover() {
    let seams = Seams::simulated(1);
    let (entities, first, _gateway) = start(&seams, Config::default()).await;
    let second = ScriptedNode::start(&seams, "node-2:1", CLUSTER, SHARDS, vec![]).await;
    second.does(Does::Keep(entities.clone()));
    first.push_members(&["node-1:1", "node-2:1"]);
    second.push_members(&["node-1:1", "node-2:1"]);
    let expected = raise(&entities, 0..256, 1);
    let mut watcher = Watcher::open(&seams, &counters(0..256)).await;
    assert_eq!(watcher.versions(SECOND).await, expected);

    drop(first);
    assert!(watcher.read(SECOND).await.is_empty());
    let expected = raise(&entities, 0..256, 2);
    assert!(watcher.read(20 * SECOND).await.is_empty() && !watcher.has_ended);
    second.learn(owners("node-2:1", 2));
    second.push(SHARDS, owners("node-2:1", 2));
    assert_eq!(watcher.versions(3 * SECOND).await, expected);
    let expected = raise(&entities, 0..256, 3);
    assert_eq!(watcher.versions(SECOND).await, expected);
}

#[tokio::test(start_paused = true)]
async fn a_long_outage_is_announced_and_so_is_its_end() {
    let seams = Seams::simulated(1);
    // Only four entities get a long poll.
    let (entities, node, _gateway) = start(&seams, Config { streams_max: 8, ..Config::default() }).await;
    let expected = raise(&entities, 0..100, 1);
    let mut watcher = Watcher::open(&seams, &counters(0..100)).await;
    assert_eq!(watcher.versions(SECOND).await, expected);
    assert!(watcher.read(45 * SECOND).await.is_empty(), "idle entities are not stale");

    drop(node);
    let count_stale = |messages: Vec<Value>| messages.iter().filter(|message| message["stale"] == true).count();
    assert_eq!(count_stale(watcher.read(31 * SECOND).await), 96);
    assert_eq!(count_stale(watcher.read(10 * SECOND).await), 4, "the node has still answered the running polls");
    assert_eq!(count_stale(Watcher::open(&seams, &counters(99..101)).await.read(6 * SECOND).await), 2);
    assert!(watcher.read(40 * SECOND).await.is_empty() && !watcher.has_ended);

    let node = ScriptedNode::start(&seams, "node-1:1", CLUSTER, SHARDS, owners("node-1:1", 2)).await;
    node.does(Does::Keep(entities));
    assert_eq!(watcher.versions(30 * SECOND).await, expected, "unchanged states come again");
}

#[tokio::test(start_paused = true)]
async fn pages_share_their_polls_and_reads_and_release_them() {
    let seams = Seams::simulated(1);
    let (entities, _node, _gateway) = start(&seams, Config::default()).await;
    let mut watchers = Vec::new();
    for _ in 0..10 {
        watchers.push(Watcher::open(&seams, &counters(0..20)).await);
        assert_eq!(watchers.last_mut().unwrap().read(SECOND).await.len(), 20);
    }
    assert_eq!(entities.polls_waiting.load(Ordering::Relaxed), 20);
    entities.reads.store(0, Ordering::Relaxed);
    let expected = raise(&entities, 0..20, 1);
    for watcher in &mut watchers {
        assert_eq!(watcher.versions(SECOND).await, expected);
    }
    assert_eq!(entities.reads.load(Ordering::Relaxed), 20);
    // The polls are renewed just now, and the scripted node misses a cancellation that comes with its request.
    seams.spawner.sleep(SECOND / 2).await;
    drop(watchers);
    seams.spawner.sleep(SECOND).await;
    assert_eq!(entities.polls_waiting.load(Ordering::Relaxed), 0);
    let metrics = ask(&seams, "GET", ADMIN, "/metrics", &[], "").await;
    assert!(
        metrics.text().lines().any(|line| line.starts_with("berth_gateway_watched_entities") && line.ends_with(" 0"))
    );
}

#[tokio::test(start_paused = true)]
async fn entities_beyond_the_long_polls_are_checked_and_beyond_the_limit_refused() {
    let seams = Seams::simulated(1);
    let config = Config { streams_max: 8, watched_entities_max: 50, ..Config::default() };
    let (entities, _node, _gateway) = start(&seams, config).await;
    let mut watcher = Watcher::open(&seams, &counters(0..50)).await;
    assert_eq!(watcher.read(SECOND).await.len(), 50);
    assert_eq!(entities.polls_waiting.load(Ordering::Relaxed), 4);
    let expected = raise(&entities, 0..50, 1);
    assert_eq!(watcher.versions(2 * SECOND).await, expected);

    let refused = ask(&seams, "POST", PUBLIC, WATCH, &[], &counters(49..51)).await;
    assert!(refused.status == 429 && refused.text().contains("watched_entities_max"), "{}", refused.text());
    // A later page begins with the newest states, which the checks have not found yet.
    let expected = raise(&entities, 0..50, 2);
    let messages = Watcher::open(&seams, &counters(0..50)).await.read(2 * SECOND).await;
    assert!(messages.len() == expected.len() && messages.iter().all(|message| message["version"] == 2), "{messages:?}");
}

#[tokio::test(start_paused = true)]
async fn commands_pass_while_many_entities_are_read() {
    let seams = Seams::simulated(1);
    let config = Config { in_flight_min: 20, in_flight_per_node_max: 20, ..Config::default() };
    let (entities, _node, _gateway) = start(&seams, config).await;
    *entities.read_time.lock() = Duration::from_millis(50);
    let mut watcher = Watcher::open(&seams, &counters(0..256)).await;
    for _ in 0..20 {
        seams.spawner.sleep(Duration::from_millis(7)).await;
        assert_eq!(ask(&seams, "POST", PUBLIC, ADD, &[], "{}").await.status, 200);
    }
    assert_eq!(watcher.read(5 * SECOND).await.len(), 256);
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_skips_versions_and_delays_nobody() {
    let seams = Seams::simulated(1);
    let (entities, _node, _gateway) = start(&seams, Config::default()).await;
    let (mut slow, mut quick) =
        (Watcher::open(&seams, &counters(0..1)).await, Watcher::open(&seams, &counters(0..1)).await);
    let state = format!("\"{}\"", "x".repeat(100_000));
    for version in 1..=60 {
        entities.set("0", version, Some(&state));
        assert_eq!(quick.versions(SECOND / 10).await["0"], version);
    }
    let messages = slow.read(SECOND).await;
    let versions: Vec<u64> = messages.iter().map(|message| message["version"].as_u64().unwrap()).collect();
    assert!(versions.len() < 40 && versions.is_sorted_by(|a, b| a < b) && versions.last() == Some(&60), "{versions:?}");
    assert_eq!(messages.last().unwrap()["state"].to_string(), state);
}

#[tokio::test(start_paused = true)]
async fn states_beyond_the_room_still_arrive_once() {
    let seams = Seams::simulated(1);
    let (entities, _node, _gateway) = start(&seams, Config::default()).await;
    let state = format!("\"{}\"", "x".repeat(1024 * 1024 - 2));
    // The first 64 take all the room.
    (0..65).for_each(|id| entities.set(&id.to_string(), 1, Some(&state)));
    let mut first = Watcher::open(&seams, &counters(0..64)).await;
    assert_eq!(first.read(4 * SECOND).await.len(), 64);
    entities.reads.store(0, Ordering::Relaxed);
    let mut last = Watcher::open(&seams, &counters(64..65)).await;
    assert_eq!(last.versions(SECOND).await["64"], 1);
    assert_eq!(entities.reads.load(Ordering::Relaxed), 2, "the watch reads the state for itself");

    for (version, state, expected) in [(1, &*state, 0), (2, &*state, 1), (3, "{}", 1), (4, &*state, 1)] {
        entities.set("64", version, Some(state));
        assert_eq!(last.read(SECOND).await.len(), expected, "version {version}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_ends_when_its_token_expires() {
    let seams = Seams::simulated(1);
    let (published, key) = (provider(&seams).await, Key::new("first"));
    published.lock().push(key.public());
    let issuer = format!("http://{PROVIDER}");
    let (audience, leeway) = (Some("berth".to_owned()), HumanDuration::from_secs(0));
    let jwt = JwtConfig { issuer: Some(issuer.clone()), audience, leeway, ..JwtConfig::default() };
    let config = Config { auth: auth::Config { jwt, ..auth::Config::default() }, ..Config::default() };
    let (_entities, _node, _gateway) = start(&seams, config).await;
    let bearer = format!("Bearer {}", key.token_until(&issuer, true, seams.clock.wall_micros() / 1_000_000 + 30));
    let mut watcher = Watcher::at(&seams, PUBLIC, WATCH, &[("authorization", &bearer)], &counters(0..1)).await;
    assert_eq!((watcher.read(28 * SECOND).await.len(), watcher.has_ended), (1, false));
    assert_eq!((watcher.read(8 * SECOND).await.len(), watcher.has_ended), (0, true));
}

#[tokio::test(start_paused = true)]
async fn a_watch_ends_when_the_gateway_shuts_down() {
    let seams = Seams::simulated(1);
    let (_entities, _node, gateway) = start(&seams, Config::default()).await;
    let mut watcher = Watcher::open(&seams, &counters(0..3)).await;
    watcher.read(SECOND).await;
    tokio::join!(gateway.shutdown(), watcher.read(SECOND));
    assert!(watcher.has_ended);
}

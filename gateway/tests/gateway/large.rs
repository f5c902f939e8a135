//! The largest clusters: 500 nodes and more, and a feed of 4,096 shards.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use berth_shared::ids::{NodeId, ShardId};
use berth_shared::key::EntityKey;
use berth_shared::protocol::feed::{self, Body, Entry, Horizons, Origin, Position, Range, RangeAnswer};
use berth_shared::protocol::message::{Request, Response};
use berth_shared::protocol::peer::{self, NODES_MAX};
use berth_shared::protocol::shard_map::ShardOwner;
use http_body_util::BodyExt;
use serde_json::{Value, json};

use super::scripted_node::Saying;
use super::*;

fn owner(shard: u16, node: u64) -> ShardOwner {
    ShardOwner { shard: ShardId(shard), node: NodeId(node), address: format!("node-{node}:1"), term: 1, index: 1 }
}

/// Starts nodes that each own a shard and list all, and a gateway with the default settings. It must reach the last of them, and
/// show all in its status, for which only three send their lists.
async fn follow(count: usize) {
    let (seams, shards) = (Seams::simulated(1), count as u16);
    let all: Vec<_> = (0..shards).map(|shard| owner(shard, shard.into())).collect();
    let addresses: Vec<&str> = all.iter().map(|owner| owner.address.as_str()).collect();
    let mut nodes = Vec::new();
    for owner in &all {
        let known = if nodes.is_empty() { all.clone() } else { vec![owner.clone()] };
        let node = ScriptedNode::start(&seams, &owner.address, CLUSTER, shards, known).await;
        node.push_members(&addresses);
        nodes.push(node);
    }
    let gateway = gateway(&seams, Config { nodes: vec![addresses[0].to_owned()], ..Config::default() }).await;
    gateway.ready().await;
    seams.spawner.sleep(Duration::from_millis(100)).await;
    assert_eq!(nodes.iter().map(ScriptedNode::gateways).sum::<usize>(), count);
    let is_in_last_shard = |id: &String| EntityKey::new("counter", id).unwrap().shard(shards).0 == shards - 1;
    let id = (0..100_000).map(|number| number.to_string()).find(is_in_last_shard).unwrap();
    assert_eq!(ask(&seams, "GET", PUBLIC, &format!("/v1/entities/counter/{id}"), &[], "").await.status, 200);
    assert_eq!(nodes[count - 1].asked(), 1);

    // The first choice is gone, and only the lists of the others name it.
    drop(nodes.remove(0));
    let wholes = || nodes.iter().map(|node| node.handler.whole_reports.load(Ordering::Relaxed)).sum::<usize>();
    let before = wholes();
    let status: Value = serde_json::from_slice(&ask(&seams, "GET", ADMIN, "/v1/cluster", &[], "").await.body).unwrap();
    let members = status["members"].as_array().unwrap();
    assert_eq!((members.len(), members.iter().filter(|member| member["answered"] == true).count()), (count, count - 1));
    assert!(members.iter().all(|member| member["id"].is_string()));
    assert_eq!(wholes() - before, 3);
}

#[tokio::test(start_paused = true)]
async fn the_default_settings_reach_every_owner_of_the_largest_cluster() {
    follow(NODES_MAX).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "takes a million addresses"]
async fn a_gateway_follows_twice_the_largest_cluster() {
    follow(2 * NODES_MAX).await;
}

/// Shard 0 gives the next event of alice with every read. The other shards have none, and their times are hours apart.
fn next_event(range: &Range) -> RangeAnswer<'static> {
    let (version, has_alice) = (range.after.map_or(0, |after| after.time_micros) + 1, range.shard.0 == 0);
    let time_micros = if has_alice { version } else { u64::from(range.shard.0) * 20_000_000 };
    let events = vec![Body { version, event_type: "added", data: b"{}" }];
    let entry =
        Entry { kind: "counter", id: "alice", time_micros, principal: "", causation: "", traceparent: "", events };
    let position =
        Position { origin: Some(Origin { cluster: CLUSTER, incarnation: 0 }), time_micros, promised_micros: 0 };
    RangeAnswer::Read { entries: Vec::from_iter(has_alice.then_some(entry)), position, is_caught_up: true }
}

#[tokio::test(start_paused = true)]
async fn a_feed_of_4096_shards_continues_by_post_and_by_last_event_id() {
    let seams = Seams::simulated(1);
    let node =
        ScriptedNode::start(&seams, "node-1:1", CLUSTER, 4096, (0..4096).map(|shard| owner(shard, 1)).collect()).await;
    node.does(Does::Say(Saying(Arc::new(|request| {
        let Request::Feed(read) = request else { panic!("{request:?}") };
        let parts = read.ranges.iter().map(next_event).collect();
        peer::encode(&Response::Feed(feed::Answer { parts, horizons: Horizons::new(), owners: vec![] })).unwrap()
    }))));
    let gateway = gateway(&seams, Config { nodes: vec!["node-1:1".to_owned()], ..Config::default() }).await;
    gateway.ready().await;
    let first: Value = serde_json::from_slice(&ask(&seams, "GET", PUBLIC, "/v1/feed", &[], "").await.body).unwrap();
    let cursor = first["cursor"].as_str().unwrap();
    assert!((64 * 1024..=20 * 4096).contains(&cursor.len()), "{}", cursor.len());
    let is_second_page = |text: &str| text.contains(r#"{"events":[{"kind":"counter","id":"alice","version":2,"#);

    let body = json!({ "cursor": cursor }).to_string();
    let posted = ask(&seams, "POST", PUBLIC, "/v1/feed", &[("content-type", "application/json")], &body).await;
    assert!(is_second_page(posted.text()), "{}", posted.status);
    let by_header = ask(&seams, "GET", PUBLIC, "/v1/feed", &[("last-event-id", cursor)], "").await;
    assert!(is_second_page(by_header.text()), "{}", by_header.status);

    let mut sender = berth_testkit_base::http::http2(&seams, seams.network.connect(PUBLIC).await.unwrap()).await;
    let headers = [("accept", "text/event-stream"), ("last-event-id", cursor)];
    let mut stream = sender.send_request(request("GET", "http://gateway/v1/feed", &headers, "")).await.unwrap();
    assert_eq!(stream.status(), 200);
    let mut text = String::new();
    while !text.contains("caughtUp") {
        text += std::str::from_utf8(stream.frame().await.unwrap().unwrap().data_ref().unwrap()).unwrap();
    }
    assert!(is_second_page(&text));

    let long = format!("http://gateway/v1/feed?cursor={}", &cursor[..60_000]);
    let refused = finish(sender.send_request(request("GET", &long, &[], "")).await.unwrap()).await;
    assert!(refused.status == 431 && refused.text().contains("use POST /v1/feed"), "{}", refused.status);
    assert_eq!(ask(&seams, "GET", PUBLIC, ALICE, &[("last-event-id", cursor)], "").await.status, 431);
}

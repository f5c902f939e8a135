//! Live queries of users: which of them run after a write, and which are shared.

use std::time::Duration;

use berth_node::entity::{Index, Registry};
use berth_testkit::TestCluster;
use berth_testkit::http::ask;
use serde_json::{Value, json};

use super::{Caller, Stream, await_indexes, cluster, open_room};

/// Opens a watch of these paths, which are named by their places.
async fn watch(caller: Caller<'_>, paths: &[&str]) -> Stream {
    let queries = paths.iter().enumerate().map(|(name, path)| json!({ "name": name.to_string(), "path": path }));
    caller.begin("POST /v1/watch", &[], &json!({ "queries": queries.collect::<Value>() }).to_string()).await
}

async fn metric(cluster: &TestCluster, name: &str) -> u64 {
    let page = ask(&cluster.seams, "GET", cluster.gateways[0].admin_address(), "/metrics", &[], "").await;
    let line = page.text().lines().find(|line| line.starts_with(&format!("berth_gateway_{name}"))).unwrap();
    line.rsplit_once(' ').unwrap().1.parse().unwrap()
}

pub(super) async fn runs(cluster: &TestCluster) -> u64 {
    metric(cluster, "live_query_runs_total").await
}

/// The last message of a watch of one query.
async fn latest(stream: &mut Stream, cluster: &TestCluster) -> Value {
    stream.messages(cluster).await.pop().unwrap_or_default()
}

#[tokio::test(start_paused = true)]
async fn a_write_runs_only_the_queries_it_may_affect() {
    let cluster = cluster([]).start().await;
    await_indexes(&cluster).await;
    let mut watches = Vec::new();
    for name in ["alice", "bob", "eve"] {
        let path = format!("/v1/totals/room?where=members[]:eq:key:{name}");
        watches.push(watch(Caller(&cluster, name), &[&path]).await);
    }
    open_room(&cluster).await;
    for (stream, count) in watches.iter_mut().zip([1, 1, 0]) {
        assert_eq!(latest(stream, &cluster).await["result"]["groups"][0]["count"], count);
    }
    let before = runs(&cluster).await;
    cluster.pass(5).await;
    assert_eq!(runs(&cluster).await, before, "nothing runs without a write");

    Caller(&cluster, "bob").run("room/a/leave", json!({})).await;
    // The time is simulated, and shows that no timer delays the result.
    assert!(watches[1].read(&cluster, Duration::from_millis(5)).await.contains(r#""count":0"#));
    cluster.pass(2).await;
    assert_eq!(runs(&cluster).await - before, 2, "those of Alice and Bob");
}

#[tokio::test(start_paused = true)]
async fn a_team_cannot_outgrow_its_index() {
    let cluster = cluster([]).start().await;
    await_indexes(&cluster).await;
    open_room(&cluster).await;
    let alice = Caller(&cluster, "alice");
    let users: Vec<_> = (2..Index::ELEMENTS_MAX).map(|number| format!("key:{number}")).collect();
    alice.run("room/a/invite", json!({ "users": users })).await;

    assert_eq!(alice.send("POST room/a/invite", &[], r#"{"users":["key:eve"]}"#).await.status, 413);
    let found = Caller(&cluster, "bob").get("room?where=members[]:eq:key:bob").await;
    assert_eq!(found["entities"][0]["id"], "a");
}

#[tokio::test(start_paused = true)]
async fn writes_beyond_a_full_page_run_nothing() {
    let cluster = cluster([]).start().await;
    await_indexes(&cluster).await;
    let server = Caller(&cluster, "server");
    for id in ["a", "b", "c"] {
        server.run(&format!("board/{id}/say"), json!({ "text": id })).await;
    }
    let mut stream = watch(server, &["/v1/entities/board?order=topic&limit=1"]).await;
    assert!(latest(&mut stream, &cluster).await["result"]["next"].is_string());
    let before = runs(&cluster).await;
    assert_eq!(server.status("DELETE board/c").await, 204);
    assert_eq!((latest(&mut stream, &cluster).await, runs(&cluster).await), (Value::Null, before));
    assert_eq!(server.status("DELETE board/b").await, 204);
    assert_eq!(latest(&mut stream, &cluster).await["result"], server.get("board?order=topic&limit=1").await);
}

#[tokio::test(start_paused = true)]
async fn equal_queries_are_shared_within_the_rules() {
    let cluster = cluster([]).start().await;
    await_indexes(&cluster).await;
    open_room(&cluster).await;
    let (board, room) = ("/v1/entities/board?order=topic&include=state", "/v1/entities/room?order=topic&include=state");
    let own = "/v1/entities/room?where=members[]:eq:key:alice&include=state";
    let mut watches = Vec::new();
    for name in ["server", "admin", "moderator", "alice", "eve", ""] {
        for path in [board, room, own] {
            watches.push((Caller(&cluster, name), path, watch(Caller(&cluster, name), &[path]).await));
        }
    }
    cluster.pass(2).await;
    // Three for the roles that read, the board for all users, two for the moderator, and Alice's own.
    assert_eq!(metric(&cluster, "distinct_live_queries").await, 7);
    let before = runs(&cluster).await;
    Caller(&cluster, "server").run("board/a/set-code", json!({ "code": "secret" })).await;
    Caller(&cluster, "server").run("room/a/set-code", json!({ "code": "secret" })).await;
    for (caller, path, stream) in &mut watches {
        let (live, fresh) = (latest(stream, &cluster).await, caller.send(&format!("GET {path}"), &[], "").await);
        match fresh.status {
            200 => assert_eq!(live["result"], fresh.json(), "{} {path}", caller.1),
            status => assert_eq!(live["problem"]["status"], status, "{} {path}", caller.1),
        }
        assert_eq!(live.to_string().contains("secret"), ["server", "admin"].contains(&caller.1), "{live}");
    }
    assert_eq!(runs(&cluster).await - before, 7);
    drop(watches);
    cluster.pass(1).await;
    assert_eq!(metric(&cluster, "distinct_live_queries").await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_user_has_two_full_watches_of_queries() {
    let cluster = cluster([]).start().await;
    await_indexes(&cluster).await;
    let paths: Vec<_> = (1..=129).map(|limit| format!("/v1/entities/board?order=topic&limit={limit}")).collect();
    let (alice, paths) = (Caller(&cluster, "alice"), paths.iter().map(String::as_str).collect::<Vec<_>>());
    // The third repeats the first, and so counts towards no limit.
    let mut full =
        [watch(alice, &paths[..64]).await, watch(alice, &paths[64..128]).await, watch(alice, &paths[..64]).await];
    for stream in &mut full {
        assert_eq!(stream.messages(&cluster).await.iter().filter(|message| message["result"].is_object()).count(), 64);
    }
    assert_eq!(metric(&cluster, "live_queries").await, 128);
    let mut last = watch(alice, &paths[128..]).await;
    assert_eq!(latest(&mut last, &cluster).await["cause"]["reason"], "caller-live-queries");
    drop(full);
    cluster.pass(1).await;
    assert!(latest(&mut last, &cluster).await["result"].is_object());
}

#[tokio::test(start_paused = true)]
async fn a_shared_query_ends_when_its_kind_is_gone() {
    let mut cluster = cluster([]).start().await;
    await_indexes(&cluster).await;
    let mut stream = watch(Caller(&cluster, "alice"), &["/v1/entities/board?order=topic"]).await;
    assert!(latest(&mut stream, &cluster).await["result"].is_object());
    cluster.kinds = Registry::all_examples();
    for place in 0..3 {
        cluster.stop(place).await;
        cluster.run(place).await.unwrap();
    }
    cluster.ready().await;
    cluster.pass(6).await;
    assert_eq!(latest(&mut stream, &cluster).await["problem"]["code"], "unknown-kind");
}

#[tokio::test(start_paused = true)]
async fn the_first_change_of_a_new_watch_is_not_delayed() {
    let cluster = cluster([]).start().await;
    let (alice, soon) = (Caller(&cluster, "alice"), Duration::from_millis(5));
    open_room(&cluster).await;
    let mut stream = alice.watch(json!({ "kind": "room", "id": "a" })).await;
    assert!(stream.read(&cluster, soon).await.contains(r#""version":2"#));
    alice.run("room/a/say", json!({ "text": "hello" })).await;
    assert!(stream.read(&cluster, soon).await.contains(r#""version":3"#));
}

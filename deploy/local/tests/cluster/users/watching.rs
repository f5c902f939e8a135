//! Watches and live histories of users, as they join and leave.

use berth_testkit::TestCluster;
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::{Caller, Stream, cluster, key, open_room};

async fn versions(stream: &mut Stream, cluster: &TestCluster) -> Vec<u64> {
    stream.messages(cluster).await.iter().map(|message| message["version"].as_u64().unwrap()).collect()
}

/// The reads and polls that all nodes have been asked for.
async fn reads(cluster: &TestCluster) -> u64 {
    let mut reads = 0;
    for place in 0..3 {
        let page = cluster.ask_node(place, "GET", "/metrics", "").await;
        let line = page.text().lines().find(|line| line.starts_with("berth_node_reads_total")).unwrap();
        reads += line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap();
    }
    reads
}

#[tokio::test(start_paused = true)]
async fn watches_follow_the_membership() {
    // The large state takes a part of the gateway's room.
    for topic in ["small".to_owned(), "large".repeat(60_000)] {
        let cluster = cluster([]).start().await;
        let [alice, bob, eve, server] = ["alice", "bob", "eve", "server"].map(|name| Caller(&cluster, name));
        open_room(&cluster).await;
        alice.run("room/a/say", json!({ "text": topic })).await;
        let room = json!({ "kind": "room", "id": "a" });
        let (mut member, mut trusted) = (bob.watch(room.clone()).await, server.watch(room).await);
        let mut stranger = eve.watch(json!({ "kind": "room", "id": "a" })).await;
        assert_eq!(member.messages(&cluster).await[0]["state"], bob.get("room/a").await["state"]);
        assert_eq!(trusted.messages(&cluster).await[0]["state"]["doorCode"], "");
        assert_eq!(stranger.messages(&cluster).await, [json!({ "kind": "room", "id": "a", "version": 0 })]);
        for (caller, command, body, of_member, of_stranger) in [
            (server, "set-code", json!({ "code": "1" }), &[4][..], &[][..]),
            (bob, "leave", json!({}), &[0], &[]),
            (alice, "invite", json!({ "users": ["key:eve"] }), &[], &[6]),
        ] {
            caller.run(&format!("room/a/{command}"), body).await;
            assert_eq!(versions(&mut member, &cluster).await, of_member, "{command}");
            assert_eq!(versions(&mut stranger, &cluster).await, of_stranger, "{command}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn live_histories_follow_the_membership() {
    let cluster = cluster([]).start().await;
    let [alice, bob, eve] = ["alice", "bob", "eve"].map(|name| Caller(&cluster, name));
    open_room(&cluster).await;
    let accept = [("accept", "text/event-stream")];
    let mut member = bob.begin("GET room/a/events?consistency=stale", &accept, "").await;
    let mut stranger = eve.begin("GET room/a/events", &accept, "").await;
    let count = async |stream: &mut Stream| stream.messages(&cluster).await.len();
    assert_eq!((count(&mut member).await, count(&mut stranger).await), (2, 0));
    bob.run("room/a/leave", json!({})).await;
    alice.run("room/a/say", json!({ "text": "he is gone" })).await;
    assert_eq!((count(&mut member).await, count(&mut stranger).await), (0, 0));
    alice.run("room/a/invite", json!({ "users": ["key:eve"] })).await;
    assert_eq!((count(&mut member).await, count(&mut stranger).await), (0, 5));
}

#[tokio::test(start_paused = true)]
async fn many_members_share_one_poll() {
    // As many as the room's index holds, with names that make their list too large for an ordinary view.
    let names: Vec<String> = (0..255).map(|number| format!("member-{number:040}")).collect();
    let cluster = cluster(names.iter().map(|name| key(name, &["use"]))).start().await;
    let alice = Caller(&cluster, "alice");
    alice.run("room/a/open", json!({})).await;
    let users: Vec<Value> = names.iter().map(|name| format!("key:{name}").into()).collect();
    alice.run("room/a/invite", json!({ "users": users })).await;
    let mut watches = Vec::new();
    for name in &names {
        watches.push(Caller(&cluster, name).watch(json!({ "kind": "room", "id": "a" })).await);
    }
    cluster.pass(2).await;
    let before = reads(&cluster).await;
    alice.run("room/a/say", json!({ "text": "hello" })).await;
    let texts = join_all(watches.iter_mut().map(|watch| watch.read(&cluster, std::time::Duration::from_secs(1)))).await;
    assert!(texts.iter().all(|text| text.matches(r#""version":3"#).count() == 1));
    assert_eq!(reads(&cluster).await - before, 1, "one read of the new state");
}

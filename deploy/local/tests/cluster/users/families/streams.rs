//! Watches, live histories and live queries of children, as members come and go.

use futures_util::future::join_all;
use serde_json::json;

use super::super::live_queries::runs;
use super::super::{Caller, Stream};
use super::{NOTES, set, started};

async fn listen(caller: Caller<'_>, path: &str) -> Stream {
    caller.begin(&format!("GET {path}"), &[("accept", "text/event-stream, application/problem+json")], "").await
}

#[tokio::test(start_paused = true)]
async fn streams_learn_of_a_removal_within_a_second() {
    let cluster = started().await;
    set(&cluster, "org.note.reply/acme/1/1", json!({})).await;
    set(&cluster, "org.draft/acme/1", json!({ "owner": "key:bob" })).await;
    let (bob, reply) = (Caller(&cluster, "bob"), json!({ "kind": "org.note.reply", "id": "acme/1/1" }));
    let mut streams = [
        (bob.watch(reply.clone()).await, ("version", 0)),
        (bob.watch(json!({ "kind": "org.draft", "id": "acme/1" })).await, ("version", 0)),
        (listen(bob, "org.note/acme/1/events").await, ("status", 404)),
        (listen(bob, "org.note/acme/1/events?consistency=stale").await, ("status", 404)),
        (listen(bob, NOTES).await, ("status", 403)),
        (listen(bob, "/v1/totals/org.note.reply?where=@parent:eq:acme/1").await, ("status", 403)),
    ];
    let (alice, eve) = (Caller(&cluster, "alice"), Caller(&cluster, "eve"));
    let mut staying = [alice.watch(reply.clone()).await, listen(alice, NOTES).await];
    let mut joining = [eve.watch(reply).await, listen(eve, "org.note/acme/1/events").await];
    let all = streams.iter_mut().map(|(stream, _)| stream).chain(&mut staying).chain(&mut joining);
    let first = join_all(all.map(|stream| stream.messages(&cluster))).await;
    assert_eq!(first.iter().map(Vec::len).collect::<Vec<_>>(), [1, 1, 1, 1, 1, 1, 1, 1, 1, 0], "{first:?}");

    // After the first, changes of the org that leave its members alone run no query.
    let mut before = 0;
    for round in 0..3 {
        before = runs(&cluster).await;
        set(&cluster, "org/acme", json!({ "topic": round.to_string() })).await;
        cluster.pass(1).await;
    }
    assert_eq!(runs(&cluster).await, before);

    set(&cluster, "org/acme", json!({ "topic": "busy" })).await;
    set(&cluster, "org/acme", json!({ "members": ["key:alice", "key:eve"] })).await;
    let cluster = &cluster;
    let ends = streams.iter_mut().map(|(stream, (name, value))| async move {
        let messages = stream.messages(cluster).await;
        assert!(messages.len() == 1 && messages[0][*name] == *value, "{name} {value}: {messages:?}");
    });
    join_all(ends).await;
    for stream in &mut staying {
        assert!(stream.messages(cluster).await.is_empty());
    }
    assert_eq!(joining[0].messages(cluster).await[0]["version"], 1);
    assert_eq!(joining[1].messages(cluster).await[0]["id"], "1");
}

#[tokio::test(start_paused = true)]
async fn live_queries_follow_their_relatives_for_each_caller() {
    let cluster = started().await;
    set(&cluster, "org.poster/acme/1", json!({ "safe": "acme/1" })).await;
    let mut streams = Vec::new();
    // Everybody may read posters, so these would share one query without `include`.
    for name in ["bob", "alice"] {
        streams.push(listen(Caller(&cluster, name), "org.poster?order=topic&include=safe").await);
    }
    let mut topics = async || {
        let messages = join_all(streams.iter_mut().map(|stream| stream.messages(&cluster))).await;
        json!(
            messages
                .iter()
                .map(|all| all.iter().map(|it| it["included"][0]["state"]["topic"].clone()).collect::<Vec<_>>())
                .collect::<Vec<_>>()
        )
    };
    assert_eq!(topics().await, json!([[null], [null]]));
    for (entity, fields, expected) in [
        ("org.safe/acme/1", json!({ "topic": "gold" }), json!([[], ["gold"]])),
        ("org.safe/acme/1", json!({ "topic": "silver" }), json!([[], ["silver"]])),
        ("org/acme", json!({ "owner": "key:bob" }), json!([["silver"], [null]])),
    ] {
        set(&cluster, entity, fields).await;
        assert_eq!(topics().await, expected, "{entity}");
    }
}

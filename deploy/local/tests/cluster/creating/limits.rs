//! Each limit per caller refuses only the caller that has reached it.

use berth_testkit::http::{Connection, finish};
use hyper::body::Incoming;

use super::*;

/// An open stream, which ends on drop.
type Stream = (Connection, http::Response<Incoming>);

/// Watches the first `count` notes.
async fn watch(cluster: &TestCluster, caller: &str, count: usize) -> Result<Stream, Answer> {
    watch_from(cluster, caller, 0, count).await
}

async fn watch_from(cluster: &TestCluster, caller: &str, first: usize, count: usize) -> Result<Stream, Answer> {
    let entities: Vec<_> = (first..first + count).map(|id| json!({ "kind": "note", "id": id.to_string() })).collect();
    let (mut connection, body) = (cluster.gateway().await, json!({ "entities": entities }).to_string());
    let response =
        connection.begin("POST", "/v1/watch", &[("authorization", &format!("Bearer {caller}"))], &body).await;
    let response = response.unwrap();
    if response.status() == 200 { Ok((connection, response)) } else { Err(finish(response).await) }
}

#[track_caller]
fn assert_limited(answer: &Answer, reason: &str) {
    assert_eq!(expect(answer, 429)["reason"], reason);
    assert_ne!(answer.header("retry-after"), "");
}

#[tokio::test(start_paused = true)]
async fn streams_are_limited_per_caller() {
    let cluster = start(gateway_config()).await;
    expect(&ask(&cluster, "alice", "POST note/a/open", &[], "").await, 200);
    let (mut of_alice, mut of_server) = (Vec::new(), Vec::new());
    for _ in 0..32 {
        of_alice.push(watch(&cluster, "alice", 1).await.unwrap());
        of_server.push(watch(&cluster, "server", 1).await.unwrap());
    }
    assert_limited(&watch(&cluster, "alice", 1).await.unwrap_err(), "caller-streams");
    let live = [("accept", "text/event-stream, application/problem+json")];
    for (request, headers) in [
        ("GET note/a/events", &live[..]),
        ("GET note/a/events?after=1&wait=5", &[]),
        ("GET note/a?until=text:eq:hi", &[]),
        ("POST note/b/open?until=text:eq:hi", &[]),
    ] {
        assert_limited(&ask(&cluster, "alice", request, headers, "").await, "caller-streams");
    }
    expect(&ask(&cluster, "server", "GET note/b", &[], "").await, 404);
    expect(&ask(&cluster, "alice", "GET note/a", &[], "").await, 200);
    assert!(watch(&cluster, "bob", 1).await.is_ok() && watch(&cluster, "server", 1).await.is_ok());
    of_alice.pop();
    cluster.until("a closed stream makes room", async || watch(&cluster, "alice", 1).await.is_ok()).await;
}

#[tokio::test(start_paused = true)]
async fn watched_entities_are_limited_per_caller() {
    let cluster = start(gateway_config()).await;
    let first = watch(&cluster, "alice", 256).await.unwrap();
    let _second = watch_from(&cluster, "alice", 256, 256).await.unwrap();
    assert!(watch_from(&cluster, "alice", 200, 100).await.is_ok(), "another tab's entities count once");
    assert_limited(&watch_from(&cluster, "alice", 512, 1).await.unwrap_err(), "caller-watched-entities");
    assert_limited(&ask(&cluster, "alice", "GET note/a?until=text:eq:hi", &[], "").await, "caller-watched-entities");
    assert!(watch(&cluster, "bob", 256).await.is_ok());
    drop(first);
    cluster.until("a closed watch makes room", async || watch_from(&cluster, "alice", 512, 200).await.is_ok()).await;
}

#[tokio::test(start_paused = true)]
async fn idempotency_keys_are_limited_per_caller() {
    let mut config = gateway_config();
    config.caller_limits.users.idempotency_keys_per_day = 3;
    let cluster = start(config).await;
    let look = async |caller, headers: &[(&str, &str)]| ask(&cluster, caller, "POST note/a/look", headers, "").await;
    for key in ["1", "2", "3"] {
        expect(&look("alice", &[("idempotency-key", key)]).await, 200);
        expect(&look("alice", &[]).await, 200);
    }
    for headers in [&[("idempotency-key", "4")][..], &[]] {
        assert_limited(&look("alice", headers).await, "caller-idempotency-keys");
        expect(&look("bob", headers).await, 200);
    }
    let retried = look("alice", &[("idempotency-key", "3")]).await;
    assert_eq!((retried.status, retried.header("idempotency-replayed")), (200, "true"));
    let elsewhere = ask(&cluster, "alice", "POST note/b/look", &[("idempotency-key", "3")], "").await;
    assert_limited(&elsewhere, "caller-idempotency-keys");
    cluster.pass(41).await;
    expect(&look("alice", &[]).await, 200);
    assert_limited(&look("alice", &[("idempotency-key", "4")]).await, "caller-idempotency-keys");
}

#[tokio::test(start_paused = true)]
async fn creations_are_limited_per_caller() {
    let mut config = gateway_config();
    (config.caller_limits.users.creations_per_minute, config.caller_limits.others.creations_per_minute) = (2, 1);
    let cluster = start(config).await;
    let send = async |caller, request: &str, key| ask(&cluster, caller, request, &[("idempotency-key", key)], "").await;
    let write = async || ask(&cluster, "alice", "POST note/a/write", &[], r#"{"text":"hi"}"#).await;
    // A command that creates nothing gets its charge back.
    for key in ["6", "7", "8"] {
        expect(&send("alice", "POST note/b/look", key).await, 200);
    }
    expect(&send("alice", "POST note/a/open", "1").await, 200);
    expect(&write().await, 200);
    expect(&send("alice", "POST note?command=open", "2").await, 201);

    let refused = send("alice", "POST note/b/open", "3").await;
    assert_limited(&refused, "caller-creations");
    assert_limited(&send("alice", "POST note?command=open", "4").await, "caller-creations");
    assert_eq!(
        expect(&ask(&cluster, "server", "GET note", &[], "").await, 200)["entities"].as_array().unwrap().len(),
        2
    );
    // Whatever creates nothing still works, and a refusal by the rules does not tell whether the entity exists.
    expect(&write().await, 200);
    expect(&send("alice", "POST note?command=open", "2").await, 201);
    expect(&send("alice", "POST note/b/look", "5").await, 200);
    expect(&ask(&cluster, "alice", "POST note/b/write", &[], r#"{"text":"hi"}"#).await, 403);
    expect(&send("bob", "POST note/c/open", "1").await, 200);
    expect(&send("server", "POST counter/a/add", "1").await, 200);
    assert_limited(&send("server", "POST counter/b/add", "1").await, "caller-creations");

    cluster.pass(refused.header("retry-after").parse().unwrap()).await;
    let retried = send("alice", "POST note/b/open", "3").await;
    assert_eq!((retried.status, retried.header("idempotency-replayed")), (200, ""));
}

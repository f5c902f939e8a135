//! A program's routes and layers on a gateway that asks for credentials.

use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Request};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use berth_gateway::{Additions, Caller, Refusal, User};
use berth_local::Cluster;
use berth_shared::seam::Seams;
use berth_testkit::http::{Connection, channel};
use berth_testkit::socket::Socket;
use futures_util::{StreamExt, stream};
use http::header::{AUTHORIZATION, COOKIE};
use serde_json::{Value, json};
use tokio::sync::Barrier;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use super::{FOREIGN, TEA, is_closed, kinds, send};
use crate::JSON;

const BEARER: &str = "Bearer the-key-of-the-staff-of-this-shop";
pub(super) const ANN: (&str, &str) = ("cookie", "user=ann");
/// The layer makes the API key of it.
pub(super) const STAFF: (&str, &str) = ("cookie", "staff");

async fn sign_in(mut request: Request, next: Next) -> Result<Response, Refusal> {
    let cookie = request.headers().get(COOKIE).map_or_default(|cookie| cookie.to_str().unwrap().to_owned());
    if let Some(name) = cookie.strip_prefix("user=") {
        request.extensions_mut().insert(User::new(name)?);
    } else if cookie == "auditor" {
        request
            .extensions_mut()
            .insert(User::new("eve")?.with_claims(json!({ "team": "audit" }))?.with_roles(["read:cart"])?);
    } else if cookie == STAFF.1 {
        request.headers_mut().insert(AUTHORIZATION, BEARER.parse().unwrap());
    }
    if let Some(event) = request.headers().get("event-id").cloned() {
        request.headers_mut().insert("idempotency-key", event);
    }
    Ok(next.run(request).await)
}

pub(super) async fn add(caller: Caller, Path(id): Path<String>) -> Result<String, Refusal> {
    caller.entity("cart", id).execute("add", serde_json::from_str::<Value>(TEA).unwrap()).await?;
    Ok(caller.principal().to_owned())
}

/// Reads its own write from any replica, and from a stream.
async fn add_and_read(caller: Caller) -> Result<String, Refusal> {
    let counter = caller.entity("counter", "a");
    counter.execute("add", json!({ "by": 1 })).await?;
    let state = counter.get().consistency(berth_client::Consistency::Session).await?;
    Ok(format!("{} {}", state.version, counter.follow(0).next().await?.version))
}

async fn add_thrice(caller: Caller) -> Result<String, Refusal> {
    let mut version = 0;
    for _ in 0..3 {
        version = caller.entity("counter", "a").execute("add", json!({ "by": 1 })).await?.version;
    }
    Ok(version.to_string())
}

/// Adds the numbers in its body, in their order.
async fn add_each(caller: Caller, body: String) -> Result<String, Refusal> {
    let counter = caller.entity("counter", "a");
    for by in body.split(' ') {
        counter.execute("add", json!({ "by": by.parse::<u32>().unwrap() })).await?;
    }
    Ok(counter.get().await?.state["value"].to_string())
}

fn endless() -> impl IntoResponse {
    let chunks = stream::iter([Ok::<_, Infallible>("data: 1\n\n")]).chain(stream::pending());
    ([("content-type", "text/event-stream")], Body::from_stream(chunks))
}

async fn panics() {
    panic!("on purpose")
}

fn routes() -> Router {
    Router::new()
        .route("/carts/{id}", post(add))
        .route("/count", post(add_and_read))
        .route("/to/{*place}", get(async |Path(place): Path<String>| Redirect::to(&place)))
        .route("/thrice", post(add_thrice))
        .route("/each", post(add_each))
        .route("/panic", get(panics))
}

pub(super) async fn start(routes: Router, settings: &str) -> Cluster {
    let hash = blake3::hash(BEARER.trim_start_matches("Bearer ").as_bytes());
    let key = format!("auth.keys = [{{ name = 'staff', hash = 'blake3:{hash}', roles = ['write'] }}]");
    let builder = Cluster::builder(kinds()).config(format!("node.cluster.shards = 1\n[gateway]\n{key}\n{settings}"));
    let builder = builder.ports(berth_testkit::ports::reserve(), 0);
    builder.additions(Additions::new(routes).layer(middleware::from_fn(sign_in))).start().await.unwrap()
}

async fn socket(url: &str, headers: &[(&str, &str)]) -> Result<Socket, u16> {
    let (seams, address) = (Seams::system(), url.trim_start_matches("http://"));
    Socket::over(&seams, address, seams.network.connect(address).await.unwrap(), headers).await
}

#[tokio::test]
async fn handlers_have_the_rights_of_their_caller() {
    // With one permit, a handler that held it would have its own call refused.
    let cluster = start(routes(), "in_flight_max = 1\nin_flight_min = 1").await;
    let post = async |path, headers: &[(&str, &str)]| send(cluster.url(), "POST", path, headers, "").await;

    assert_eq!(post("/carts/ann", &[ANN]).await.text(), "user:ann");
    assert_eq!(post("/carts/bob", &[ANN]).await.code(), "forbidden");
    assert_eq!(post("/carts/ann", &[]).await.code(), "unauthenticated");
    assert_eq!(post("/carts/ann", &[("cookie", "user=")]).await.status, 500);
    assert_eq!(post("/carts/bob", &[("authorization", BEARER)]).await.text(), "key:staff");
    let counted = post("/count", &[STAFF]).await;
    assert!(counted.text() == "1 1" && !counted.header("berth-session").is_empty(), "{counted:?}");

    let get = async |path| send(cluster.url(), "GET", path, &[ANN], "").await;
    assert_eq!(get("/v1/entities/cart/ann").await.json()["state"], json!({ "items": { "tea": 2 } }));
    assert_eq!(get("/v1/entities/cart/ann").await.header("cache-control"), "no-store");
    assert_eq!(get("/v1/entities/cart/bob").await.status, 404);
    assert_eq!(send(cluster.url(), "GET", "/v1/entities/cart/bob", &[("cookie", "auditor")], "").await.status, 200);
    let mut socket = socket(cluster.url(), &[ANN]).await.unwrap();
    let greeting = socket.ask(json!({ "auth": null })).await;
    assert_eq!((&greeting["user"], &greeting["cookies"]), (&json!("user:ann"), &json!(true)));
    assert_eq!(socket.ask(json!({ "id": 1, "method": "GET", "path": "/v1/entities/cart/ann" })).await["status"], 200);
}

#[tokio::test]
async fn batches_have_the_user_of_their_layer() {
    let versions = async |caller: Caller| {
        let carts = caller.get_many("cart", ["ann", "bob"]).await?;
        Ok::<_, Refusal>(
            json!(carts.iter().map(|cart| cart.as_ref().map(|cart| cart.version)).collect::<Vec<_>>()).to_string(),
        )
    };
    let settings = "path_prefix = '/shop'\nin_flight_max = 1\nin_flight_min = 1";
    let cluster = start(routes().route("/versions", get(versions)), settings).await;
    let tea: Value = serde_json::from_str(TEA).unwrap();
    let add = |path: &str| json!({ "method": "POST", "path": path, "body": tea });
    let run = async |headers: &[(&str, &str)], requests: Value| {
        let (url, body) = (cluster.url().trim_end_matches("/shop"), json!({ "requests": requests }).to_string());
        send(url, "POST", "/shop/v1/batch/commands", &[headers, &[JSON]].concat(), &body).await.json()
    };

    let carts = json!([add("/v1/entities/cart/ann/add"), add("/shop/v1/entities/cart/bob/add")]);
    let own = run(&[ANN], carts.clone()).await;
    assert_eq!([&own["responses"][0]["status"], &own["responses"][1]["status"]], [200, 403], "{own}");
    assert_eq!(run(&[], carts.clone()).await["code"], "unauthenticated");
    assert_eq!(run(&[ANN, FOREIGN], carts).await["code"], "forbidden");

    let staff = run(&[STAFF], json!([add("/v1/entities/cart?command=add"), add("/v1/entities/cart/bob/add")])).await;
    let location = staff["responses"][0]["headers"]["location"].as_str().unwrap_or_default();
    assert!(location.starts_with("/shop/v1/entities/cart/"), "{staff}");
    for (cookie, seen) in [(ANN, "[1,null]"), (STAFF, "[1,1]")] {
        assert_eq!(send(cluster.url().trim_end_matches("/shop"), "GET", "/versions", &[cookie], "").await.text(), seen);
    }
}

#[tokio::test]
async fn mcp_and_grpc_are_served_behind_layers() {
    let cluster = start(routes(), "").await;
    let list = async |cookie| {
        let headers = [cookie, JSON, ("accept", "application/json, text/event-stream")];
        send(cluster.url(), "POST", "/mcp", &headers, r#"{"jsonrpc":"2.0","id":1,"method":"tools/list"}"#).await
    };
    assert!(list(STAFF).await.json()["result"]["tools"].is_array());
    assert_eq!(list(ANN).await.status, 401);

    let channel = channel(&Seams::system(), cluster.url().trim_start_matches("http://")).await;
    let mut health = HealthClient::with_origin(channel, cluster.url().parse().unwrap());
    let checked = health.check(HealthCheckRequest::default()).await.unwrap();
    assert_eq!(checked.into_inner().status(), ServingStatus::Serving);
}

#[tokio::test]
async fn leaving_out_the_cookie_gains_no_rights() {
    let additions = || Additions::new(routes()).layer(middleware::from_fn(sign_in));
    let cluster = Cluster::builder(kinds()).additions(additions()).start().await.unwrap();
    assert_eq!(send(cluster.url(), "POST", "/carts/ann", &[ANN], "").await.status, 200);
    assert_eq!(send(cluster.url(), "POST", "/carts/ann", &[], "").await.status, 401);
    assert_eq!(send(cluster.url(), "GET", "/v1/entities/cart/ann", &[], "").await.status, 401);
    cluster.client().entity("counter", "a").execute("add", json!({ "by": 1 })).await.unwrap();

    let data = tempfile::tempdir().unwrap();
    let node = super::node(data.path(), &berth_testkit::ports::reserve_address()).await;
    let gateway = super::gateway(&node, berth_gateway::Gateway::builder().additions(additions())).await;
    assert_eq!(send(gateway.address(), "GET", "/v1/entities/cart/ann", &[], "").await.status, 401);
}

#[tokio::test]
async fn a_repeated_request_applies_its_commands_once() {
    let cluster = start(routes(), "").await;
    let post = async |headers: &[(&str, &str)]| send(cluster.url(), "POST", "/thrice", headers, "").await;

    let first = post(&[STAFF]).await;
    assert_eq!(first.text(), "3");
    assert_eq!(post(&[STAFF, ("idempotency-key", first.header("idempotency-key"))]).await.text(), "3");
    assert_eq!(post(&[STAFF, ("idempotency-key", "another")]).await.text(), "6");
    assert_eq!(post(&[STAFF, ("idempotency-key", "two keys")]).await.status, 400);
}

#[tokio::test]
async fn a_repetition_completes_only_the_same_commands() {
    let cluster = start(routes(), "").await;
    let post = async |body| send(cluster.url(), "POST", "/each", &[STAFF, ("event-id", "one")], body).await;

    assert_eq!(post("700 panic").await.code(), "unknown-outcome");
    assert_eq!(post("5 700").await.code(), "key-reused");
    assert_eq!(post("700 5").await.text(), "705");
    assert_eq!(post("700 5").await.text(), "705");
}

#[tokio::test]
async fn a_half_applied_request_is_no_refusal() {
    let cluster = start(routes(), "rate_limit = { requests = 2, window = '1h' }").await;
    let half = send(cluster.url(), "POST", "/thrice", &[STAFF], "").await;
    assert_eq!((half.status, half.code().as_str()), (504, "unknown-outcome"));
    assert!(!half.header("idempotency-key").is_empty() && !half.header("retry-after").is_empty());
    assert_eq!(send(cluster.url(), "POST", "/thrice", &[STAFF], "").await.status, 429);
}

#[tokio::test]
async fn a_shutdown_ends_event_streams() {
    let barrier = Arc::new(Barrier::new(2));
    let shared = barrier.clone();
    let stream = async move || {
        shared.wait().await;
        endless()
    };
    let cluster = start(Router::new().route("/stream", get(stream)), "").await;
    let url = cluster.url().to_owned();

    let stop = async {
        barrier.wait().await;
        cluster.shutdown().await.unwrap();
    };
    // A stream that is cut off has no complete body.
    assert_eq!(tokio::join!(send(&url, "GET", "/stream", &[], ""), stop).0.status, 200);
}

#[tokio::test]
async fn a_call_is_charged_once() {
    let cluster = start(routes(), "rate_limit = { requests = 3, window = '1h' }").await;
    for _ in 0..3 {
        assert_eq!(send(cluster.url(), "POST", "/carts/ann", &[ANN], "").await.status, 200);
    }
    let refused = send(cluster.url(), "POST", "/carts/ann", &[ANN], "").await;
    assert!(refused.status == 429 && !refused.header("retry-after").is_empty(), "{refused:?}");
    assert_eq!(send(cluster.url(), "GET", "/v1/entities/cart/ann", &[ANN], "").await.status, 429);
    assert_eq!(send(cluster.url(), "POST", "/carts/bob", &[("cookie", "user=bob")], "").await.status, 200);
}

#[tokio::test]
async fn foreign_pages_cannot_use_a_cookie() {
    const LISTED: (&str, &str) = ("origin", "https://shop.example");
    let paths = ["/carts/ann", "/v1/entities/cart/ann/add", "/mcp"];
    let closed = start(routes(), "cors_origins = ['https://shop.example']").await;
    let open = start(routes(), "cors_origins = ['https://shop.example', '*']").await;

    for (cluster, code) in [(&closed, "forbidden"), (&open, "unauthenticated")] {
        for (path, cookie) in paths.into_iter().flat_map(|path| [(path, ANN), (path, STAFF)]) {
            assert_eq!(send(cluster.url(), "POST", path, &[cookie, FOREIGN, JSON], TEA).await.code(), code, "{path}");
        }
        assert_eq!(send(cluster.url(), "POST", paths[0], &[ANN, LISTED], "").await.status, 200);
    }
    assert_eq!(socket(closed.url(), &[ANN, FOREIGN]).await.err(), Some(403));
    let greeting = socket(open.url(), &[ANN, FOREIGN]).await.unwrap().ask(json!({ "auth": null })).await;
    assert!(greeting.to_string().contains("unauthenticated"), "{greeting}");

    let preflight =
        send(closed.url(), "OPTIONS", paths[0], &[LISTED, ("access-control-request-method", "PUT")], "").await;
    assert!(preflight.header("access-control-allow-methods").contains("PUT"));
    assert_eq!(preflight.header("access-control-allow-credentials"), "true");
    let rebound = send(closed.url(), "GET", "/to/here", &[("host", "elsewhere.example"), FOREIGN], "").await;
    assert_eq!(rebound.status, 403);
}

#[tokio::test]
async fn routes_get_the_prefix_and_the_limits() {
    let cluster = start(routes(), "path_prefix = '/shop'").await;
    let get = async |path| send(cluster.url(), "GET", path, &[], "").await;

    assert_eq!(send(cluster.url(), "POST", "/shop/carts/ann", &[ANN], "").await.status, 200);
    assert_eq!(get("/shop/to/%2Fcart").await.header("location"), "/shop/cart");
    assert_eq!(get("/shop/to/https:%2F%2Fpay.example").await.header("location"), "https://pay.example");
    assert_eq!(get("/shop").await.header("location"), "/shop/docs");
    assert_eq!(get("/shop/readyz").await.status, 200);
    assert_eq!(send(cluster.url(), "GET", "/shop/nothing", &[ANN], "").await.code(), "not-found");

    let mut connection = Connection::open(&Seams::system(), cluster.url()).await;
    assert_eq!(connection.post("/each", &[ANN], &"x".repeat((1 << 20) + 1)).await.status, 413);
    let panicked = connection.get("/panic").await;
    assert_eq!((panicked.status, panicked.json().get("outcome")), (500, None));
    assert_eq!(connection.post("/carts/ann", &[ANN], "").await.status, 200);
}

#[tokio::test]
async fn a_shutdown_waits_for_handlers() {
    let barrier = Arc::new(Barrier::new(2));
    let shared = barrier.clone();
    let slow = move |caller: Caller, id: Path<String>| async move {
        shared.wait().await;
        shared.wait().await;
        add(caller, id).await
    };
    let cluster = start(Router::new().route("/carts/{id}", post(slow)), "").await;
    let url = cluster.url().to_owned();

    let stop = async {
        barrier.wait().await;
        let release = async {
            is_closed(&url).await;
            barrier.wait().await;
        };
        tokio::join!(cluster.shutdown(), release).0.unwrap();
    };
    let (answer, ()) = tokio::join!(send(&url, "POST", "/carts/ann", &[ANN], ""), stop);
    assert_eq!(answer.text(), "user:ann");
}

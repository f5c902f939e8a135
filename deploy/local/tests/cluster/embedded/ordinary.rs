//! Code that works in a plain axum server works among a gateway's routes.

use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path, Request};
use axum::middleware::{self, Next};
use axum::response::IntoResponse;
use axum::routing::post;
use berth_gateway::{Additions, Caller, Gateway, Refusal};
use berth_shared::seam::Seams;
use berth_testkit::http::{http2, request};
use futures_util::future::join_all;
use http::Method;
use serde_json::json;
use tokio::runtime::Handle;
use tokio::sync::Barrier;

use super::routes::{ANN, STAFF, add, start};
use super::{FOREIGN, node, send};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::disallowed_methods, reason = "users' handlers know no seams")]
async fn blocked_handlers_hold_up_no_call() {
    // Each handler blocks after a command, until the commands of all others have been answered.
    let barrier = Arc::new(Barrier::new(3));
    let block = move |caller: Caller| async move {
        let command = caller.entity("counter", "a").execute("add", json!({ "by": 1 }));
        command.clone().await?;
        let rest = async {
            barrier.wait().await;
            command.await
        };
        tokio::task::block_in_place(|| Handle::current().block_on(rest))?;
        Ok::<_, Refusal>(())
    };
    let data = tempfile::tempdir().unwrap();
    let node = node(data.path(), "127.0.0.1:0").await;
    let ports = format!("listen = '127.0.0.1:0'\nadmin_listen = '127.0.0.1:0'\nnodes = ['{}']", node.address());
    let builder = Gateway::builder().config(format!("{ports}\nauth.anonymous_roles = ['write']"));
    let gateway = builder.additions(Additions::new(Router::new().route("/block", post(block)))).start().await.unwrap();
    gateway.ready().await;

    for _ in 0..10 {
        for answer in join_all((0..3).map(|_| send(gateway.address(), "POST", "/block", &[], ""))).await {
            assert_eq!(answer.status, 200, "{answer:?}");
        }
    }
}

#[tokio::test]
async fn routes_choose_limits_paths_and_protocols() {
    let length = async |body: Bytes| body.len().to_string();
    let greet = async |caller: Caller| [("grpc-status", "0".to_owned()), ("name", caller.name().to_owned())];
    let routes = Router::new()
        .route("/v1/large", post(length).layer(DefaultBodyLimit::max(3 << 20)))
        .route("/v1/usual", post(length))
        .route("/shop.Greeter/Greet", post(greet));
    let cluster = start(routes, "").await;
    for (path, bytes, status) in [("/v1/large", 3 << 20, 200), ("/v1/large", 4 << 20, 413), ("/v1/usual", 3 << 19, 413)]
    {
        assert_eq!(send(cluster.url(), "POST", path, &[], &"x".repeat(bytes)).await.status, status, "{path}");
    }

    let (seams, url) = (Seams::system(), cluster.url());
    let mut sender = http2(&seams, seams.network.connect(url.trim_start_matches("http://")).await.unwrap()).await;
    let call = request("POST", &format!("{url}/shop.Greeter/Greet"), &[ANN, ("content-type", "application/grpc")], "");
    assert_eq!(sender.send_request(call).await.unwrap().headers()["name"], "ann");
}

#[tokio::test]
async fn own_cors_layers_decide_on_cookies() {
    const PARTNER: (&str, &str) = ("origin", "https://partner.example");
    let allowing = |origin: &'static str, credentials: &'static str| {
        post(add).layer(middleware::from_fn(move |request: Request, next: Next| async move {
            let response =
                if request.method() == Method::OPTIONS { ().into_response() } else { next.run(request).await };
            ([("access-control-allow-origin", origin), ("access-control-allow-credentials", credentials)], response)
        }))
    };
    let routes = Router::new()
        .route("/trusting/{id}", allowing(PARTNER.1, "true"))
        .route("/wary/{id}", allowing(PARTNER.1, "false"))
        .route("/public/{id}", allowing("*", "true"))
        .route("/closed/{id}", post(add));
    let cluster = start(routes, "cors_origins = ['https://shop.example']").await;

    let preflight = [PARTNER, ("access-control-request-method", "POST")];
    let allowed = send(cluster.url(), "OPTIONS", "/trusting/ann", &preflight, "").await;
    assert_eq!(allowed.header("access-control-allow-origin"), PARTNER.1);
    for (path, origin, status) in [
        ("/trusting/ann", PARTNER, 200),
        ("/trusting/ann", FOREIGN, 403),
        ("/wary/ann", PARTNER, 401),
        ("/public/ann", FOREIGN, 401),
        ("/closed/ann", PARTNER, 403),
    ] {
        assert_eq!(send(cluster.url(), "POST", path, &[ANN, origin], "").await.status, status, "{path} {origin:?}");
    }
}

#[tokio::test]
async fn refusals_are_ordinary_errors() {
    async fn read(caller: Caller, id: String) -> Result<String, Refusal> {
        Ok(caller.entity("counter", id).get().await?.state_as()?)
    }
    let describe = async |caller: Caller, Path(id): Path<String>| {
        Box::<dyn std::error::Error + Send + Sync>::from(read(caller, id).await.unwrap_err()).to_string()
    };
    let cluster = start(Router::new().route("/{id}", post(describe)), "").await;
    send(cluster.url(), "POST", "/v1/entities/counter/a/add", &[STAFF, crate::JSON], r#"{"by":1}"#).await;

    assert!(send(cluster.url(), "POST", "/a", &[STAFF], "").await.text().starts_with("500 "));
    assert!(send(cluster.url(), "POST", "/b", &[STAFF], "").await.text().starts_with("404 Not Found: the entity"));
}

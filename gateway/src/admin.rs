//! The admin port: liveness, readiness, metrics, and the cluster views built from the nodes' reports. Not for clients.

use std::sync::Arc;

use axum::Router;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use berth_shared::auth::{Guard, Role, Target};
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::seam::Seams;
use berth_shared::telemetry::{self, Traceparent};
use serde::Serialize;

use crate::nodes::Connections;
use crate::operations::guard;
use crate::operations::problem::Problem;
use crate::readiness::Readiness;

#[derive(Debug)]
pub(crate) struct Admin {
    pub(crate) readiness: Readiness,
    pub(crate) metrics: telemetry::Metrics,
    pub(crate) connections: Arc<Connections>,
    pub(crate) guard: Arc<Guard>,
    /// Guard of the public port, for notices in the cluster view.
    pub(crate) public_guard: Arc<Guard>,
    /// Serves metrics without a credential.
    pub(crate) metrics_open: bool,
    pub(crate) seams: Seams,
}

pub(crate) fn router(admin: Admin) -> Router {
    let admin = Arc::new(admin);
    Router::new()
        .route("/livez", get(async || "alive\n"))
        .route("/readyz", get(ready))
        .route("/metrics", get(metrics))
        .route("/v1/cluster", get(cluster))
        .route("/v1/cluster/shards", get(shards))
        .route("/v1/cluster/hashes", get(hashes))
        .route("/v1/cluster/explain/{kind}/{id}", get(explain))
        .fallback(unknown_path)
        .method_not_allowed_fallback(wrong_method)
        .layer(middleware::from_fn_with_state(admin.clone(), check_caller))
        .with_state(admin)
}

/// Requires a credential with the read role, except for liveness, readiness and, if configured, metrics.
async fn check_caller(State(admin): State<Arc<Admin>>, request: Request, next: Next) -> Response {
    let (parts, body) = request.into_parts();
    if let Err(problem) = guard::check_framing(&parts) {
        let mut response = admin.problem(problem, &parts.uri);
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        return response;
    }
    let path = parts.uri.path();
    if matches!(path, "/livez" | "/readyz") || (path == "/metrics" && admin.metrics_open) {
        return next.run(Request::from_parts(parts, body)).await;
    }
    let allowed = guard::authenticate(&admin.guard, &parts).await.and_then(|who| {
        // All paths are read-only.
        guard::authorize(&admin.guard, &who, Role::Read, Target::Everything, &guard::about(&parts))
    });
    match allowed {
        Ok(()) => next.run(Request::from_parts(parts, body)).await,
        Err(problem) => admin.problem(problem, &parts.uri),
    }
}

async fn ready(State(admin): State<Arc<Admin>>, uri: Uri) -> Response {
    match admin.readiness.obstacle() {
        None => "ready\n".into_response(),
        Some(why) => admin.problem(Problem::new(Code::Unavailable, format!("not ready: {why}")), &uri),
    }
}

async fn metrics(State(admin): State<Arc<Admin>>, uri: Uri) -> Response {
    match admin.metrics.render() {
        Ok(page) => ([(header::CONTENT_TYPE, telemetry::Metrics::CONTENT_TYPE)], page).into_response(),
        Err(error) => {
            tracing::error!("cannot render metrics: {error}");
            admin.problem(Problem::new(Code::Unavailable, "metrics cannot be shown"), &uri)
        }
    }
}

async fn cluster(State(admin): State<Arc<Admin>>) -> Response {
    let faults = [&admin.public_guard, &admin.guard].into_iter().flat_map(|guard| guard.faults());
    let replaced = admin.connections.replacement().map(|replacement| replacement.to_string());
    let notices = replaced.into_iter().chain(faults.map(|fault| fault.to_string()));
    json(&admin.connections.gather().await.cluster().with_notices(notices))
}

async fn shards(State(admin): State<Arc<Admin>>, uri: Uri) -> Response {
    let Some(shards) = admin.connections.shards() else { return admin.unmapped(&uri) };
    json(&admin.connections.gather().await.shards(shards))
}

async fn hashes(State(admin): State<Arc<Admin>>, uri: Uri) -> Response {
    let Some(shards) = admin.connections.shards() else { return admin.unmapped(&uri) };
    json(&admin.connections.gather().await.hashes(shards))
}

/// Path parameters of `/v1/cluster/explain/{kind}/{id}`.
type Named = Result<Path<(String, String)>, PathRejection>;

async fn explain(State(admin): State<Arc<Admin>>, path: Named, uri: Uri) -> Response {
    let key = match &path {
        Ok(Path((kind, id))) => EntityKey::new(kind, id).map_err(|error| error.to_string()),
        Err(_) => Err("the percent-decoded kind or id is not valid UTF-8".to_owned()),
    };
    let key = match key {
        Ok(key) => key,
        Err(why) => return admin.problem(Problem::invalid(why), &uri),
    };
    let Some(shards) = admin.connections.shards() else { return admin.unmapped(&uri) };
    json(&admin.connections.gather().await.explain(&key, shards))
}

fn json(view: &impl Serialize) -> Response {
    // Text, numbers and lists always serialize.
    let body = serde_json::to_vec(view).unwrap_or_default();
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}

async fn unknown_path(State(admin): State<Arc<Admin>>, uri: Uri) -> Response {
    admin.problem(Problem::new(Code::NotFound, "nothing is served at this path"), &uri)
}

async fn wrong_method(State(admin): State<Arc<Admin>>, method: Method, uri: Uri) -> Response {
    let mut response =
        admin.problem(Problem::method_not_allowed("GET, HEAD", "this path supports only GET and HEAD"), &uri);
    if method == Method::OPTIONS {
        *response.status_mut() = StatusCode::NO_CONTENT;
        response.headers_mut().remove(header::CONTENT_TYPE);
        *response.body_mut() = axum::body::Body::empty();
    }
    response
}

impl Admin {
    fn unmapped(&self, uri: &Uri) -> Response {
        self.problem(Problem::new(Code::Unavailable, "no node has reported the number of shards yet; try again"), uri)
    }

    fn problem(&self, problem: Problem, uri: &Uri) -> Response {
        let trace_id = Traceparent::start(&*self.seams.random).trace_id();
        problem.into_response(uri.path(), trace_id).map(axum::body::Body::new)
    }
}

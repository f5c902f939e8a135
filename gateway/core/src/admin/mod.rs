//! The admin port: liveness, readiness, metrics, the cluster views built from the nodes' reports, splits, calls and deployments. Not for clients.
//! The paths of the console never get here.

mod activity;
pub(crate) mod clock;
mod deployment;
mod local;
mod penalties;
mod undelete;

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::rejection::{BytesRejection, PathRejection};
use axum::extract::{DefaultBodyLimit, Path, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, delete, get, post};
use axum::{Extension, Router};
use berth_shared::auth::{AUDIT, About, Guard, KeyState, Principal, Role, Target};
use berth_shared::key::{EntityKey, check_name};
use berth_shared::net::http_port::host::Hosts;
use berth_shared::net::http_port::origin::Origins;
use berth_shared::problem::Code;
use berth_shared::process::config::is_loopback;
use berth_shared::seam::Seams;
use berth_shared::telemetry::{self, Traceparent};
use berth_shared::views::calls_view::Ask;
use berth_shared::views::split_view::{Refusal, SplitRequest};
use berth_shared::views::{activity_page, undeletion_view};
use serde::Serialize;

use crate::calls;
use crate::deployments::Deployments;
use crate::diagnosis::Diagnosis;
use crate::local_nodes;
use crate::nodes::Connections;
use crate::operations::guard;
use crate::operations::problem::Problem;
use crate::readiness::Readiness;

const SPLIT: &str = "/v1/cluster/split";
const RELEASE: &str = "/v1/calls/release";
const ENDPOINTS: &str = "/v1/calls/endpoints/";
/// Limit on request bodies, far above the longest valid one.
const BODY_BYTES_MAX: usize = 1024;

#[derive(Debug)]
pub(crate) struct Admin {
    pub(crate) readiness: Readiness,
    /// The start of the process, in seconds since 1970.
    pub(crate) started_seconds: u64,
    pub(crate) metrics: telemetry::Metrics,
    pub(crate) connections: Arc<Connections>,
    pub(crate) guard: Arc<Guard>,
    pub(crate) public_guard: Arc<Guard>,
    pub(crate) diagnosis: Arc<Diagnosis>,
    pub(crate) hosts: Hosts,
    /// Serves metrics without a credential.
    pub(crate) metrics_open: bool,
    /// True if other machines can reach the port.
    pub(crate) is_exposed: bool,
    pub(crate) deployments: Arc<Deployments>,
    pub(crate) clock: clock::Movable,
    pub(crate) local_nodes: local_nodes::Link,
    pub(crate) seams: Seams,
}

pub(crate) fn router(admin: Admin) -> Router {
    let admin = Arc::new(admin);
    Router::new()
        .route("/livez", get(alive))
        .route("/readyz", get(ready))
        .route("/metrics", get(metrics))
        .route("/v1/cluster", get(cluster))
        .route("/v1/cluster/shards", get(shards))
        .route("/v1/cluster/hashes", get(hashes))
        .route("/v1/cluster/explain/{kind}/{*id}", get(explain))
        .route(SPLIT, post(split))
        .route(undeletion_view::PATH, post(undelete::answer).layer(DefaultBodyLimit::max(undelete::BODY_BYTES_MAX)))
        .route(activity_page::PATH, get(activity::list))
        .route(activity_page::BUSIEST_PATH, get(activity::busiest))
        .route("/v1/calls", get(survey_calls))
        .route(RELEASE, post(release_calls))
        .route("/v1/calls/endpoints/{name}", delete(end_calls))
        .route("/v1/penalties", get(penalties::list))
        .route("/v1/penalties/{id}", delete(penalties::lift))
        .route(
            deployment::PATH,
            get(deployment::show).put(deployment::deploy).layer(DefaultBodyLimit::max(deployment::BODY_BYTES_MAX)),
        )
        .route("/v1/deployments", get(deployment::list))
        .route("/v1/deployments/{number}", get(deployment::files))
        .route(clock::PATH, any(clock::advance))
        .route(local_nodes::PATH, any(local::answer))
        .route("/v1/local/nodes/{*action}", any(local::answer))
        .fallback(unknown_path)
        .method_not_allowed_fallback(wrong_method)
        .layer(middleware::from_fn_with_state(admin.clone(), check_caller))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .with_state(admin)
}

/// Requires a credential with the read role, except for liveness, readiness and, if configured, metrics. A change needs the
/// admin role, and web pages of other origins may not ask for one.
async fn check_caller(State(admin): State<Arc<Admin>>, request: Request, next: Next) -> Response {
    let (mut parts, body) = request.into_parts();
    if let Err(problem) = guard::check_framing(&parts) {
        let mut response = admin.problem(problem, &parts.uri);
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        return response;
    }
    let path = parts.uri.path();
    if matches!(path, "/livez" | "/readyz") || (path == "/metrics" && admin.metrics_open) {
        return next.run(Request::from_parts(parts, body)).await;
    }
    let about = guard::about(&parts);
    if admin.hosts.refuse(&parts) {
        admin.guard.note_foreign_page(&about);
        return admin.problem(Problem::foreign_host(), &parts.uri);
    }
    let is_change = match parts.method {
        Method::POST if path == undeletion_view::PATH => true,
        Method::POST => [SPLIT, RELEASE, clock::PATH].contains(&path) || path.starts_with(local_nodes::PATH),
        Method::PUT => path == deployment::PATH,
        Method::DELETE => path.starts_with(ENDPOINTS) || path.starts_with(penalties::ONE),
        _ => false,
    };
    let role = if is_change { Role::Admin } else { Role::Read };
    if role == Role::Admin && Origins::new(&[]).refuse(&parts) {
        admin.guard.note_foreign_page(&about);
        let why = "web pages may not make changes through the admin port; nothing was done";
        return admin.problem(Problem::out_of_scope(why.to_owned()), &parts.uri);
    }
    let allowed = guard::authenticate(&admin.guard, &parts).await.and_then(|who| {
        guard::authorize(&admin.guard, &who, role, Target::Everything, &about)?;
        if role == Role::Admin {
            let About { method, path, from } = about;
            tracing::info!(target: AUDIT, principal = &*who.name, method, path, from, "administrative request");
        }
        Ok(who)
    });
    match allowed {
        Ok(who) => {
            parts.extensions.insert(who);
            next.run(Request::from_parts(parts, body)).await
        }
        Err(problem) => admin.problem(problem, &parts.uri),
    }
}

/// In a one-process cluster, this port speaks for the nodes too.
async fn alive(State(admin): State<Arc<Admin>>, uri: Uri) -> Response {
    if !admin.local_nodes.get().is_some_and(|nodes| nodes.listed.borrow().iter().any(|node| node.has_hang)) {
        return "alive\n".into_response();
    }
    let why = "a command does not return, so this process needs a restart; its log names the command";
    admin.problem(Problem::new(Code::Unavailable, why), &uri)
}

async fn ready(State(admin): State<Arc<Admin>>, uri: Uri) -> Response {
    // The gateway cannot tell a wrong address from an outage, but whoever rolls it out knows that the address is new.
    let until = uri.query().and_then(|query| query.strip_prefix("new-issuers-until="));
    let Ok(until) = until.map_or(Ok(0), str::parse::<u64>) else {
        return admin.problem(Problem::new(Code::InvalidRequest, "new-issuers-until takes seconds since 1970"), &uri);
    };
    let lacks_keys = [&admin.public_guard, &admin.guard].iter().any(|guard| guard.key_state() != KeyState::Known);
    let unproven = (lacks_keys && admin.started_seconds < until)
        .then_some("the settings of an issuer are new, and have not yielded its keys yet; the log has the cause");
    match admin.readiness.obstacle().or(unproven) {
        None => "ready\n".into_response(),
        Some(why) => admin.problem(Problem::new(Code::Unavailable, format!("not ready: {why}")), &uri),
    }
}

async fn metrics(State(admin): State<Arc<Admin>>, uri: Uri) -> Response {
    admin.diagnosis.export().await;
    match admin.metrics.render() {
        Ok(page) => ([(header::CONTENT_TYPE, telemetry::Metrics::CONTENT_TYPE)], page).into_response(),
        Err(error) => {
            tracing::error!("cannot render metrics: {error}");
            admin.problem(Problem::new(Code::Unavailable, "metrics cannot be shown"), &uri)
        }
    }
}

async fn cluster(State(admin): State<Arc<Admin>>) -> Response {
    json(&admin.diagnosis.view(&mut admin.connections.gather().await))
}

async fn shards(State(admin): State<Arc<Admin>>, uri: Uri) -> Response {
    let Some(shards) = admin.connections.shards() else { return admin.unmapped(&uri) };
    json(&admin.connections.gather().await.shards(shards))
}

async fn hashes(State(admin): State<Arc<Admin>>, uri: Uri) -> Response {
    let Some(shards) = admin.connections.shards() else { return admin.unmapped(&uri) };
    json(&admin.connections.gather().await.hashes(shards))
}

async fn split(State(admin): State<Arc<Admin>>, parts: Parts, body: Result<Bytes, BytesRejection>) -> Response {
    let (may_confirm, uri) = (may_change(&admin, &parts), parts.uri);
    let body = body.map_err(|rejection| Refusal::Invalid(rejection.body_text()));
    let result = match body.and_then(|body| SplitRequest::parse(&body)) {
        Ok(request) if request.confirm && !may_confirm => {
            let why = "without admin_auth, a gateway starts a split only for callers on its own machine. Configure credentials, \
                       or use the admin port of a node; nothing was done";
            return admin.problem(Problem::out_of_scope(why.to_owned()), &uri);
        }
        Ok(request) => admin.connections.split(request).await,
        Err(refusal) => Err(refusal),
    };
    match result {
        Ok(view) => json(&view),
        Err(Refusal::Invalid(why)) => admin.problem(Problem::invalid(why), &uri),
        Err(Refusal::TooOld(why) | Refusal::Unavailable(why)) => {
            admin.problem(Problem::new(Code::Unavailable, why), &uri)
        }
    }
}

/// Operators may have opened this port to monitoring, so without credentials it takes changes only from its own machine.
fn may_change(admin: &Admin, parts: &Parts) -> bool {
    !admin.guard.is_off() || is_loopback(guard::about(parts).from)
}

async fn survey_calls(
    State(admin): State<Arc<Admin>>,
    Extension(caller): Extension<Principal>,
    parts: Parts,
) -> Response {
    let is_admin = deployment::is_trusted(&admin, &caller, &parts);
    json(&calls::survey(&admin.connections, &admin.seams, is_admin).await)
}

async fn release_calls(State(admin): State<Arc<Admin>>, parts: Parts) -> Response {
    change_calls(&admin, Ask::Release, &parts).await.unwrap_or_else(|problem| admin.problem(problem, &parts.uri))
}

async fn end_calls(
    State(admin): State<Arc<Admin>>,
    name: Result<Path<String>, PathRejection>,
    parts: Parts,
) -> Response {
    let endpoint = name.ok().map(|Path(name)| name).filter(|name| check_name(name).is_ok());
    let Some(endpoint) = endpoint else { return admin.problem(unknown_endpoint(), &parts.uri) };
    change_calls(&admin, Ask::End { endpoint }, &parts)
        .await
        .unwrap_or_else(|problem| admin.problem(problem, &parts.uri))
}

async fn change_calls(admin: &Admin, ask: Ask, parts: &Parts) -> Result<Response, Problem> {
    if !may_change(admin, parts) {
        let why = "without admin_auth, a gateway releases and ends calls only for callers on its own machine. Configure \
                   credentials, or use the admin port of a node; nothing was done";
        return Err(Problem::out_of_scope(why.to_owned()));
    }
    let view = calls::ask(&admin.connections, &admin.seams, ask.clone()).await;
    match ask {
        _ if !view.is_complete => {
            Err(Problem::new(Code::Unavailable, "a shard's owner has not finished; repeat the request"))
        }
        Ask::End { endpoint } if view.endpoints.iter().all(|known| known.name != endpoint) => Err(unknown_endpoint()),
        _ => Ok(json(&view)),
    }
}

fn unknown_endpoint() -> Problem {
    Problem::new(Code::NotFound, "there is no such endpoint; GET /v1/calls lists them")
}

/// Path parameters of `/v1/cluster/explain/{kind}/{id}`.
type EntityPath = Result<Path<(String, String)>, PathRejection>;

async fn explain(State(admin): State<Arc<Admin>>, path: EntityPath, uri: Uri) -> Response {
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
    admin.problem(
        Problem::new(
            Code::NotFound,
            "nothing is served at this path; /console/ shows the cluster, and the API is on the public port",
        ),
        &uri,
    )
}

async fn wrong_method(State(admin): State<Arc<Admin>>, method: Method, uri: Uri) -> Response {
    let problem = match uri.path() {
        SPLIT => Problem::method_not_allowed("POST", "shards are split with POST"),
        undeletion_view::PATH => Problem::method_not_allowed("POST", "entities are undeleted with POST"),
        deployment::PATH => Problem::method_not_allowed("GET, HEAD, PUT", "kinds are deployed with PUT"),
        RELEASE => Problem::method_not_allowed("POST", "calls are released with POST"),
        path if path.starts_with(ENDPOINTS) => Problem::method_not_allowed("DELETE", "calls are ended with DELETE"),
        path if path.starts_with(penalties::ONE) => {
            Problem::method_not_allowed("DELETE", "a penalty is lifted with DELETE")
        }
        _ => Problem::method_not_allowed("GET, HEAD", "this path supports only GET and HEAD"),
    };
    let mut response = admin.problem(problem, &uri);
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

//! Admin routes for the calls of the whole cluster: their state, the release after a restore, and ending them.

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use berth_shared::key;
use berth_shared::problem::Code;
use berth_shared::views::calls_view::Ask;

use super::{Admin, json};

pub(super) async fn survey(State(admin): State<Admin>) -> Response {
    json(admin.agendas.calls_in_cluster(Ask::Survey).await)
}

pub(super) async fn release(State(admin): State<Admin>, uri: Uri) -> Response {
    let view = admin.agendas.calls_in_cluster(Ask::Release).await;
    if view.is_complete {
        return json(view);
    }
    let detail = "some shards may still hold their calls, because their owner has not answered; repeat the request. If \
        another cluster has replaced this one, follow `berth status` instead";
    unavailable(&admin, detail, &uri)
}

pub(super) async fn end(State(admin): State<Admin>, name: Result<Path<String>, PathRejection>, uri: Uri) -> Response {
    let head = (StatusCode::NOT_FOUND, Code::NotFound.as_str(), "Not found");
    let unknown = || admin.problem(head, "there is no such endpoint; GET /v1/calls lists them", &uri);
    let Some(Path(name)) = name.ok().filter(|name| key::check_name(name).is_ok()) else { return unknown() };
    let view = admin.agendas.calls_in_cluster(Ask::End { endpoint: name.clone() }).await;
    if !view.is_complete {
        let detail = format!(
            "at least {} calls were ended, but a shard's owner has not finished; repeat the request",
            view.ended
        );
        return unavailable(&admin, &detail, &uri);
    }
    if view.endpoints.iter().any(|endpoint| endpoint.name == name) { json(view) } else { unknown() }
}

fn unavailable(admin: &Admin, detail: &str, uri: &Uri) -> Response {
    admin.problem((StatusCode::SERVICE_UNAVAILABLE, Code::Unavailable.as_str(), "Service unavailable"), detail, uri)
}

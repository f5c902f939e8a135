//! Admin routes for the calls of the whole cluster: their state, the release after a restore, and ending them.

use axum::Extension;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use berth_shared::key;
use berth_shared::problem::Code;
use berth_shared::views::calls_view::{Ask, EndpointView};

use super::guard::IsAdmin;
use super::{Admin, json};
use crate::shard::messaging::calls::Endpoint;

pub(super) async fn survey(State(admin): State<Admin>, Extension(IsAdmin(is_admin)): Extension<IsAdmin>) -> Response {
    let mut view = admin.agendas.calls_in_cluster(Ask::Survey).await;
    if !is_admin {
        hide_quotes(&mut view.endpoints);
    }
    json(view)
}

pub(super) fn hide_quotes(endpoints: &mut [EndpointView]) {
    for failure in endpoints.iter_mut().filter_map(|endpoint| endpoint.last_failure.as_mut()) {
        let length = Endpoint::without_quote(&failure.cause).len();
        failure.cause.truncate(length);
    }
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

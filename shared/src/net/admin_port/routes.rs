//! The routes that gateways and nodes both serve. They parse requests and format views, and leave the work to the port.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::rejection::{BytesRejection, PathRejection};
use axum::extract::{Path, State};
use axum::response::IntoResponse;
use axum::routing::{delete, get, post};
use http::request::Parts;
use http::{Uri, header};

use super::{AdminPort, Answer, Route, json};
use crate::key::{EntityKey, check_name};
use crate::problem::Code;
use crate::telemetry::Metrics;
use crate::views::split_view::{self, SplitRequest};
use crate::views::{calls_view, penalty_view};

/// The parameters of a path, or the reason why they cannot be decoded.
type Parameters<T> = Result<Path<T>, PathRejection>;

/// The common routes, and those of the program.
pub(super) fn all<P: AdminPort>() -> impl Iterator<Item = Route<P>> {
    let common = [
        ("/livez", get(alive::<P>)),
        ("/readyz", get(ready::<P>)),
        ("/metrics", get(metrics::<P>)),
        ("/v1/cluster", get(cluster::<P>)),
        ("/v1/cluster/shards", get(shards::<P>)),
        ("/v1/cluster/hashes", get(hashes::<P>)),
        ("/v1/cluster/explain/{kind}/{*id}", get(explain::<P>)),
        ("/v1/cluster/split", post(split::<P>)),
        ("/v1/calls", get(survey_calls::<P>)),
        ("/v1/calls/release", post(release_calls::<P>)),
        ("/v1/calls/endpoints/{name}", delete(end_calls::<P>)),
        ("/v1/penalties", get(list_penalties::<P>)),
        ("/v1/penalties/{id}", delete(lift_penalty::<P>)),
    ];
    common.into_iter().chain(P::own_routes())
}

/// The header `Allow` and the detail for a wrong method, at a common route or at one that only reads.
pub fn allowed_methods(path: &str) -> (&'static str, &'static str) {
    match path {
        "/v1/cluster/split" => ("POST", "shards are split with POST"),
        "/v1/calls/release" => ("POST", "calls are released with POST"),
        _ if path.starts_with("/v1/calls/endpoints/") => ("DELETE", "calls are ended with DELETE"),
        _ if path.starts_with("/v1/penalties/") => ("DELETE", "a penalty is lifted with DELETE"),
        _ => ("GET, HEAD", "this path supports only GET and HEAD"),
    }
}

/// The problem for a refused request for more shards.
pub fn refuse_split<P: AdminPort>(refusal: split_view::Refusal) -> P::Problem {
    match refusal {
        split_view::Refusal::Invalid(why) => P::problem(Code::InvalidRequest, why),
        split_view::Refusal::TooOld(why) | split_view::Refusal::Unavailable(why) => P::problem(Code::Unavailable, why),
    }
}

async fn alive<P: AdminPort>(State(port): State<Arc<P>>) -> Answer<P> {
    if port.has_hang() {
        let why = "a command does not return, so this process needs a restart; its log names the command";
        return Err(P::problem(Code::Unavailable, why.to_owned()).into());
    }
    Ok(P::ALIVE.into_response())
}

async fn ready<P: AdminPort>(State(port): State<Arc<P>>, uri: Uri) -> Answer<P> {
    port.check_ready(uri.query())?;
    Ok("ready\n".into_response())
}

async fn metrics<P: AdminPort>(State(port): State<Arc<P>>) -> Answer<P> {
    Ok(([(header::CONTENT_TYPE, Metrics::CONTENT_TYPE)], port.metrics().await?).into_response())
}

async fn cluster<P: AdminPort>(State(port): State<Arc<P>>) -> Answer<P> {
    Ok(json(&port.diagnose(port.gather().await)))
}

async fn shards<P: AdminPort>(State(port): State<Arc<P>>) -> Answer<P> {
    let shards = port.shards_to_list()?;
    Ok(json(&port.gather().await.shards(shards)))
}

async fn hashes<P: AdminPort>(State(port): State<Arc<P>>) -> Answer<P> {
    let shards = port.shards_to_list()?;
    Ok(json(&port.gather().await.hashes(shards)))
}

async fn explain<P: AdminPort>(State(port): State<Arc<P>>, path: Parameters<(String, String)>) -> Answer<P> {
    let invalid = |why| P::problem(Code::InvalidRequest, why);
    let Path((kind, id)) = path.map_err(|_| invalid("the percent-decoded kind or id is not valid UTF-8".to_owned()))?;
    let key = EntityKey::new(&kind, &id).map_err(|error| invalid(error.to_string()))?;

    let shards = port.shards()?;
    Ok(json(&port.gather().await.explain(&key, shards)))
}

async fn split<P: AdminPort>(
    State(port): State<Arc<P>>,
    parts: Parts,
    body: Result<Bytes, BytesRejection>,
) -> Answer<P> {
    let body = body.map_err(|rejection| P::problem(Code::InvalidRequest, rejection.body_text()))?;
    let request = SplitRequest::parse(&body).map_err(refuse_split::<P>)?;
    Ok(json(&port.split(request, &parts).await?))
}

async fn survey_calls<P: AdminPort>(State(port): State<Arc<P>>, parts: Parts) -> Answer<P> {
    Ok(json(&port.calls(calls_view::Ask::Survey, &parts).await?))
}

async fn release_calls<P: AdminPort>(State(port): State<Arc<P>>, parts: Parts) -> Answer<P> {
    Ok(json(&port.calls(calls_view::Ask::Release, &parts).await?))
}

async fn end_calls<P: AdminPort>(State(port): State<Arc<P>>, name: Parameters<String>, parts: Parts) -> Answer<P> {
    let unknown = || P::problem(Code::NotFound, "there is no such endpoint; GET /v1/calls lists them".to_owned());
    let Path(name) = name.ok().filter(|name| check_name(name).is_ok()).ok_or_else(unknown)?;

    let view = port.calls(calls_view::Ask::End { endpoint: name.clone() }, &parts).await?;
    if view.endpoints.iter().any(|endpoint| endpoint.name == name) { Ok(json(&view)) } else { Err(unknown().into()) }
}

async fn list_penalties<P: AdminPort>(State(port): State<Arc<P>>, parts: Parts) -> Answer<P> {
    Ok(json(&port.penalties(penalty_view::Ask::List, &parts).await?))
}

async fn lift_penalty<P: AdminPort>(State(port): State<Arc<P>>, id: Parameters<String>, parts: Parts) -> Answer<P> {
    let ask = penalty_view::Ask::Lift { id: id.map_or_default(|Path(id)| id) };
    let report = port.penalties(ask, &parts).await?;
    if report.lifted.is_none() {
        return Err(P::problem(Code::NotFound, penalty_view::NOT_FOUND.to_owned()).into());
    }
    Ok(json(&report))
}

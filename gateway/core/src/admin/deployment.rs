//! `GET` and `PUT /v1/deployment`, and `GET /v1/deployments`. Scripts are trusted code, so a caller without a credential may deploy only where no other
//! machine and no web page can be that caller.

use std::sync::Arc;

use axum::Extension;
use axum::body::Bytes;
use axum::extract::rejection::BytesRejection;
use axum::extract::{Path, State};
use axum::http::request::Parts;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use berth_shared::auth::{AUDIT, Principal};
use berth_shared::net::admin_port::{Answer, json};
use berth_shared::problem::Code;
use berth_shared::telemetry::Traceparent;
use berth_shared::views::deployment_view::{self, Mistake, Refusal};
use berth_shared::views::release_view::Proposal;
use berth_shared::views::trial_view::Progress;
use serde_json::{Map, Value, json};

use super::Admin;
use crate::deployments::{self, Halt};
use crate::operations::problem::Problem;

pub(super) const PATH: &str = "/v1/deployment";
/// Limit on the request's body. JSON escapes make modules longer.
pub(super) const BODY_BYTES_MAX: usize = 2 * deployment_view::BYTES_MAX;

const NO_CREDENTIAL: &str = "without a credential, a gateway takes deployments only if admin_listen is a loopback address, and \
    only under the name localhost or a loopback address. Configure [admin_auth] with a key that has the role admin; nothing was \
    deployed";

pub(super) async fn show(State(admin): State<Arc<Admin>>, parts: Parts) -> Response {
    let view = admin.deployments.view().await;
    json(&if admin.is_trusted(&parts) { view } else { view.without_errors() })
}

pub(super) async fn deploy(
    State(admin): State<Arc<Admin>>,
    Extension(caller): Extension<Principal>,
    parts: Parts,
    body: Result<Bytes, BytesRejection>,
) -> Answer<Admin> {
    if !admin.is_trusted(&parts) {
        return Err(Problem::out_of_scope(NO_CREDENTIAL.to_owned()).into());
    }

    let (proposal, progress) = parse(body, &parts.uri)?;
    let is_dry_run = proposal.dry_run;
    Ok(match admin.deployments.deploy_in_rounds(proposal, &caller.name, progress).await {
        Ok(view) if is_dry_run => json(&view),
        Ok(view) => {
            let number = view.deployment.as_ref().map(|deployment| deployment.number);
            tracing::info!(target: AUDIT, principal = &*caller.name, number, "kinds deployed");
            json(&view)
        }
        Err(Halt::Trying(progress)) => (StatusCode::ACCEPTED, json(&json!({ "trial": progress }))).into_response(),
        Err(Halt::Refused(Refusal::Mistake(mistake))) => refuse(&admin, &mistake, &parts.uri),
        Err(Halt::Refused(refusal)) => return Err(Problem::from(refusal).into()),
        Err(Halt::Unconfirmed(why)) => return Err(Problem::unconfirmed(why).into()),
    })
}

pub(super) async fn list(State(admin): State<Arc<Admin>>) -> Answer<Admin> {
    Ok(json(&admin.deployments.history().await.map_err(Problem::from)?))
}

/// The answer is a body for `PUT /v1/deployment`.
pub(super) async fn files(State(admin): State<Arc<Admin>>, Path(number): Path<String>, parts: Parts) -> Answer<Admin> {
    if !admin.is_trusted(&parts) {
        let why = "only a caller who may deploy gets the files; that needs the role admin".to_owned();
        return Err(Problem::out_of_scope(why).into());
    }

    let modules = admin.deployments.modules(deployments::number(&number)?).await?;
    Ok(json(&json!({ "modules": modules })))
}

/// Also returns a progress if the caller wants an answer after each round of the trial. The parameter `trial=all` asks for that.
fn parse(body: Result<Bytes, BytesRejection>, uri: &Uri) -> Result<(Proposal, Option<Progress>), Problem> {
    let body = body.map_err(|rejection| match rejection.status() {
        StatusCode::PAYLOAD_TOO_LARGE => Problem::new(Code::TooLarge, "a deployment may have 3 MiB of modules at most"),
        _ => Problem::invalid(rejection.body_text()),
    })?;

    let parsed = match uri.query().unwrap_or_default().split('&').find_map(|pair| pair.strip_prefix("trial=")) {
        None => serde_json::from_slice(&body).map(|proposal| (proposal, None)),
        Some("all") => serde_json::from_slice(&body).and_then(|mut members: Map<String, Value>| {
            let progress: Option<Progress> = serde_json::from_value(members.remove("trial").unwrap_or_default())?;
            Ok((serde_json::from_value(members.into())?, Some(progress.unwrap_or_default())))
        }),
        Some(_) => return Err(Problem::invalid("the parameter trial takes only the value all".to_owned())),
    };
    parsed.map_err(|error| {
        Problem::invalid(format!(r#"the body must be like {{"modules": {{"seat.js": "…"}}}}: {error}"#))
    })
}

fn refuse(admin: &Admin, mistake: &Mistake, uri: &Uri) -> Response {
    let Mistake { file, line, column, .. } = mistake;
    let members = [
        ("reason", json!("invalid-deployment")),
        ("file", json!(file)),
        ("line", json!(line)),
        ("column", json!(column)),
    ];
    let trace_id = Traceparent::start(&*admin.seams.random).trace_id();
    let problem = Problem::new(Code::Rejected, mistake.to_string());
    problem.log(trace_id);
    problem.into_response_with(uri.path(), trace_id, &members).map(axum::body::Body::new)
}

//! Admin routes for the penalties of commands that have hung or crashed a node: listing them, and lifting one. The nodes keep them,
//! and pass a change on to those that have not answered here.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::Uri;
use axum::http::request::Parts;
use axum::response::Response;
use berth_shared::cluster_version::ClusterVersion;
use berth_shared::problem::Code;
use berth_shared::protocol::{message, peer};
use berth_shared::round_trip::TimeLimit;
use berth_shared::views::penalty_view::{Ask, NOT_FOUND, Report};
use futures_util::future::join_all;

use super::{Admin, json, may_change};
use crate::nodes::Nodes;
use crate::operations::problem::Problem;

/// The start of the path of one penalty.
pub(super) const ONE: &str = "/v1/penalties/";
/// Time limit for the nodes' answers.
const ANSWER_MAX: TimeLimit = TimeLimit::from_secs(2).plus_trips(3);
const NO_ANSWER: &str = "no owner of a shard has answered, or all run a release without penalties; see `berth status`";

pub(super) async fn list(State(admin): State<Arc<Admin>>, uri: Uri) -> Response {
    match ask_owners(&admin, Ask::List).await {
        Some(report) => json(&report),
        None => admin.problem(Problem::new(Code::Unavailable, NO_ANSWER), &uri),
    }
}

pub(super) async fn lift(
    State(admin): State<Arc<Admin>>,
    id: Result<Path<String>, PathRejection>,
    parts: Parts,
) -> Response {
    if !may_change(&admin, &parts) {
        let why = "without admin_auth, a gateway lifts penalties only for callers on its own machine. Configure credentials, \
                   or use the admin port of a node; nothing was done";
        return admin.problem(Problem::out_of_scope(why.to_owned()), &parts.uri);
    }

    match ask_owners(&admin, Ask::Lift { id: id.map(|Path(id)| id).unwrap_or_default() }).await {
        Some(report) if report.lifted.is_some() => json(&report),
        Some(_) => admin.problem(Problem::new(Code::NotFound, NOT_FOUND), &parts.uri),
        None => admin.problem(Problem::new(Code::Unavailable, NO_ANSWER), &parts.uri),
    }
}

/// `None` if no node answers.
async fn ask_owners(Admin { connections: nodes, seams, .. }: &Admin, ask: Ask) -> Option<Report> {
    let payload = peer::encode(&message::Request::Penalties(ask)).ok()?;
    let deadline = seams.clock.now() + seams.time(ANSWER_MAX);
    let owners: BTreeSet<String> = nodes.table().owners().map(|owner| owner.address.clone()).collect();

    let able = owners.iter().filter(|address| nodes.version(address) >= Some(ClusterVersion::PENALTIES));
    let calls = able.map(|address| nodes.call(address, payload.clone(), deadline, std::future::pending()));
    let frames = join_all(calls.collect::<Vec<_>>()).await;
    Report::of(frames.iter().flatten().filter_map(|frame| match peer::decode(frame) {
        Ok(message::Response::Penalties(report)) => Some(*report),
        _ => None,
    }))
}

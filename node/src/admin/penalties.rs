//! Admin routes for the penalties of the whole cluster: listing them, and lifting one.

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use berth_shared::problem::Code;
use berth_shared::views::penalty_view::{Ask, NOT_FOUND};

use super::{Admin, json};

pub(super) async fn list(State(admin): State<Admin>, uri: Uri) -> Response {
    answer(&admin, Ask::List, &uri).await
}

pub(super) async fn lift(State(admin): State<Admin>, id: Result<Path<String>, PathRejection>, uri: Uri) -> Response {
    answer(&admin, Ask::Lift { id: id.map(|Path(id)| id).unwrap_or_default() }, &uri).await
}

async fn answer(admin: &Admin, ask: Ask, uri: &Uri) -> Response {
    let Some(penalties) = (admin.penalties)() else {
        let head = (StatusCode::SERVICE_UNAVAILABLE, Code::Unavailable.as_str(), "Unavailable");
        return admin.problem(head, "the node has not found its cluster yet", uri);
    };

    let is_lift = ask != Ask::List;
    let report = penalties.in_cluster(ask).await;
    if is_lift && report.lifted.is_none() {
        return admin.problem((StatusCode::NOT_FOUND, Code::NotFound.as_str(), "Not found"), NOT_FOUND, uri);
    }
    json(report)
}

//! The route by which an operator undoes a deletion.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::State;
use axum::extract::rejection::BytesRejection;
use axum::http::request::Parts;
use axum::response::Response;
use berth_shared::views::undeletion_view::{Ask, UndeletionView};

use super::{Admin, json, may_change};
use crate::operations::guard;
use crate::operations::problem::Problem;
use crate::undeletion;

/// Limit on the body. It has two names of entities, whose characters may be escaped.
pub(super) const BODY_BYTES_MAX: usize = 8 * 1024;

pub(super) async fn answer(
    State(admin): State<Arc<Admin>>,
    parts: Parts,
    body: Result<Bytes, BytesRejection>,
) -> Response {
    match undelete(&admin, &parts, body).await {
        Ok(view) => json(&view),
        Err(problem) => admin.problem(problem, &parts.uri),
    }
}

async fn undelete(
    admin: &Admin,
    parts: &Parts,
    body: Result<Bytes, BytesRejection>,
) -> Result<UndeletionView, Problem> {
    if !may_change(admin, parts) {
        let why = "without admin_auth, a gateway undeletes only for callers on its own machine. Configure credentials; \
                   nothing was done";
        return Err(Problem::out_of_scope(why.to_owned()));
    }

    let body = body.map_err(|rejection| Problem::invalid(rejection.body_text()))?;
    let ask: Ask = serde_json::from_slice(&body).map_err(|error| {
        Problem::invalid(format!(r#"the body must be like {{"entity":"org/acme","confirm":true}}: {error}"#))
    })?;

    let operator = guard::authenticate(&admin.guard, parts).await?;
    Box::pin(undeletion::ask(&admin.connections, &admin.seams, ask, &operator.name)).await
}

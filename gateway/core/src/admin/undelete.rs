//! The route by which an operator undoes a deletion.

use std::sync::Arc;

use axum::Extension;
use axum::body::Bytes;
use axum::extract::State;
use axum::extract::rejection::BytesRejection;
use axum::http::request::Parts;
use berth_shared::auth::Principal;
use berth_shared::net::admin_port::{Answer, json};
use berth_shared::views::undeletion_view::Ask;

use super::Admin;
use crate::operations::problem::Problem;
use crate::undeletion;

/// Limit on the body. It has two names of entities, whose characters may be escaped.
pub(super) const BODY_BYTES_MAX: usize = 8 * 1024;

pub(super) async fn answer(
    State(admin): State<Arc<Admin>>,
    Extension(operator): Extension<Principal>,
    parts: Parts,
    body: Result<Bytes, BytesRejection>,
) -> Answer<Admin> {
    if !admin.may_change(&parts) {
        let why = "without admin_auth, a gateway undeletes only for callers on its own machine. Configure credentials; \
                   nothing was done";
        return Err(Problem::out_of_scope(why.to_owned()).into());
    }

    let body = body.map_err(|rejection| Problem::invalid(rejection.body_text()))?;
    let ask: Ask = serde_json::from_slice(&body).map_err(|error| {
        Problem::invalid(format!(r#"the body must be like {{"entity":"org/acme","confirm":true}}: {error}"#))
    })?;

    Ok(json(&Box::pin(undeletion::ask(&admin.connections, &admin.seams, ask, &operator.name)).await?))
}

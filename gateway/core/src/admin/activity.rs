//! The admin route for recent decisions. They may quote any entity, so they need the role `admin`, unlike other reads.

use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use axum::http::request::Parts;
use axum::response::Response;
use berth_shared::auth::{Principal, Role, Target};
use berth_shared::net::admin_port::{Answer, json};
use berth_shared::views::activity_page::Busiest;

use super::Admin;
use crate::console::activity;
use crate::operations::guard;
use crate::operations::problem::Problem;

const NO_CREDENTIAL: &str = "without a credential, a gateway shows decisions only if admin_listen is a loopback address, \
    and only under the name localhost or a loopback address. Configure [admin_auth] with a key that has the role admin";

pub(super) async fn list(
    State(admin): State<Arc<Admin>>,
    Extension(caller): Extension<Principal>,
    parts: Parts,
) -> Answer<Admin> {
    if guard::authorize(&admin.guard, &caller, Role::Admin, Target::Everything, &guard::about(&parts)).is_err() {
        let why =
            "decisions may quote the data of entities, so they need a credential of [admin_auth] with the role admin";
        return Err(Problem::out_of_scope(why.to_owned()).into());
    }
    if !admin.is_trusted(&parts) {
        return Err(Problem::out_of_scope(NO_CREDENTIAL.to_owned()).into());
    }

    Ok(json(&activity::survey(&admin.connections, &admin.seams, parts.uri.query()).await?))
}

/// Others than administrators get an empty list. A refusal would fill the audit log, because `berth status` always asks.
pub(super) async fn busiest(State(admin): State<Arc<Admin>>, parts: Parts) -> Response {
    if !admin.is_trusted(&parts) {
        return json(&Busiest::default());
    }
    json(&Busiest { roots: activity::busiest(&admin.connections, &admin.seams).await })
}

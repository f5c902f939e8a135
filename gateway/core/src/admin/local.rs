//! The routes below `/v1/local/nodes`, which list and change the nodes of a one-process cluster. On any other gateway they do not
//! exist.

use std::sync::Arc;

use axum::extract::State;
use axum::http::Method;
use axum::http::request::Parts;
use berth_shared::net::admin_port::{Answer, json, unknown_path};

use super::Admin;
use crate::local_nodes::{LocalNodeList, PATH};
use crate::operations::problem::Problem;

pub(super) async fn answer(State(admin): State<Arc<Admin>>, parts: Parts) -> Answer<Admin> {
    let (nodes, path) =
        admin.local_nodes.get().zip(parts.uri.path().strip_prefix(PATH)).ok_or_else(unknown_path::<Admin>)?;
    if path.is_empty() && matches!(parts.method, Method::GET | Method::HEAD) {
        return Ok(json(&LocalNodeList { nodes: nodes.list() }));
    }

    if parts.method == Method::POST && !admin.may_change(&parts) {
        let why = "without admin_auth, nodes are changed only for callers on the cluster's own machine. Run the command there, or \
                   configure credentials; nothing was done";
        return Err(Problem::out_of_scope(why.to_owned()).into());
    }
    Ok(json(&nodes.change(&parts.method, path).await?))
}

//! The routes below `/v1/local/nodes`, which list and change the nodes of a one-process cluster. On any other gateway they do not
//! exist.

use std::sync::Arc;

use axum::extract::State;
use axum::http::Method;
use axum::http::request::Parts;
use axum::response::Response;

use super::{Admin, json, may_change, unknown_path};
use crate::local_nodes::{LocalNodeList, PATH};
use crate::operations::problem::Problem;

pub(super) async fn answer(State(admin): State<Arc<Admin>>, parts: Parts) -> Response {
    let (Some(nodes), Some(path)) = (admin.local_nodes.get(), parts.uri.path().strip_prefix(PATH)) else {
        return unknown_path(State(admin), parts.uri).await;
    };
    if path.is_empty() && matches!(parts.method, Method::GET | Method::HEAD) {
        return json(&LocalNodeList { nodes: nodes.list() });
    }

    if parts.method == Method::POST && !may_change(&admin, &parts) {
        let why = "without admin_auth, nodes are changed only for callers on the cluster's own machine. Run the command there, or \
                   configure credentials; nothing was done";
        return admin.problem(Problem::out_of_scope(why.to_owned()), &parts.uri);
    }
    match nodes.change(&parts.method, path).await {
        Ok(node) => json(&node),
        Err(problem) => admin.problem(problem, &parts.uri),
    }
}

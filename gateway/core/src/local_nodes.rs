//! The gateway's link to the nodes of a one-process cluster, through which the admin port and the console list and change them. The
//! program that embeds the gateway makes the changes, and `berth-gateway` has no such link. Callers are authorized elsewhere.

use std::sync::{Arc, OnceLock, Weak};

use berth_shared::problem::Code;
use http::Method;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};

use crate::nodes::Connections;
use crate::operations::problem::Problem;

/// Path of the nodes on the admin port.
pub const PATH: &str = "/v1/local/nodes";

#[derive(Debug)]
pub struct LocalNodes {
    /// All nodes, including those that do not run.
    pub listed: watch::Receiver<Vec<LocalNode>>,
    /// The receiver makes one change after another, and completes it even if its caller has left.
    pub changes: mpsc::Sender<NodeRequest>,
}

/// Empty unless the nodes run in the gateway's process.
pub(crate) type Link = Arc<OnceLock<LocalNodes>>;

/// A change, and the channel for the node as it is afterwards.
pub type NodeRequest = (NodeChange, oneshot::Sender<Result<LocalNode, NodeRefusal>>);

/// The answer of `GET /v1/local/nodes`.
#[derive(Debug, Serialize, Deserialize)]
pub struct LocalNodeList {
    pub nodes: Vec<LocalNode>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LocalNode {
    /// Such as `node-2`.
    pub name: String,
    /// The peer address, as in the cluster's views.
    pub address: String,
    pub state: LocalState,
    /// True if the node has all its replicas, and they serve.
    pub is_ready: bool,
    /// True while a command does not return on the node. It is only for `/livez`.
    #[serde(skip)]
    pub has_hang: bool,
    /// `None` unless the node runs.
    pub admin_url: Option<String>,
    /// The cause of [`LocalState::Failed`].
    pub error: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LocalState {
    Running,
    Draining,
    Killed,
    /// An error has stopped the node.
    Failed,
}

/// A change of the nodes. The names are unchecked text of the caller.
#[derive(Debug)]
pub enum NodeChange {
    Add,
    Drain(String),
    Kill(String),
    Start(String),
}

/// Why a change is refused, with a text for the caller.
#[derive(Debug)]
pub enum NodeRefusal {
    Unknown(String),
    /// The change makes no sense in the present state of the nodes.
    NotNow(String),
    /// The node did not start.
    Failed(String),
}

impl LocalNodes {
    pub(crate) fn list(&self) -> Vec<LocalNode> {
        self.listed.borrow().clone()
    }

    /// Makes the change that a request asks for. `path` is the part after that of all nodes: empty, or such as `/node-2/kill`.
    pub(crate) async fn change(&self, method: &Method, path: &str) -> Result<LocalNode, Problem> {
        let change = match path.split('/').collect::<Vec<_>>()[..] {
            [""] => NodeChange::Add,
            ["", name, "drain"] => NodeChange::Drain(name.to_owned()),
            ["", name, "kill"] => NodeChange::Kill(name.to_owned()),
            ["", name, "start"] => NodeChange::Start(name.to_owned()),
            _ => return Err(Problem::new(Code::NotFound, "a node's actions are NAME/drain, NAME/kill and NAME/start")),
        };
        if method != Method::POST {
            let allowed = if path.is_empty() { "GET, HEAD, POST" } else { "POST" };
            return Err(Problem::method_not_allowed(allowed, "nodes are changed with POST"));
        }

        let (answer, answered) = oneshot::channel();
        // A change that cannot be sent drops `answer`.
        drop(self.changes.send((change, answer)).await);
        match answered.await {
            Ok(Ok(node)) => Ok(node),
            Ok(Err(NodeRefusal::Unknown(why))) => Err(Problem::new(Code::NotFound, why)),
            Ok(Err(NodeRefusal::NotNow(why))) => Err(Problem::new(Code::Rejected, why)),
            Ok(Err(NodeRefusal::Failed(why))) => Err(Problem::new(Code::Internal, why)),
            Err(_) => Err(Problem::new(Code::Unavailable, "the cluster is stopping")),
        }
    }
}

/// Keeps the gateway's seeds equal to the listed nodes, so that it misses a killed node for good, and a drained one not at all.
pub(crate) async fn follow_as_seeds(mut listed: watch::Receiver<Vec<LocalNode>>, connections: Weak<Connections>) {
    while listed.changed().await.is_ok() {
        let addresses: Vec<String> = listed.borrow_and_update().iter().map(|node| node.address.clone()).collect();
        let Some(connections) = connections.upgrade() else { return };
        connections.replace_seeds(&addresses);
    }
}

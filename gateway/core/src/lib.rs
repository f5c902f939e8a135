//! The core of Berth's gateway, which forwards each request to the node that owns its entity. It learns the shard map
//! from the nodes. A request passes these rooms in order:
//!
//! `http_port` of the shared crate (connections) → `edge` (CORS, compression) → `api` (paths, headers, responses), or `grpc` in
//! place of both → `operations` (rules that both share) → `admission` (limits) → `forward` (attempts and their verdicts) →
//! `router` (key → shard → owner) → `nodes` (peer connections). For agents, `mcp` takes the place of `api`. The admin port is
//! served by `admin` and `console`.
//!
//! The routes and layers of a user's program come after `edge`, as an [`extension`]. They are in the crate `berth-gateway`, because
//! this one must not depend on Berth's client, which may depend on the entity crate. Users name only `berth-gateway`.

mod admin;
mod admission;
mod api;
mod app;
mod asking;
mod calls;
mod config;
mod console;
mod deployments;
mod diagnosis;
mod edge;
pub mod extension;
mod failed_commands;
mod forward;
pub mod grpc;
mod issuers;
mod local_nodes;
mod mcp;
mod metrics;
mod nodes;
mod operations;
mod outcomes;
mod readiness;
mod router;
mod served_by;
mod traffic;
mod undeletion;

pub use admin::admin_paths;
pub use admin::clock::{ClockRefusal, MovableClock};
pub use app::{Handle, start, start_with};
pub use config::Config;
pub use console::runbooks::runbook;
pub use local_nodes::{
    LocalNode, LocalNodeList, LocalNodes, LocalState, NodeChange, NodeRefusal, NodeRequest, PATH as LOCAL_NODES_PATH,
};

#[cfg(any(test, fuzzing))]
pub use api::fuzz;

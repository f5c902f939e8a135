//! Berth's gateway: a stateless front end that forwards each request to the node that owns its entity. It learns the shard map
//! from the nodes. A request passes these rooms in order:
//!
//! `http_port` of the shared crate (connections) → `edge` (CORS, compression) → `api` (paths, headers, responses), or `grpc` in
//! place of both → `operations` (rules that both share) → `admission` (limits) → `forward` (attempts and their verdicts) →
//! `router` (key → shard → owner) → `nodes` (peer connections). For agents, `mcp` takes the place of `api`. The admin port is
//! served by `admin` and `console`.
//!
//! A user's program starts a [`Gateway`] of its own, whose [`Additions`] come after `edge`. These, the items that they name, and
//! [`grpc::protobuf`] are the public interface. Everything else is public for this repository only, and changes freely.

mod additions;
mod admin;
mod admission;
mod api;
mod app;
mod calls;
mod config;
mod console;
mod deployments;
mod diagnosis;
mod edge;
mod embedded;
mod failed_commands;
mod forward;
pub mod grpc;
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

pub use additions::{Additions, Caller, Next, Refusal, User};
#[doc(hidden)]
pub use admin::clock::{ClockRefusal, MovableClock};
#[doc(hidden)]
pub use app::{Handle, start, start_with};
#[doc(inline)]
pub use berth_shared::process::embedding::Error;
#[doc(hidden)]
pub use config::Config;
pub use embedded::{Builder, Gateway};
#[doc(hidden)]
pub use local_nodes::{
    LocalNode, LocalNodeList, LocalNodes, LocalState, NodeChange, NodeRefusal, NodeRequest, PATH as LOCAL_NODES_PATH,
};

#[cfg(any(test, fuzzing))]
pub use api::fuzz;

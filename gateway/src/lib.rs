//! Berth's gateway: a stateless front end that forwards each request to the node that owns its entity. The crate
//! `berth-gateway-core` does that work. This one adds the parts that need Berth's client, and the program.
//!
//! A user's program starts a [`Gateway`] of its own, with its routes and layers as [`Additions`]. These, the items that they name,
//! and [`grpc::protobuf`] are the public interface. Everything else is public for this repository only, and changes freely.

mod additions;
mod embedded;

#[doc(hidden)]
pub use additions::start_with;
pub use additions::{Additions, Caller, Next, Refusal, User};
#[doc(inline)]
pub use berth_gateway_core::grpc;
#[doc(hidden)]
pub use berth_gateway_core::{
    ClockRefusal, Config, Handle, LOCAL_NODES_PATH, LocalNode, LocalNodeList, LocalNodes, LocalState, MovableClock,
    NodeChange, NodeRefusal, NodeRequest, admin_paths, runbook, start,
};
#[doc(inline)]
pub use berth_shared::process::embedding::Error;
pub use berth_shared::telemetry::Export;
pub use embedded::{Builder, Gateway};

#[cfg(fuzzing)]
pub use berth_gateway_core::fuzz;

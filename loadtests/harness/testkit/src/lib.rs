//! Starts clusters in one process, for tests: `TestCluster::nodes(3).with_gateway().start().await`. It also exports all of
//! `berth-testkit-base`, which crates below the node use directly.

mod builder;
mod clock;
mod cluster;

pub use berth_gateway::Config as GatewayConfig;
pub use berth_testkit_base::*;
pub use builder::Builder;
pub use clock::SteppedClock;
pub use cluster::{GATEWAY, Machine, TestCluster, start_node};

//! Makes the next plan when members join, leave or die. It runs on every node that hosts the system shard, and is active on the
//! leader of that shard's group. [`decide`] selects the candidates and decides when a plan is due; [`run`] computes it and has
//! the system shard adopt it. Its inputs are gossip and connections, which are only hints: a plan based on wrong ones moves
//! shards without need, but every move is safe. [`growth`] decides when the cluster doubles its shards by itself, and
//! [`command`] judges an operator's request for that. [`load`] shifts shards away from hot nodes, by the
//! [`usage`] that they report. [`raising`] decides when shards get more replicas.

mod balancing;
pub mod command;
pub mod decide;
mod forecast;
pub mod growth;
pub mod load;
pub mod raising;
mod run;
#[cfg(test)]
pub(crate) mod tests;
pub mod usage;

pub use balancing::{AskUsage, Balance};
pub use run::{Connected, Planner};

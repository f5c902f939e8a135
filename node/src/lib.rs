//! Berth's node, as a library and a program. It owns shards of event-sourced entities: it decides their commands, and journals
//! and applies their events. A program with its own kinds passes them to [`main_with`]; see `examples/own_kind`.
//!
//! [`entity`] and [`main_with`] are the public interface. Everything else is public for this repository only, and changes freely.

#[doc(hidden)]
pub mod admin;
#[doc(hidden)]
pub mod app;
#[doc(hidden)]
pub mod archive;
#[doc(hidden)]
pub mod cluster;
#[doc(hidden)]
pub mod config;
#[doc(hidden)]
pub mod disk;
pub mod entity;
mod fatal;
mod hex_ids;
#[doc(hidden)]
pub mod journal;
#[doc(hidden)]
pub mod metrics;
mod program;
#[doc(hidden)]
pub mod raft;
#[doc(hidden)]
pub mod record;
#[doc(hidden)]
pub mod recovery;
#[doc(hidden)]
pub mod replica_files;
#[doc(hidden)]
pub mod report;
#[doc(hidden)]
pub mod service;
#[doc(hidden)]
pub mod shard;
#[doc(hidden)]
pub mod store;
#[doc(hidden)]
pub mod threads;
#[doc(hidden)]
pub mod transport;

#[cfg(test)]
#[path = "../../loadtests/fuzz/replay.rs"]
mod replay;

pub use program::main_with;

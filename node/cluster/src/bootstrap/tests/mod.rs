//! Tests of bootstrap: the decisions alone, and whole nodes on an in-memory network.
//!
//! These tests were seen to fail without each of these rules: an acceptance is on disk before others hear of it; an acceptance
//! is never withdrawn for another record; a node joins after all members have accepted, not after a majority.

mod deciding;
mod init;
mod lines;
mod machines;
mod names;
mod room;
mod running;
mod shards;

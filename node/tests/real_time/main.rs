//! Tests of the node that need real threads, processes or time.

#[path = "../support/mod.rs"]
mod support;

mod process;
mod threads;

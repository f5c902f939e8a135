//! One replica without consensus: its state machine, and its journal and store through power cuts, deletions and snapshots.

// The kinds of the example are written as a user writes them.
extern crate self as berth_node;
use berth_node_entity as entity;

#[path = "../../../../loadtests/harness/programs/next_release/after.rs"]
#[expect(unreachable_pub, reason = "a kind reads the same here as in a library of kinds")]
mod after;
#[path = "../../../../loadtests/harness/programs/next_release/before.rs"]
#[expect(unreachable_pub, reason = "a kind reads the same here as in a library of kinds")]
mod before;
mod crash;
mod deletion;
mod derived;
mod install;
mod keys;
mod machine;
mod seeds;
mod splitting;
mod warming;

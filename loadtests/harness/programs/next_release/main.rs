//! A kind in two releases that run side by side during a rolling update, and back: `before.rs` and `after.rs`.
//! `STOCK_RELEASE=before cargo run -p berth-node --example next_release` starts a node of the first release; without the variable it
//! is one of the next.
//! `node/tests/whole/releases.rs` updates a cluster from one to the other and back.

#[expect(unreachable_pub, reason = "a kind reads the same here as in a library of kinds")]
mod after;
#[expect(unreachable_pub, reason = "a kind reads the same here as in a library of kinds")]
mod before;

use std::process::ExitCode;

use berth_node::entity::Registry;

fn main() -> ExitCode {
    if std::env::var_os("STOCK_RELEASE").is_some_and(|release| release == "before") {
        berth_node::main_with(|| Registry::built_in().add(before::Stock))
    } else {
        berth_node::main_with(|| Registry::built_in().add(after::Stock))
    }
}

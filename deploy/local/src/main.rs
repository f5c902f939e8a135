//! The program `berth`: a one-process cluster with the example kinds.

use std::process::ExitCode;

use berth_node::entity::Registry;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    berth_local::main_with(|| Ok(Registry::all_examples()))
}

//! The program `berth`: a one-process cluster with the example kinds.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    berth_local::main_with_examples()
}

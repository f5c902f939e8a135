//! A node for production. It takes the place of `berth-node`, and has the same settings.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    berth_node::main_with(kinds::registry)
}

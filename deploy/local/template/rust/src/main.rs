//! A whole cluster in one process, for development. It has the options and subcommands of `berth`.

fn main() -> std::process::ExitCode {
    berth_local::main_with(kinds::registry)
}

//! A node with the example kinds. `test_poison.py` compiles this file with `panic = "abort"`.

fn main() -> std::process::ExitCode {
    berth_node::main_with(|| Ok(berth_node::entity::Registry::all_examples()))
}

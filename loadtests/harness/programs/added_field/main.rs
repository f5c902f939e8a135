//! A node whose kinds gain a field in their second release, which `TAB_RELEASE=2` selects. A sample in
//! `deploy/local/tests/released` has their data, so their names and schemas must not change.

mod tabs;

use std::process::ExitCode;

use berth_node::entity;

fn main() -> ExitCode {
    let has_tips = std::env::var_os("TAB_RELEASE").is_some_and(|release| release == "2");
    berth_node::main_with(move || if has_tips { tabs::with_tips::kinds() } else { tabs::without_tips::kinds() })
}

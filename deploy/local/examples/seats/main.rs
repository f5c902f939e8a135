//! A seat map with holds that expire. `cargo run --release --example seats -- --ephemeral` serves the kind and its page.

mod seat;

use berth_node::entity::Registry;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const PAGE: &[(&str, &str)] = &[
    ("index.html", include_str!("index.html")),
    ("page.js", include_str!("page.js")),
    ("style.css", include_str!("style.css")),
];

fn main() -> std::process::ExitCode {
    berth_local::main_with_page(|| Registry::new().add(seat::Seat), PAGE)
}

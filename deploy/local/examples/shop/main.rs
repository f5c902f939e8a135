//! A shop without a backend. README.md says how to start it.
//!
//! The program is a one-process cluster like `berth`. With `SHOP_ROLE=node` it is one node like `berth-node`.

mod kinds;
mod provider;
mod settings;

use std::process::ExitCode;

use berth_shared::seam::Seams;
use settings::Settings;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    match std::env::var("SHOP_ROLE").as_deref() {
        Ok("node") => berth_node::main_with_settings(Settings::kinds),
        Ok(other) => {
            eprintln!("shop: SHOP_ROLE is {other:?}; set it to \"node\", or remove it for a one-process cluster");
            ExitCode::FAILURE
        }
        Err(_) => run_locally(),
    }
}

fn run_locally() -> ExitCode {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.expect("a thread for the provider can be started");
    // The provider serves until this is dropped.
    let mut port = None;
    berth_local::main_with_settings(|settings: Settings| {
        let is_rehearsal = std::env::args_os().nth(1).is_some_and(|word| word == "rehearse");
        if let Some(address) = settings.provider_listen.as_ref().filter(|_| !is_rehearsal) {
            let started = runtime.block_on(async { provider::start(address, &Seams::system()).await });
            port = Some(started.unwrap_or_else(|error| {
                eprintln!("shop: the provider cannot listen on {address} (app.provider_listen): {error}");
                std::process::exit(1)
            }));
        }
        settings.kinds()
    })
}

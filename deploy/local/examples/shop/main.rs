//! A shop without a backend. README.md says how to start it.
//!
//! The program is a one-process cluster like `berth`. With `SHOP_ROLE=node` it is one node like `berth-node`. With
//! `SHOP_ROLE=provider` it is only the provider, for the kinds in TypeScript.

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
        Ok("provider") => run_provider(),
        Ok(other) => {
            eprintln!(
                "shop: SHOP_ROLE is {other:?}; set it to \"node\" or \"provider\", or remove it for a one-process cluster"
            );
            ExitCode::FAILURE
        }
        Err(_) => run_locally(),
    }
}

fn run_provider() -> ExitCode {
    const ADDRESS: &str = "127.0.0.1:9000";
    let serve = async {
        let _port = provider::start(ADDRESS, &Seams::system()).await?;
        println!("The provider listens on {ADDRESS}. Ctrl-C stops.");
        tokio::signal::ctrl_c().await
    };
    match tokio::runtime::Builder::new_current_thread().enable_all().build().and_then(|runtime| runtime.block_on(serve))
    {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("shop: the provider cannot listen on {ADDRESS}: {error}");
            ExitCode::FAILURE
        }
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

//! The gateway program: configuration, telemetry and signals.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use berth_gateway::Config;
use berth_shared::process::cause::in_one_line;
use berth_shared::process::config;
use berth_shared::process::open_files;
use berth_shared::process::private;
use berth_shared::seam::Seams;
use berth_shared::telemetry::{self, Metrics};
use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Routes HTTP requests to the nodes that own the entities.
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    /// Configuration file in TOML; `config/gateway.toml` describes the keys. Default: the file named by BERTH_CONFIG, or
    /// built-in defaults. Environment variables BERTH_… override keys.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

fn main() -> ExitCode {
    match run(Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            telemetry::print_last_line(&format!("berth-gateway: {}", in_one_line(&*error)));
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: Arguments) -> anyhow::Result<()> {
    let file = arguments.config.or_else(|| config::file_from_environment(config::PREFIX));
    let config: Config = config::load(file.as_deref(), config::PREFIX)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().context("cannot start threads")?;
    runtime.block_on(serve(config, file))
}

async fn serve(mut config: Config, file: Option<PathBuf>) -> anyhow::Result<()> {
    let seams = Seams::system_with_dns(config.dns_servers());
    let instance = telemetry::instance_at(&config.listen);
    let telemetry = telemetry::init(&config.telemetry, "berth-gateway", &instance, &seams).await?;
    config.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
    private::warn_if_config_is_open(file, &seams).await;
    config.connections_max = open_files::connections(config.connections_max, open_files::raise());
    let metrics = Metrics::new(&[("role", "gateway")])?;
    let mut terminate = signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?;
    let gateway = berth_gateway::start(config, seams.clone(), telemetry.tracing(), metrics).await?;
    let is_told = tokio::select! {
        _ = terminate.recv() => true,
        interrupted = tokio::signal::ctrl_c() => interrupted.map(|()| false).context("cannot listen for Ctrl-C")?,
    };
    if is_told {
        // A second signal ends the wait.
        tokio::select! {
            () = gateway.leave() => {}
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
    }
    gateway.shutdown().await;
    telemetry.shutdown(seams.spawner).await;
    Ok(())
}

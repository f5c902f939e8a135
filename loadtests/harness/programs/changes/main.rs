//! A node with ten kinds in two releases, for the generated test in `loadtests/scenarios/changes`. Its settings choose
//! the release, and whether the kinds have a retention.
//!
//! It does not use `main_with`, because no setting makes a node remove old events as often as the test needs.

mod after;
mod before;
mod item;
mod names;

use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use tokio::signal::unix::{SignalKind, signal};

use berth_node::app;
use berth_node::cluster::membership::Chitchat;
use berth_node::config::Config;
use berth_node::disk::DirectoryDisk;
use berth_node::entity::Registry;
use berth_node::threads::Threads;
use berth_shared::process::config;
use berth_shared::seam::Seams;
use berth_shared::telemetry;

const TRIM_INTERVAL: Duration = Duration::from_secs(1);

/// The table `[app]` of the configuration.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    is_changed: bool,
    has_retention: bool,
    /// Chooses the kinds of `names.rs` instead.
    names: Option<names::Release>,
}

fn main() -> anyhow::Result<()> {
    let settings: Settings = config::load_app(None, config::PREFIX)?;
    let registry = match (settings.names, settings.is_changed, settings.has_retention) {
        (Some(release), ..) => names::kinds(release),
        (None, false, false) => before::kinds::<false>(),
        (None, false, true) => before::kinds::<true>(),
        (None, true, false) => after::kinds::<false>(),
        (None, true, true) => after::kinds::<true>(),
    }?;

    let mut config: Config = config::load(None, config::PREFIX)?;
    config.store.forced_trim_interval = Some(TRIM_INTERVAL);

    let threads = Threads::start(config.consensus_threads)?;
    let seams = threads.seams(Seams::system_with_dns(config.dns_servers()));
    threads.run(serve(config, registry, seams))
}

/// Runs the node until it has been drained, or has handed over its shards after SIGTERM.
async fn serve(config: Config, registry: Registry, seams: Seams) -> anyhow::Result<()> {
    let telemetry = telemetry::init(&config.telemetry, "berth-node", config.address(), &seams).await?;
    let disk = Arc::new(DirectoryDisk::open(&config.data_dir)?);
    let mut terminate = signal(SignalKind::terminate())?;
    let node = app::start(config, registry, disk, Arc::new(Chitchat), seams, telemetry.tracing()).await?;

    tokio::select! {
        biased;
        () = node.ended() => {}
        () = node.left() => {}
        _ = terminate.recv() => node.hand_over().await,
    }
    Ok(node.shutdown().await?)
}

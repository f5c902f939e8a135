//! The options of the local cluster.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use berth_node::config::ShardConfig;
use berth_shared::process::config::{ByteSize, Validate};
use berth_shared::telemetry;
use clap::Parser;

/// Levels of log lines by default: `info` for the user's own crates and scripts, and only warnings from Berth and its libraries. A name
/// stands for all that begin with it, so `berth` alone would also quieten a crate such as `berth_shop`.
pub(crate) const LOG_FILTER: &str = "info,berth_gateway=warn,berth_node=warn,berth_node_script=info,berth_shared=warn,chitchat=warn,\
    hickory=warn,object_store=warn,opentelemetry=warn,openraft=error,openraft::core::heartbeat=off";
/// Maximum number of nodes in one process. Their peer ports are consecutive, and their admin ports lie above all of them.
pub(crate) const NODES_MAX: u16 = 64;

#[derive(Clone, Debug, Parser)]
pub(crate) struct Arguments {
    /// Serve the kinds in TypeScript from this folder, in place of the example kinds, and reload them on save.
    #[arg(long, value_name = "FOLDER")]
    pub(crate) kinds: Option<PathBuf>,
    /// Run the kinds in TypeScript that the data has, and accept `berth deploy`. It sets node.scripts.enabled.
    #[arg(long, conflicts_with = "kinds")]
    pub(crate) scripts: bool,
    /// Serve this folder as a web page that may call the API. By default, the folder "page" beside that of --kinds, if it exists.
    #[arg(long, value_name = "FOLDER", requires = "kinds")]
    pub(crate) page: Option<PathBuf>,
    /// Write the client's types to this file after each save. By default, to the page's kinds.d.ts, if Berth has generated that.
    #[arg(long, value_name = "FILE", requires = "kinds")]
    pub(crate) types: Option<PathBuf>,
    /// Folder for the data, with a subfolder for each node.
    #[arg(long, value_name = "DIR", default_value = crate::nearby::DATA)]
    pub(crate) data: PathBuf,
    /// Keep data in a temporary folder that is removed at the end.
    #[arg(long, conflicts_with = "data")]
    pub(crate) ephemeral: bool,
    /// Run a cluster for tests: one node, temporary data, free ports, and a clock that POST /v1/clock moves. It prints its addresses
    /// as a line of JSON once it is ready, and stops when its standard input closes.
    #[arg(long, conflicts_with_all = ["data", "nodes", "archive", "page", "page_port", "types"])]
    pub(crate) fixture: bool,
    /// Number of nodes, 1 to 64; a new cluster has 3. A restart keeps the nodes of the data, and adds more to reach this number.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    pub(crate) nodes: Option<u16>,
    /// Number of shards when the data folder is first used, 1 to 16384; only `berth split` then adds more. By default, twice the
    /// number of nodes and at least 6, and more as the data grows.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=16_384))]
    pub(crate) shards: Option<u16>,
    /// Let web pages from this origin call the API, such as `http://localhost:3000`, or "*" for all. May be repeated.
    #[arg(long, value_name = "ORIGIN", value_parser = cors_origin)]
    pub(crate) cors_origin: Vec<String>,
    /// Let browsers reach the cluster under this host name, as through a proxy, or "*" for all. Names of loopback are always
    /// allowed. May be repeated.
    #[arg(long, value_name = "NAME", value_parser = allowed_host)]
    pub(crate) allowed_host: Vec<String>,
    /// TOML file with further settings: those of config/node.toml in the table "node", those of config/gateway.toml in the
    /// table "gateway", and the program's own in the table "app".
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// IP address of the REST API, the admin port and the page, such as 0.0.0.0 in a container. Beyond loopback, requests need
    /// a key, unless --config sets other credentials. It is BERTH_TOKEN, or else a new one, which is printed.
    #[arg(long, value_name = "ADDRESS", default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST), value_parser = ip_address)]
    pub(crate) listen: IpAddr,
    /// Port of the REST API; 0 picks a free port.
    #[arg(long, value_name = "P", default_value_t = 8080, default_value_if("fixture", "true", "0"))]
    pub(crate) gateway_port: u16,
    /// Port of the console, and of the gateway's health and metrics; 0 picks a free port.
    #[arg(long, value_name = "P", default_value_t = 8090, default_value_if("fixture", "true", "0"))]
    pub(crate) admin_port: u16,
    /// Port of the web page, by default 3000; 0 picks a free port.
    #[arg(long, value_name = "P")]
    pub(crate) page_port: Option<u16>,
    /// Peer port of the first node; further nodes count up from it. A node's admin port is 90 higher. 0 picks free ports.
    #[arg(long, value_name = "P", default_value_t = 0, value_parser = clap::value_parser!(u16).range(0..=65_000))]
    pub(crate) node_port: u16,
    /// Memory for entities per node; beyond it, the least recently used are evicted. By default, 256MiB.
    #[arg(long, value_name = "SIZE", value_parser = resident_cap)]
    pub(crate) resident_cap: Option<ByteSize>,
    /// Object storage or a folder for a copy of all data, such as s3://BUCKET/FOLDER. If the data folder is empty, the cluster
    /// is restored from it.
    #[arg(long, value_name = "URL")]
    pub(crate) archive: Option<String>,
    /// Log filter: a level, or levels by module such as "info,berth_node_storage=debug".
    #[arg(long, value_name = "FILTER", default_value = LOG_FILTER, value_parser = log_filter)]
    pub(crate) log: String,
}

fn ip_address(text: &str) -> Result<IpAddr, String> {
    let remedy =
        "expected an IP address such as 0.0.0.0 or ::, without a port; --gateway-port and --admin-port set those";
    text.parse().map_err(|_| remedy.to_owned())
}

fn resident_cap(text: &str) -> Result<ByteSize, String> {
    let size = text.parse().map_err(|error: berth_shared::process::config::UnitError| error.to_string())?;
    let config = ShardConfig { resident_bytes_max: size, ..ShardConfig::default() };
    config.validate().map(|()| size).map_err(|error| error.to_string())
}

fn cors_origin(text: &str) -> Result<String, String> {
    let config = berth_gateway::Config { cors_origins: vec![text.to_owned()], ..berth_gateway::Config::default() };
    if config.validate().is_ok() && config.warnings().is_empty() {
        return Ok(text.to_owned());
    }
    Err("expected \"*\", or a scheme, a host and an optional port, such as http://localhost:3000".to_owned())
}

fn allowed_host(text: &str) -> Result<String, String> {
    let config = berth_gateway::Config { allowed_hosts: vec![text.to_owned()], ..berth_gateway::Config::default() };
    config.validate().map(|()| text.to_owned()).map_err(|error| error.to_string())
}

fn log_filter(text: &str) -> Result<String, String> {
    let config = telemetry::Config { filter: text.to_owned(), ..telemetry::Config::default() };
    config.validate().map(|()| config.filter).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::*;

    #[test]
    fn the_default_log_shows_only_the_users_info() {
        let filter: Targets = LOG_FILTER.parse().unwrap();
        let shows = |target: &&str| filter.would_enable(target, &Level::INFO);
        assert!(["shop::cart", "berth_shop", "berth_node_script::log"].iter().all(shows));
        assert!(
            !["berth_node::app", "berth_node_raft", "berth_gateway_core::app", "berth_shared", "chitchat"]
                .iter()
                .any(shows)
        );
    }
}

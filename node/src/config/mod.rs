//! The node's configuration; `config/node.toml` documents the keys that somebody may want to change, with their defaults.

mod archive;
mod cluster;
mod derived;
mod endpoints;
mod scripts;
mod shard;
mod sign_in;
mod storage;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;

use berth_shared::ids::ClusterId;
use berth_shared::net::tls::PortConfig;
use berth_shared::process::config::{self, Validate, allow, nested, within};
use berth_shared::process::embedding::Host;
use berth_shared::protocol::peer::security;
use berth_shared::views::machine_view::Intent;
use berth_shared::{auth, telemetry};
use serde::{Deserialize, Serialize};

use crate::cluster::bootstrap::{self, Settings};
pub use archive::{ArchiveConfig, Restore};
pub use cluster::{BalanceMode, ClusterConfig, SplitMode};
pub use derived::{FeedConfig, IndexConfig, QueryConfig};
pub use endpoints::{EndpointConfig, HeaderConfig};
pub use scripts::ScriptsConfig;
pub use shard::ShardConfig;
pub use sign_in::{AwsConfig, ClientAuth, OauthConfig};
pub use storage::{JournalConfig, StoreConfig};

/// Limit on `weight`, at which one unit is still a noticeable share.
const WEIGHT_MAX: u16 = 1000;
/// Limit on `consensus_threads`.
const CONSENSUS_THREADS_MAX: usize = 64;
/// Name and version of this program, as other pods see it.
pub const SOFTWARE: &str = concat!("berth-node/", env!("CARGO_PKG_VERSION"));

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Directory of the journal, the store and the identity. It belongs to one node.
    pub data_dir: PathBuf,
    /// Address of the peer port for gateways and other nodes, `host:port`. Port 0 picks a free port.
    pub listen: String,
    /// Address by which others reach `listen`. Default: `listen`.
    pub advertise: Option<String>,
    /// Address of the admin port with health and metrics, `host:port`. Port 0 picks a free port.
    pub admin_listen: String,
    /// Region of the node, in a cluster that spans several. Replicas are spread over regions first, then over zones.
    pub region: Option<String>,
    /// Failure domain: nodes of one zone may fail together. Without a zone, the node's machine is a zone by itself.
    pub zone: Option<String>,
    /// Failure domain within the zone. A node without a machine is a machine by itself. The host name would be a harmful default:
    /// containers on one server have different ones, and cloned servers may all have the same.
    pub machine: Option<String>,
    /// Share of the replicas that this node should hold, relative to the other nodes. 1 to 1,000.
    pub weight: u16,
    /// Threads that run consensus alone. With 0 it shares those of the requests.
    pub consensus_threads: usize,
    /// DNS servers to use instead of those in /etc/resolv.conf. Empty: those in /etc/resolv.conf.
    pub dns_servers: Vec<String>,
    /// Serves `/metrics` on the admin port without a credential, even if `admin_auth` requires one.
    pub admin_metrics_open: bool,
    /// Authentication and authorization on the admin port.
    pub admin_auth: auth::Config,
    /// TLS certificate of the admin port. Without one, the port speaks plain HTTP.
    pub admin_tls: PortConfig,
    /// Authentication between the pods of a cluster.
    pub peer: security::Config,
    pub cluster: ClusterConfig,
    pub shard: ShardConfig,
    pub feed: FeedConfig,
    /// Indexes in addition to those that the kinds declare.
    pub indexes: Vec<IndexConfig>,
    pub query: QueryConfig,
    /// The HTTP servers that kinds may call, by name.
    pub endpoints: BTreeMap<String, EndpointConfig>,
    pub scripts: ScriptsConfig,
    pub journal: JournalConfig,
    pub store: StoreConfig,
    pub archive: ArchiveConfig,
    pub telemetry: telemetry::Config,
    /// The program's own settings, which [`crate::main_with_settings`] reads.
    pub app: config::AppTable,
    /// Not a setting: the code that starts the node says whose process it runs in.
    #[serde(skip)]
    pub host: Host,
    /// Not a setting either: true if the process has nothing but this node, so the node may end it to get rid of a hanging command.
    #[serde(skip)]
    pub owns_process: bool,
    /// Nor is this a setting: the name of the node's pod, by which `berth status` and the console call it.
    #[serde(skip)]
    pub pod: Option<String>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            data_dir: "data/node".into(),
            listen: "127.0.0.1:7400".to_owned(),
            advertise: None,
            admin_listen: "127.0.0.1:7490".to_owned(),
            region: None,
            zone: None,
            machine: None,
            weight: 1,
            // They also apply entries, so fewer would limit a large node. With one, a slow entry would delay all heartbeats.
            consensus_threads: std::thread::available_parallelism()
                .map_or(2, |cores| cores.get().clamp(2, CONSENSUS_THREADS_MAX)),
            dns_servers: Vec::new(),
            admin_metrics_open: false,
            admin_auth: auth::Config::default(),
            admin_tls: PortConfig::default(),
            peer: security::Config::default(),
            cluster: ClusterConfig::default(),
            shard: ShardConfig::default(),
            feed: FeedConfig::default(),
            indexes: Vec::new(),
            query: QueryConfig::default(),
            endpoints: BTreeMap::new(),
            scripts: ScriptsConfig::default(),
            journal: JournalConfig::default(),
            store: StoreConfig::default(),
            archive: ArchiveConfig::default(),
            telemetry: telemetry::Config::default(),
            app: config::AppTable::default(),
            host: Host::Berth,
            owns_process: false,
            pod: None,
        }
    }
}

impl Config {
    /// The redundancy that these settings ask for, by which findings judge the cluster.
    pub(crate) fn intent(&self) -> Intent {
        let ClusterConfig { replicas, expect, ref seeds, .. } = self.cluster;
        let is_local = config::is_loopback(&self.listen) && self.machine.is_none();
        let founders = expect.unwrap_or(seeds.len() as u16).max(1);
        Intent { is_local, replicas: if is_local { replicas.min(founders) } else { replicas } }
    }

    /// Peer address by which others reach this node.
    pub fn address(&self) -> &str {
        self.advertise.as_ref().unwrap_or(&self.listen)
    }

    /// Share of the replicas that this node should hold, relative to the other nodes.
    pub fn weight(&self) -> NonZeroU32 {
        NonZeroU32::new(self.weight.into()).unwrap_or(NonZeroU32::MIN)
    }

    /// DNS servers to use instead of those in /etc/resolv.conf. Empty: those in /etc/resolv.conf.
    pub fn dns_servers(&self) -> Vec<SocketAddr> {
        config::dns_servers(&self.dns_servers)
    }

    /// Settings that are valid but rarely meant, as sentences for the log.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = config::dead_addresses("cluster.seeds", &self.cluster.seeds);
        if let Err(error) = self.cluster.check_expect() {
            warnings.push(format!("this node can be part of an existing cluster, but cannot found one: {error}"));
        }
        if self.data_dir.starts_with("~") {
            warnings.push(format!(
                "data_dir {} is in a folder named ~, and not in the home folder",
                self.data_dir.display()
            ));
        }
        let is_everywhere = |address: &str| address.parse().is_ok_and(|at: SocketAddr| at.ip().is_unspecified());
        let is_local = |address: &str| config::is_loopback(address) || is_everywhere(address);
        let own = self.address();
        let has_others = self.cluster.seeds.iter().any(|seed| !is_local(seed));
        if is_everywhere(own) || (has_others && is_local(own)) {
            warnings.push(format!(
                "other machines cannot reach this node at {own}; set advertise to this machine's address, and listen to one that \
                 they can reach"
            ));
        }
        warnings
    }

    /// Keeps the node from founding a cluster if `cluster.expect` does not fit the seeds, which validation lets pass.
    #[must_use]
    pub fn with_safe_expect(mut self) -> Self {
        if self.cluster.check_expect().is_err() {
            self.cluster.expect = Some(Settings::NEVER);
        }
        self
    }

    /// Id that stands for any cluster of the installation, if the installation has a name.
    fn installation(&self) -> Option<ClusterId> {
        self.cluster.id.as_deref().map(ClusterId::of_installation)
    }

    /// Configuration of the bootstrap.
    pub fn bootstrap(&self) -> bootstrap::Config {
        let ClusterConfig { seeds, expect, shards, replicas, init, .. } = &self.cluster;
        let seeds = if seeds.is_empty() { vec![self.address().to_owned()] } else { seeds.clone() };
        let expect = expect.unwrap_or(seeds.len() as u16);
        bootstrap::Config {
            settings: Settings { shards: *shards, replicas: *replicas, expect },
            seeds,
            init: init.clone(),
            installation: self.installation(),
            credential: self.peer.credential(),
            versions: self.peer.versions,
            software: SOFTWARE.to_owned(),
        }
    }
}

impl Validate for Config {
    fn validate(&self) -> Result<(), config::Error> {
        // Port 0 picks another port at every start, so the seeds of a cluster could not name this node.
        let listen_port_min = u16::from(self.advertise.is_none() && !self.cluster.seeds.is_empty());
        config::address("listen", &self.listen, listen_port_min)?;
        config::address("admin_listen", &self.admin_listen, 0)?;
        let is_reachable = match &self.advertise {
            Some(advertise) => config::address("advertise", advertise, 1),
            None => {
                let everywhere = ["0.0.0.0:", "[::]:"].iter().any(|host| self.listen.starts_with(host));
                let reachable = "addresses that others reach, because listen is every address of this machine";
                allow(!everywhere, "advertise", "no value", reachable)
            }
        };
        config::region("region", self.region.as_deref())?;
        if self.region.is_none() && !self.cluster.preferred_regions.is_empty() {
            let detail = "the node needs one because cluster.preferred_regions is set, but it is missing or empty. With the \
                          chart's regionFromLabel, the machine needs the label topology.kubernetes.io/region";
            return Err(config::Error::Other { key: "region".to_owned(), detail: detail.to_owned(), origin: None });
        }
        config::zone("zone", self.zone.as_deref())?;
        config::machine("machine", self.machine.as_deref())?;
        within("consensus_threads", self.consensus_threads, 0..=CONSENSUS_THREADS_MAX)?;
        within("weight", self.weight, 1..=WEIGHT_MAX)?;
        config::check_dns_servers("dns_servers", &self.dns_servers)?;
        nested("admin_auth", &self.admin_auth)?;
        nested("peer", &self.peer)?;
        nested("admin_tls", &self.admin_tls)?;
        config::all([
            is_reachable,
            self.admin_auth.check_exposure("admin_auth", "admin_listen", &self.admin_listen),
            self.peer.check_exposure(&self.listen),
            nested("cluster", &self.cluster),
        ])?;
        nested("shard", &self.shard)?;
        nested("feed", &self.feed)?;
        nested("query", &self.query)?;
        endpoints::validate(&self.endpoints)?;
        nested("scripts", &self.scripts)?;
        nested("journal", &self.journal)?;
        nested("store", &self.store)?;
        nested("archive", &self.archive)?;
        nested("telemetry", &self.telemetry)
    }
}

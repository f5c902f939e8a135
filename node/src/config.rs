//! The node's configuration; `config/node.toml` documents the keys that somebody may want to change, with their defaults.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use berth_shared::config::{self, ByteSize, HumanDuration, Validate, allow, nested, within};
use berth_shared::ids::ClusterId;
use berth_shared::message::KeyOrigin;
use berth_shared::peer::security;
use berth_shared::seam::network::is_name;
use berth_shared::tls::PortConfig;
use berth_shared::{auth, memory, telemetry};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::archive;
use crate::cluster::bootstrap::{self, Settings};
use crate::entity::Timestamp;
use crate::entity::timestamp;

/// Limit on the seeds, and on the nodes that `expect` may ask for.
const SEEDS_MAX: usize = 100;
/// How long clients' idempotency keys are remembered by default.
const KEY_LIFETIME: HumanDuration = HumanDuration(Duration::from_secs(24 * 3600));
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
    /// Address of the peer port for gateways and other nodes, `host:port`. Port 0 picks a free port and needs an `advertise`.
    pub listen: String,
    /// Address by which others reach `listen`. Default: `listen`.
    pub advertise: Option<String>,
    /// Address of the admin port with health and metrics, `host:port`. Port 0 picks a free port.
    pub admin_listen: String,
    /// Failure domain: nodes of one zone may fail together. A node without a zone is a zone by itself.
    pub zone: Option<String>,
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
    pub journal: JournalConfig,
    pub store: StoreConfig,
    pub archive: ArchiveConfig,
    pub telemetry: telemetry::Config,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterConfig {
    /// Name of the installation, the same on every node. Nodes and gateways of other installations are refused.
    pub id: Option<String>,
    /// Peer addresses of the first nodes, or DNS names that resolve to them, the same on every node. Empty: this node alone.
    pub seeds: Vec<String>,
    /// Fresh nodes needed to found a cluster. Default: all seeds. Required if a seed is a DNS name.
    pub expect: Option<u16>,
    /// Number of shards, fixed when the cluster is founded. 1 to 16,384.
    pub shards: u16,
    /// Replicas per shard, fixed when the cluster is founded: 1, 3 or 5. A smaller cluster has one on each node.
    pub replicas: u16,
    /// Time a node may be silent before its replicas are replaced.
    pub replace_after: HumanDuration,
    /// Limit on replicas that move to this node at the same time. 1 to 100.
    pub moves_per_node: usize,
    /// Time a drain may take before the node logs that it is late. The drain continues.
    pub drain_deadline: HumanDuration,
    /// Drains the node on SIGTERM. Otherwise it exits at once, with all data on its disk.
    pub leave_on_sigterm: bool,
    /// Time a draining node waits for a successor if no other node stays.
    pub successor_wait: HumanDuration,
    /// Members of a cluster founded by an operator (`--init --members`). Set by the command line only.
    #[serde(skip)]
    pub init: Option<Vec<String>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ShardConfig {
    /// Memory for entities, per node. Beyond it the least recently used are evicted.
    pub resident_bytes_max: ByteSize,
    /// Limit on waiting commands, per shard. Further ones are refused as overloaded.
    pub mailbox_max: usize,
    /// If false, messages are parked instead of run, and timers are put off.
    pub agenda: bool,
    /// Limit on pending and parked messages, per node. Beyond it, all nodes refuse commands that send.
    pub agenda_max: ByteSize,
    /// Limit on unanswered commands, per entity. Further ones are refused as overloaded.
    pub entity_queue_max: usize,
    /// Memory for unanswered commands, per node. Further ones are refused as overloaded.
    pub commands_size: ByteSize,
    /// Limit on batches that are proposed and not yet applied, per shard.
    pub batches_in_flight_max: usize,
    /// Limit on remembered idempotency keys, per shard. Commands with further ones are refused as overloaded.
    pub window_keys_max: usize,
    /// Memory for remembered idempotency keys, per node. Beyond it, commands are refused as overloaded. Default: a quarter of the
    /// memory that the program may use.
    pub keys_size: Option<ByteSize>,
    /// How long clients' idempotency keys are remembered.
    pub key_lifetime: HumanDuration,
    /// Limit on long polls for an entity's next event, per node. Further ones are refused as overloaded.
    pub polls_max: usize,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct JournalConfig {
    /// Page cache while an earlier release's journal is imported.
    pub cache_size: ByteSize,
    /// Memory for recent entries, so that applying them needs no disk read.
    pub tail_size: ByteSize,
    /// Limit on bytes queued for the disk. Writers wait for room.
    pub queue_size: ByteSize,
    /// Live bytes at which commands are refused. Compaction begins at half of them, or at 64 MiB if that is less.
    pub live_size: ByteSize,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StoreConfig {
    /// Page cache of the storage engine.
    pub cache_size: ByteSize,
    /// Memory for applied changes that are not in the file yet. Writers wait for room.
    pub queue_size: ByteSize,
    /// Free space on the disk below which commands are refused.
    pub reserve: ByteSize,
    /// Maximum age of applied changes before they are written to the file.
    pub flush_interval: HumanDuration,
    /// Maximum age of changes before a checkpoint makes them durable.
    pub checkpoint_interval: HumanDuration,
    /// Starts even if a replica has lost entries between its store and its journal. It then drops its journal.
    pub accept_loss: bool,
    /// Vacuums the file at this interval, however small or full it is. Set by the simulation only.
    #[serde(skip)]
    pub forced_vacuum_interval: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ArchiveConfig {
    /// Object storage for a copy of all shards: `s3://BUCKET/FOLDER`, `gs://…`, `az://…`, or a folder that all nodes share.
    pub url: Option<String>,
    /// File with a secret of at least 32 characters, which encrypts the archive.
    pub key_file: Option<PathBuf>,
    /// Files with earlier secrets, which only decrypt.
    pub old_key_files: Vec<PathBuf>,
    /// Accepts objects from before `key_file` was set.
    pub read_unencrypted: bool,
    /// Time between writes to the archive. What is newer is lost with all disks.
    pub interval: HumanDuration,
    /// How far back a restore can go.
    pub keep: HumanDuration,
    /// State that a new cluster begins with: `latest`, or that of a time such as `2026-01-31T12:00:00Z`. By default it begins empty.
    pub restore: Option<Restore>,
    /// The archive to restore, if it is another one than `url`.
    pub restore_from: Option<String>,
    /// Restores what is there even if a damaged or missing object has cost some writes. Otherwise the node says what is missing, and ends.
    pub accept_loss: bool,
}

/// The state of an archive that is restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restore {
    Latest,
    Time(Timestamp),
}

impl Default for Config {
    fn default() -> Self {
        Self {
            data_dir: "data/node".into(),
            listen: "127.0.0.1:7400".to_owned(),
            advertise: None,
            admin_listen: "127.0.0.1:7490".to_owned(),
            zone: None,
            weight: 1,
            consensus_threads: 0,
            dns_servers: Vec::new(),
            admin_metrics_open: false,
            admin_auth: auth::Config::default(),
            admin_tls: PortConfig::default(),
            peer: security::Config::default(),
            cluster: ClusterConfig::default(),
            shard: ShardConfig::default(),
            journal: JournalConfig::default(),
            store: StoreConfig::default(),
            archive: ArchiveConfig::default(),
            telemetry: telemetry::Config::default(),
        }
    }
}

impl Default for ClusterConfig {
    fn default() -> Self {
        let replace_after = HumanDuration(Duration::from_secs(30));
        let drain_deadline = HumanDuration(Duration::from_secs(600));
        let (shards, replicas, moves_per_node) = (64, 3, 2);
        Self {
            id: None,
            seeds: Vec::new(),
            expect: None,
            shards,
            replicas,
            replace_after,
            moves_per_node,
            drain_deadline,
            leave_on_sigterm: true,
            successor_wait: HumanDuration(Duration::from_secs(7)),
            init: None,
        }
    }
}

impl Default for ShardConfig {
    fn default() -> Self {
        Self {
            resident_bytes_max: ByteSize(256 << 20),
            mailbox_max: 1024,
            agenda: true,
            agenda_max: ByteSize(1 << 30),
            entity_queue_max: 128,
            commands_size: ByteSize(256 << 20),
            batches_in_flight_max: 4,
            window_keys_max: 2_000_000,
            keys_size: None,
            key_lifetime: KEY_LIFETIME,
            polls_max: 16_384,
        }
    }
}

impl ShardConfig {
    /// Memory for remembered idempotency keys.
    pub fn keys_bytes(&self) -> usize {
        self.keys_size.as_ref().map_or_else(|| (memory::available() / 4) as usize, |size| size.as_usize())
    }

    /// The origin of clients' keys. Only a lifetime other than the usual one is a part of every record.
    pub fn client_keys(&self) -> KeyOrigin {
        match self.key_lifetime {
            KEY_LIFETIME => KeyOrigin::Client,
            HumanDuration(lifetime) => KeyOrigin::ClientFor { micros: lifetime.as_micros() as u64 },
        }
    }
}

impl Default for JournalConfig {
    fn default() -> Self {
        Self {
            cache_size: ByteSize(16 << 20),
            tail_size: ByteSize(32 << 20),
            queue_size: ByteSize(32 << 20),
            live_size: ByteSize(512 << 20),
        }
    }
}

impl Default for StoreConfig {
    fn default() -> Self {
        Self {
            cache_size: ByteSize(32 << 20),
            queue_size: ByteSize(32 << 20),
            reserve: ByteSize(512 << 20),
            flush_interval: HumanDuration(Duration::from_secs(1)),
            checkpoint_interval: HumanDuration(Duration::from_secs(5)),
            accept_loss: false,
            forced_vacuum_interval: None,
        }
    }
}

impl Default for ArchiveConfig {
    fn default() -> Self {
        let (interval, keep) = (HumanDuration(archive::DEFAULT_INTERVAL), HumanDuration(archive::DEFAULT_KEEP));
        Self {
            url: None,
            key_file: None,
            old_key_files: Vec::new(),
            read_unencrypted: false,
            interval,
            keep,
            restore: None,
            restore_from: None,
            accept_loss: false,
        }
    }
}

impl FromStr for Restore {
    type Err = timestamp::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "latest" { Ok(Self::Latest) } else { text.parse().map(Self::Time) }
    }
}

impl fmt::Display for Restore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => f.write_str("latest"),
            Self::Time(time) => time.fmt(f),
        }
    }
}

impl Serialize for Restore {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Restore {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(|error| D::Error::custom(format!("{text:?} is not allowed: latest, or {error}")))
    }
}

impl Config {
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
        // Port 0 picks another port at every start, and others need an address that stays.
        let listen_port_min = u16::from(self.advertise.is_none());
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
        config::zone("zone", self.zone.as_deref())?;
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
        nested("journal", &self.journal)?;
        nested("store", &self.store)?;
        nested("archive", &self.archive)?;
        nested("telemetry", &self.telemetry)
    }
}

impl Validate for ArchiveConfig {
    fn validate(&self) -> Result<(), config::Error> {
        let seconds = |n| HumanDuration(Duration::from_secs(n));
        within("interval", self.interval, seconds(1)..=seconds(3600))?;
        within("keep", self.keep, seconds(3600)..=seconds(3650 * 24 * 3600))?;
        let has_source = self.url.is_some() || self.restore_from.is_some();
        allow(self.restore.is_none() || has_source, "restore", "a value", "no value without url or restore_from")?;
        let is_used = self.restore_from.is_none() || self.restore.is_some();
        allow(is_used, "restore_from", "a value", "no value without restore, which says what to restore")
    }
}

impl Validate for ClusterConfig {
    fn validate(&self) -> Result<(), config::Error> {
        config::installation("id", self.id.as_deref())?;
        within("shards", self.shards, 1..=16_384)?;
        // An even number tolerates no more failures than one replica fewer, and needs one more acknowledgement.
        allow([1, 3, 5].contains(&self.replicas), "replicas", self.replicas, "1, 3 and 5")?;
        let seconds = |n| HumanDuration(Duration::from_secs(n));
        within("replace_after", self.replace_after, seconds(1)..=seconds(7 * 24 * 3600))?;
        within("moves_per_node", self.moves_per_node, 1..=100)?;
        within("drain_deadline", self.drain_deadline, seconds(1)..=seconds(7 * 24 * 3600))?;
        within("successor_wait", self.successor_wait, seconds(0)..=seconds(7 * 24 * 3600))?;
        config::addresses("seeds", &self.seeds)?;
        let distinct: BTreeSet<&String> = self.seeds.iter().collect();
        let is_list = distinct.len() == self.seeds.len() && self.seeds.len() <= SEEDS_MAX;
        let lists = format!("lists of at most {SEEDS_MAX} different addresses");
        allow(is_list, "seeds", format!("{:?}", self.seeds), lists)?;
        let name = self.seeds.iter().find(|seed| is_name(seed));
        // With half of the seeds or fewer, each half could found a cluster.
        let least = self.seeds.len().max(1) as u16 / 2 + 1;
        let most = if name.is_some() { SEEDS_MAX as u16 } else { self.seeds.len().max(1) as u16 };
        match (self.expect, name) {
            (Some(expect), _) => {
                let up_to = if name.is_some() { "" } else { " up to all of them" };
                let numbers = format!("numbers over half of the seeds{up_to}: {least} to {most}");
                allow((least..=most).contains(&expect), "expect", expect, numbers)
            }
            (None, Some(name)) => {
                let numbers = format!(
                    "numbers of nodes that a first start waits for, {least} to {most}, because {name:?} among the seeds is \
                     a name, which may have any number of addresses"
                );
                allow(false, "expect", "no value", numbers)
            }
            (None, None) => Ok(()),
        }
    }
}

impl Validate for ShardConfig {
    fn validate(&self) -> Result<(), config::Error> {
        within("resident_bytes_max", self.resident_bytes_max, ByteSize(1 << 20)..=ByteSize(1 << 40))?;
        within("agenda_max", self.agenda_max, ByteSize(64 << 10)..=ByteSize(1 << 40))?;
        within("mailbox_max", self.mailbox_max, 1..=1_000_000)?;
        within("entity_queue_max", self.entity_queue_max, 1..=1_000_000)?;
        within("commands_size", self.commands_size, ByteSize(32 << 20)..=ByteSize(1 << 40))?;
        within("batches_in_flight_max", self.batches_in_flight_max, 1..=64)?;
        within("window_keys_max", self.window_keys_max, 1_000..=100_000_000)?;
        if let Some(size) = self.keys_size {
            within("keys_size", size, ByteSize(1 << 20)..=ByteSize(1 << 40))?;
        }
        let minutes = |n: u64| HumanDuration(Duration::from_secs(n * 60));
        within("key_lifetime", self.key_lifetime, minutes(1)..=minutes(30 * 24 * 60))?;
        within("polls_max", self.polls_max, 1..=1_000_000)
    }
}

impl Validate for JournalConfig {
    fn validate(&self) -> Result<(), config::Error> {
        within("cache_size", self.cache_size, ByteSize(1 << 20)..=ByteSize(1 << 36))?;
        within("tail_size", self.tail_size, ByteSize(1 << 20)..=ByteSize(1 << 36))?;
        within("queue_size", self.queue_size, ByteSize(1 << 20)..=ByteSize(1 << 36))?;
        within("live_size", self.live_size, ByteSize(1 << 20)..=ByteSize(1 << 40))
    }
}

impl Validate for StoreConfig {
    fn validate(&self) -> Result<(), config::Error> {
        within("cache_size", self.cache_size, ByteSize(1 << 20)..=ByteSize(1 << 40))?;
        within("queue_size", self.queue_size, ByteSize(1 << 20)..=ByteSize(1 << 36))?;
        within("reserve", self.reserve, ByteSize(0)..=ByteSize(1 << 40))?;
        let milliseconds = |n| HumanDuration(Duration::from_millis(n));
        within("flush_interval", self.flush_interval, milliseconds(1)..=milliseconds(10_000))?;
        within("checkpoint_interval", self.checkpoint_interval, milliseconds(10)..=milliseconds(3_600_000))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    const FILE: &str = include_str!("../../config/node.toml");
    /// Keys that work but that nobody could choose well, so the file leaves them out.
    const UNDOCUMENTED: [&str; 5] =
        ["journal.cache_size", "journal.queue_size", "shard.commands_size", "shard.polls_max", "store.queue_size"];

    fn load(file: &str, environment: &[(&str, &str)]) -> Result<Config, String> {
        let environment = environment.iter().map(|(name, value)| ((*name).into(), (*value).into()));
        let loaded = config::load_from(Some(("node.toml", file)), config::PREFIX, environment);
        loaded.map_err(|error| error.to_string())
    }

    /// Collects the keys of `table` and its subtables, such as `journal.cache_size`.
    fn keys(prefix: &str, table: &Value, into: &mut BTreeSet<String>) {
        for (key, value) in table.as_object().unwrap() {
            match value {
                Value::Object(_) => keys(&format!("{prefix}{key}."), value, into),
                _ => _ = into.insert(format!("{prefix}{key}")),
            }
        }
    }

    /// Returns the file with the examples of optional keys, which are comments, uncommented.
    fn with_examples() -> String {
        let uncommented = |line: &str| match line.strip_prefix("# ") {
            Some(rest) if rest.split_once(" = ").is_some_and(|(key, _)| !key.contains(' ')) => rest.to_owned(),
            _ => line.to_owned(),
        };
        FILE.lines().map(uncommented).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn the_documented_file_is_the_defaults() {
        assert_eq!(load(FILE, &[]), Ok(Config::default()));
    }

    #[test]
    fn the_file_documents_every_key_and_no_other() {
        let mut known = BTreeSet::new();
        keys("", &serde_json::to_value(Config::default()).unwrap(), &mut known);
        let mut documented = BTreeSet::from(UNDOCUMENTED.map(str::to_owned));
        let mut table = String::new();
        let file = with_examples();
        for line in file.lines() {
            if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
                table = format!("{name}.");
            } else if let Some((key, _)) = line.split_once(" = ").filter(|_| !line.starts_with('#')) {
                documented.insert(format!("{table}{key}"));
            }
        }
        assert_eq!(documented, known);
    }

    #[test]
    fn the_examples_of_optional_keys_are_allowed() {
        // Some examples exclude each other. With these modes off, they are not checked.
        let off = [("mode", "allow_anonymous"), ("security", "allow_insecure")];
        let examples = off.iter().fold(with_examples(), |file, (mode, allow)| {
            let file = file.replace(&format!("{mode} = \"auto\""), &format!("{mode} = \"off\""));
            file.replace(&format!("{allow} = false"), &format!("{allow} = true"))
        });
        let config = load(&examples, &[]).unwrap();
        assert!(config.advertise.is_some() && config.telemetry.otlp_endpoint.is_some());
    }

    #[test]
    fn the_environment_overrides_the_file() {
        let config = load(
            FILE,
            &[
                ("BERTH_LISTEN", "0.0.0.0:7400"),
                ("BERTH_PEER__ALLOW_INSECURE", "true"),
                ("BERTH_ADVERTISE", "b:2"),
                ("BERTH_ZONE", "eu-central-1a"),
                ("BERTH_WEIGHT", "3"),
                ("BERTH_CLUSTER__REPLACE_AFTER", "3s"),
                ("BERTH_DNS_SERVERS", "10.0.0.10, [::1]:5353"),
                ("BERTH_CLUSTER__SEEDS", "a:1, b:2, c:3"),
                ("BERTH_CLUSTER__EXPECT", "2"),
                ("BERTH_CLUSTER__SHARDS", "8"),
                ("BERTH_JOURNAL__CACHE_SIZE", "2MiB"),
                ("BERTH_STORE__FLUSH_INTERVAL", "10ms"),
            ],
        );
        let config = config.unwrap();
        assert_eq!((config.listen.as_str(), config.address()), ("0.0.0.0:7400", "b:2"));
        assert_eq!((config.zone.as_deref(), config.weight().get()), (Some("eu-central-1a"), 3));
        assert_eq!(config.cluster.replace_after, HumanDuration::from_millis(3000));
        assert_eq!(config.dns_servers(), ["10.0.0.10:53", "[::1]:5353"].map(|server| server.parse().unwrap()));
        let bootstrap = config.bootstrap();
        assert_eq!(bootstrap.seeds, ["a:1", "b:2", "c:3"]);
        assert_eq!(bootstrap.settings, Settings { shards: 8, replicas: 3, expect: 2 });
        assert_eq!(config.journal.cache_size, ByteSize::from_mib(2));
        assert_eq!(config.store.flush_interval, HumanDuration::from_millis(10));
    }

    #[test]
    fn a_node_without_seeds_is_its_own_and_every_seed_is_expected() {
        for (file, seeds, expect) in [
            ("listen = \"a:1\"\npeer.allow_insecure = true", vec!["a:1"], 1),
            ("advertise = \"b:2\"", vec!["b:2"], 1),
            (
                "listen = \"d:4\"\npeer.allow_insecure = true\n[cluster]\nseeds = [\"10.0.0.1:1\", \"[::1]:2\", \"10.0.0.3:3\"]",
                vec!["10.0.0.1:1", "[::1]:2", "10.0.0.3:3"],
                3,
            ),
            ("[cluster]\nseeds = [\"nodes:1\"]\nexpect = 5", vec!["nodes:1"], 5),
        ] {
            let bootstrap = load(file, &[]).unwrap().bootstrap();
            assert_eq!(
                (bootstrap.seeds, bootstrap.settings.expect),
                (seeds.iter().map(|s| (*s).to_owned()).collect(), expect)
            );
        }
    }

    #[test]
    fn a_bad_value_is_named_with_what_is_allowed() {
        for (file, parts) in [
            ("listen = \"7400\"", ["listen", "\"7400\"", "127.0.0.1:8080"]),
            ("listen = \"127.0.0.1:0\"", ["listen", "\"127.0.0.1:0\"", "addresses"]),
            ("listen = \"0.0.0.0:7400\"", ["advertise", "no value", "addresses that others reach"]),
            ("advertise = \"a\"", ["advertise", "\"a\"", "addresses"]),
            ("admin_listen = \"a:65536\"", ["admin_listen", "\"a:65536\"", "addresses"]),
            ("zone = \"\"", ["zone", "\"\"", "1 to 63 visible"]),
            ("zone = \"a b\"", ["zone", "\"a b\"", "without blanks"]),
            ("weight = 0", ["weight", "0", "1 to 1000"]),
            ("cluster.replace_after = \"999ms\"", ["cluster.replace_after", "999ms", "1s to 7d"]),
            ("data_dir = 5", ["data_dir", "5", "path"]),
            ("cluster.shards = 0", ["cluster.shards", "0", "1 to 16384"]),
            ("cluster.shards = 70000", ["cluster.shards", "70000", "1 to 16384"]),
            ("cluster.replicas = 2", ["cluster.replicas", "2", "1, 3 and 5"]),
            ("cluster.seeds = [\"a:0\"]", ["cluster.seeds", "\"a:0\"", "addresses"]),
            ("cluster.seeds = [\"a:1\", \"a:1\"]", ["cluster.seeds", "a:1", "different addresses"]),
            (
                "cluster.seeds = [\"10.0.0.1:1\", \"10.0.0.2:1\"]\ncluster.expect = 1",
                ["cluster.expect", "1", "all of them: 2 to 2"],
            ),
            (
                "cluster.seeds = [\"10.0.0.1:1\", \"10.0.0.2:1\", \"10.0.0.3:1\"]\ncluster.expect = 4",
                ["cluster.expect", "4", "2 to 3"],
            ),
            ("cluster.seeds = [\"nodes:1\"]", ["cluster.expect", "no value", "\"nodes:1\" among the seeds is a name"]),
            ("cluster.seeds = [\"a:1\", \"b:1\"]\ncluster.expect = 1", ["cluster.expect", "1", "2 to 100"]),
            ("cluster.seeds = [\"a:1\"]\ncluster.expect = 101", ["cluster.expect", "101", "1 to 100"]),
            ("dns_servers = [\"dns:53\"]", ["dns_servers", "\"dns:53\"", "127.0.0.1:5353"]),
            ("cluster.expect = 2", ["cluster.expect", "2", "1 to 1"]),
            ("shard.resident_bytes_max = \"1KiB\"", ["shard.resident_bytes_max", "1KiB", "1MiB to 1TiB"]),
            ("shard.mailbox_max = 0", ["shard.mailbox_max", "0", "1 to 1000000"]),
            ("shard.entity_queue_max = 0", ["shard.entity_queue_max", "0", "1 to 1000000"]),
            ("shard.batches_in_flight_max = 65", ["shard.batches_in_flight_max", "65", "1 to 64"]),
            ("shard.window_keys_max = 1", ["shard.window_keys_max", "1", "1000 to 100000000"]),
            ("journal.cache_size = \"0B\"", ["journal.cache_size", "0B", "1MiB to 64GiB"]),
            ("journal.tail_size = \"0B\"", ["journal.tail_size", "0B", "1MiB to 64GiB"]),
            ("journal.queue_size = 1", ["journal.queue_size", "1", "byte size"]),
            ("journal.live_size = \"2TiB\"", ["journal.live_size", "2TiB", "1MiB to 1TiB"]),
            ("store.cache_size = \"big\"", ["store.cache_size", "\"big\"", "64MiB"]),
            ("store.queue_size = \"0B\"", ["store.queue_size", "0B", "1MiB to 64GiB"]),
            ("store.flush_interval = \"1min\"", ["store.flush_interval", "1min", "1ms to 10s"]),
            ("store.checkpoint_interval = \"1ms\"", ["store.checkpoint_interval", "1ms", "10ms to 1h"]),
            ("telemetry.format = \"xml\"", ["telemetry.format", "\"xml\"", "\"pretty\", \"json\""]),
            ("colour = 1", ["colour", "not a key", "known are"]),
            ("store.colour = 1", ["store.colour", "not a key", "known are accept_loss, cache_size"]),
        ] {
            let message = load(file, &[]).unwrap_err();
            assert!(parts.iter().all(|part| message.contains(part)), "{file}: {message}");
        }
    }

    #[test]
    fn nobody_from_elsewhere_is_a_peer_or_an_operator_without_a_credential_unless_that_is_asked_for() {
        let listen = "listen = \"10.0.0.1:7400\"\nadmin_listen = \"[::]:7490\"\n";
        let admin = load(listen, &[]).unwrap_err();
        assert!(admin.starts_with("admin_auth.mode: \"off\"") && admin.contains("admin_listen ([::]:7490)"), "{admin}");
        let admin = "admin_auth.allow_anonymous = true\n";
        let peer = load(&format!("{listen}{admin}"), &[]).unwrap_err();
        assert!(peer.starts_with("peer.security: \"off\"") && peer.contains("peer.allow_insecure = true"), "{peer}");
        for peer in [
            "peer.allow_insecure = true",
            "peer = { security = \"secret\", secret = \"0123456789abcdef\" }",
            "peer = { security = \"mtls\", certificate_file = \"c\", key_file = \"k\", ca_file = \"a\" }",
        ] {
            load(&format!("{listen}{admin}{peer}"), &[]).unwrap();
        }
    }

    #[test]
    fn a_secret_is_not_shown() {
        let config =
            load("", &[("BERTH_PEER__SECURITY", "secret"), ("BERTH_PEER__SECRET", "0123456789abcdef")]).unwrap();
        assert_eq!(config.bootstrap().credential.as_deref(), Some("0123456789abcdef"));
        assert!(!format!("{config:?}").contains("0123456789abcdef"));
    }

    #[test]
    fn a_misspelt_variable_is_refused() {
        let error = load(FILE, &[("BERTH_STORE__CACHE_SIZ", "1MiB")]).unwrap_err();
        assert!(error.contains("store.cache_siz is not a key") && error.contains("BERTH_STORE__CACHE_SIZ"), "{error}");
        assert!(load(FILE, &[("BERTH_SHARDS", "8")]).unwrap_err().contains("BERTH_SHARDS"));
    }

    #[test]
    fn settings_that_are_rarely_meant_get_a_warning() {
        for (file, count) in [
            ("", 0),
            ("advertise = \"10.0.0.2:7400\"\ncluster.seeds = [\"10.0.0.1:7400\"]", 0),
            ("data_dir = \"~/berth\"", 1),
            ("advertise = \"0.0.0.0:7400\"", 1),
            ("cluster.seeds = [\"10.0.0.1:7400\"]", 1),
        ] {
            assert_eq!(load(file, &[]).unwrap().warnings().len(), count, "{file}");
        }
    }

    #[test]
    fn a_number_beyond_its_type_is_refused_with_the_real_limits() {
        for (file, limits) in [("weight = 70000", "1 to 1000"), ("cluster.replicas = -1", "1, 3 and 5")] {
            let error = load(file, &[]).unwrap_err();
            assert!(error.contains(&format!("whole numbers: {limits} (")), "{error}");
        }
    }
}

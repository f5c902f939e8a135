//! Connections to nodes: one data connection per address, from the configuration, the members that nodes report, and the shard
//! map. Also holds the snapshot of the map that requests are routed by.
//!
//! Of two updates for a shard, the one with the higher term and index wins, unless it keeps being [denied](denials).

mod census;
mod count;
mod denials;
mod detours;
mod inquiry;
mod interface;
mod line;
mod members;
mod polls;
mod pushes;
mod replicas;
mod reports;
mod results;
mod seeds;
mod startup;
mod successor;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use berth_shared::cluster_version::ClusterVersion;
use berth_shared::ids::{ClusterId, NodeId, ShardId};
use berth_shared::key::EntityKey;
use berth_shared::net::seeds::Seeds;
use berth_shared::protocol::peer::{self, Class, Client, Identity, Pushed, Role};
use berth_shared::protocol::results::Tally;
use berth_shared::protocol::shard_map::ShardOwner;
use berth_shared::seam::{BootInstant, Seams};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};

use crate::metrics::Metrics;
use crate::router::Table;
use census::Census;
pub(crate) use census::MIXED_CLUSTERS;
use inquiry::Inquiry;
pub(crate) use interface::{CallError, Nodes};
use line::{Detour, Line};
use members::Members;
use polls::Polls;
use replicas::Replicas;
use successor::Succession;
pub(crate) use watch::Routing;

/// The implementation of [`Nodes`] over the network.
#[derive(Debug)]
pub(crate) struct Connections {
    this: Weak<Self>,
    seams: Seams,
    config: Config,
    seeds: Mutex<Seeds>,
    /// Replaced as a whole, so that requests read it without locking.
    snapshot: ArcSwap<Snapshot>,
    /// Serializes changes of the snapshot.
    changing: Mutex<()>,
    pushes: mpsc::Sender<Pushed>,
    /// True while the snapshot has `news`.
    mapped: tokio::sync::watch::Sender<bool>,
    routable: tokio::sync::watch::Sender<Routing>,
    /// True when no node has been connected for a while.
    lost: AtomicBool,
    /// Why the gateway follows none of the clusters at its seeds, while its own is gone.
    refusal: Mutex<Option<String>>,
    /// The cluster that has taken the place of the gateway's own, if the gateway must not follow it.
    unfollowed: Mutex<Option<successor::Replacement>>,
    census: Mutex<Census>,
    /// True while the census forbids serving.
    is_mixed: AtomicBool,
    results: Mutex<results::Round>,
    inquiry: Inquiry,
    polls: Polls,
    metrics: Arc<Metrics>,
}

#[derive(Clone, Debug)]
pub(crate) struct Config {
    /// Addresses that are always connected, or DNS names for them.
    pub(crate) seeds: Vec<String>,
    /// Maximum number of connected addresses, including the seeds.
    pub(crate) nodes_max: usize,
    pub(crate) credential: Option<String>,
    /// Availability zone of this gateway; reads prefer replicas in the same one.
    pub(crate) zone: Option<String>,
    /// Likewise, its region.
    pub(crate) region: Option<String>,
    /// Matches any cluster of the configured installation.
    pub(crate) installation: Option<ClusterId>,
    /// Maximum number of long polls in flight to one node.
    pub(crate) polls_max: usize,
    pub(crate) client: peer::client::Config,
}

/// Every push takes a copy, so all parts are shared.
#[derive(Clone, Debug, Default)]
struct Snapshot {
    table: Arc<Table>,
    /// By address; ordered, to keep simulations deterministic.
    clients: Arc<BTreeMap<String, Client>>,
    /// By the address of the node that they lead to.
    detours: Arc<BTreeMap<String, Detour>>,
    members: Arc<Members>,
    replicas: Arc<Replicas>,
    cluster: Option<ClusterId>,
    /// The kinds that any node has named as replicated; `None` until one has told.
    replicated_kinds: Option<Arc<BTreeSet<String>>>,
    key_lifetime: Option<Duration>,
    /// Notifications of new owners per shard, so that a change wakes only the requests that wait for that shard. Created once the
    /// number of shards is known. A split replaces them, and wakes all requests to look up their shards again.
    news: Option<Arc<[Notify]>>,
    succession: Arc<Succession>,
    /// See [`startup`].
    has_started: bool,
}

impl Snapshot {
    /// True if a node of the gateway's cluster is connected. Nodes that are still looking for a cluster do not count.
    fn reaches_cluster(&self) -> bool {
        let mut peers = self.clients.values().filter_map(Client::peer);
        peers.any(|peer| self.cluster.is_none() || peer.cluster == self.cluster)
    }
}

/// Kind of change to the snapshot.
enum Change {
    Nothing,
    /// Anything but owners.
    Other,
    /// The owners of these shards, and possibly more.
    Owners(Vec<ShardId>),
}

/// Maximum number of queued pushes of all nodes, each of which sends about four when it connects. Excess ones are dropped, and
/// nodes repeat them.
const PUSHES_MAX: usize = 5 * peer::NODES_MAX;

impl Connections {
    /// Notices about the families of which this gateway has refused many commands.
    pub(crate) fn refused_families(&self) -> Vec<String> {
        let notices = self.metrics.refused_families.notices(self.seams.clock.now());
        notices.into_iter().map(|notice| format!("at this gateway, {notice}")).collect()
    }

    /// Starts to connect to the seeds and to process pushes, until the connections are dropped.
    pub(crate) fn start(config: Config, seams: Seams, metrics: Arc<Metrics>) -> Arc<Self> {
        let (pushes, pushed) = mpsc::channel(PUSHES_MAX);
        let seeds = Seeds::start(&config.seeds, seeds::REFRESH_MAX, &seams);
        let changes = seeds.changes();
        let connections = Arc::new_cyclic(|this| Self {
            this: this.clone(),
            seams: seams.clone(),
            config,
            seeds: Mutex::new(seeds),
            snapshot: ArcSwap::default(),
            changing: Mutex::new(()),
            pushes,
            mapped: tokio::sync::watch::Sender::new(false),
            routable: tokio::sync::watch::Sender::new(Routing::NoCluster),
            lost: AtomicBool::new(false),
            refusal: Mutex::new(None),
            unfollowed: Mutex::new(None),
            census: Mutex::default(),
            is_mixed: AtomicBool::new(false),
            results: Mutex::default(),
            inquiry: Inquiry::default(),
            polls: Polls::default(),
            metrics,
        });
        connections.change(|_| Change::Other);
        seams.spawner.spawn(pushes::listen(Arc::downgrade(&connections), pushed));
        seams.spawner.spawn(seeds::follow(Arc::downgrade(&connections), changes));
        seams.spawner.spawn(watch::watch(Arc::downgrade(&connections), seams.clone()));
        seams.spawner.spawn(count::remind(Arc::downgrade(&connections), seams.clone()));
        seams.spawner.spawn(detours::maintain(Arc::downgrade(&connections), seams.clone()));
        seams.spawner.spawn(results::report(Arc::downgrade(&connections), seams.clone()));
        seams.spawner.spawn(successor::follow(Arc::downgrade(&connections), seams.clone()));
        connections
    }

    /// The number of connected nodes.
    pub(crate) fn connected(&self) -> usize {
        self.snapshot.load().clients.values().filter(|client| client.peer().is_some()).count()
    }

    /// Replaces the configured seeds by fixed addresses.
    pub(crate) fn replace_seeds(&self, addresses: &[String]) {
        *self.seeds.lock() = Seeds::start(addresses, seeds::REFRESH_MAX, &self.seams);
        self.change(|_| Change::Other);
    }

    /// Replaces the snapshot by a copy that `change` has modified, unless that returns [`Change::Nothing`].
    fn change(&self, change: impl FnOnce(&mut Snapshot) -> Change) {
        let _changing = self.changing.lock();
        let mut snapshot = Snapshot::clone(&self.snapshot.load());
        let (news_before, known_before) = (snapshot.news.clone(), snapshot.table.known());
        let moved = match change(&mut snapshot) {
            Change::Nothing => return,
            Change::Other => Vec::new(),
            Change::Owners(shards) => shards,
        };
        self.seams.round_trip.set(snapshot.replicas.round_trip());
        // First, because the connections to nodes of other clusters are about to be closed.
        self.take_census(&snapshot);
        self.connect(&mut snapshot);
        snapshot.has_started = snapshot.has_started || snapshot.table.is_complete();
        let has_other_shards = snapshot.table.known() != known_before;
        if has_other_shards {
            snapshot.news = snapshot.table.map().map(|map| (0..map.count()).map(|_| Notify::new()).collect());
        }
        let news = snapshot.news.clone();
        self.snapshot.store(Arc::new(snapshot));
        self.mapped.send_if_modified(|mapped| std::mem::replace(mapped, news.is_some()) != news.is_some());
        match news_before {
            // A shard has split, or the cluster was replaced.
            Some(before) if has_other_shards => before.iter().for_each(Notify::notify_waiters),
            Some(news) => {
                moved.iter().filter_map(|shard| news.get(usize::from(shard.0))).for_each(Notify::notify_waiters);
            }
            None => {}
        }
        self.judge_routable();
    }

    /// Matches the clients to the seeds, owners and members, up to `nodes_max`. Addresses known only from DNS come last.
    fn connect(&self, snapshot: &mut Snapshot) {
        let seeds = self.seeds.lock().current();
        let owners = || snapshot.table.owners().map(|owner| &owner.address);
        let (configured, found) = seeds::by_rank(&seeds, &owners().chain(snapshot.members.addresses()).collect());
        let told = configured.into_iter().chain(owners()).chain(snapshot.members.addresses());
        let ranked = told.map(|address| (address, true)).chain(found.into_iter().map(|address| (address, false)));
        let mut clients = BTreeMap::new();
        for (address, is_told) in ranked {
            if clients.contains_key(address) {
                continue;
            }
            if clients.len() >= self.config.nodes_max {
                if is_told {
                    let nodes_max = self.config.nodes_max;
                    tracing::warn!(%address, nodes_max, "not connecting to a node: nodes_max is reached");
                }
                break;
            }
            let is_ours = |client: &&Client| match (snapshot.cluster, client.peer().and_then(|peer| peer.cluster)) {
                (Some(ours), Some(theirs)) => ours.fits(theirs),
                _ => true,
            };
            let known = snapshot.clients.get(address).filter(is_ours).cloned();
            let client = known.unwrap_or_else(|| self.client(address.clone(), snapshot.cluster));
            if let Some(cluster) = snapshot.cluster {
                client.belong(cluster);
            }
            clients.insert(address.clone(), client);
        }
        snapshot.clients = Arc::new(clients);
        self.polls.retain(|address| snapshot.clients.contains_key(address));
    }

    /// The line for the requests of clients. Every address in the map has one, except those over `nodes_max`.
    fn serving_line(&self, snapshot: &Snapshot, address: &str) -> Result<Line, CallError> {
        snapshot.line(address).filter(|_| !self.has_mixed_clusters()).ok_or(CallError::NotExecuted)
    }

    fn client(&self, address: String, cluster: Option<ClusterId>) -> Client {
        let (seams, config) = (self.seams.clone(), self.config.client.clone());
        Client::new(seams, config, address, Class::Data, self.identity(cluster), Some(self.pushes.clone()))
    }

    /// A connection for long polls.
    fn poll_client(&self, address: String, cluster: Option<ClusterId>) -> Client {
        let config = peer::client::Config { in_flight_max: self.config.polls_max, ..self.config.client.clone() };
        Client::new(self.seams.clone(), config, address, Class::Bulk, self.identity(cluster), None)
    }

    fn identity(&self, cluster: Option<ClusterId>) -> Identity {
        Identity {
            role: Role::Gateway,
            node: None,
            cluster: cluster.or(self.config.installation),
            software: concat!("berth-gateway ", env!("CARGO_PKG_VERSION")).to_owned(),
            credential: self.config.credential.clone(),
            versions: peer::Versions::default(),
        }
    }
}

impl Nodes for Connections {
    fn table(&self) -> Arc<Table> {
        self.snapshot.load().table.clone()
    }

    fn learn(&self, owner: ShardOwner) {
        // Most owners that nodes name are known already. Checking first avoids a copy of the snapshot.
        if self.snapshot.load().table.knows(&owner) {
            return;
        }
        self.change(|snapshot| {
            let shard = owner.shard;
            if !Arc::make_mut(&mut snapshot.table).learn_owner(owner) {
                return Change::Nothing;
            }
            self.metrics.map_changes.increment();
            Change::Owners(vec![shard])
        });
    }

    async fn until(&self, key: &EntityKey, reached: impl Fn(Option<&ShardOwner>) -> bool + Send + Sync) {
        loop {
            let placed = {
                let snapshot = self.snapshot.load();
                snapshot.news.clone().zip(snapshot.table.place(key).map(|(shard, _)| shard))
            };
            let Some((news, shard)) = placed else {
                if self.mapped.subscribe().wait_for(|mapped| *mapped).await.is_err() {
                    return;
                }
                continue;
            };
            let Some(of_shard) = news.get(usize::from(shard.0)) else { return };
            let mut changed = pin!(of_shard.notified());
            // Registered before the check, so that no change is missed.
            changed.as_mut().enable();
            {
                let snapshot = self.snapshot.load();
                if !snapshot.news.as_ref().is_some_and(|newest| Arc::ptr_eq(newest, &news)) {
                    continue;
                }
                if snapshot.table.place(key).is_none_or(|(_, owner)| reached(owner)) {
                    return;
                }
            }
            changed.await;
        }
    }

    fn report_stale_map(&self) {
        self.inquire();
    }

    fn count_result(&self, node: NodeId, shard: ShardId, tally: Tally) {
        *self.results.lock().entry((node, shard)).or_default() += tally;
    }

    fn has_mixed_clusters(&self) -> bool {
        // If its own cluster is gone, requests wait for a successor.
        self.is_mixed.load(Ordering::Relaxed) && self.snapshot.load().reaches_cluster()
    }

    fn connected(&self) -> Vec<String> {
        let lines = self.snapshot.load().lines();
        lines.iter().filter(|line| line.version().is_some()).map(|line| line.address().to_owned()).collect()
    }

    fn anyone(&self, turn: u32) -> Option<String> {
        let snapshot = self.snapshot.load();
        let connected: Vec<_> = snapshot.clients.values().filter(|client| client.peer().is_some()).collect();
        let candidates = if connected.is_empty() { snapshot.clients.values().collect() } else { connected };
        let position = (turn as usize).checked_rem(candidates.len())?;
        candidates.get(position).map(|client| client.address().to_owned())
    }

    fn replica(&self, shard: ShardId, start: u64, attempt: u32) -> Option<String> {
        let snapshot = self.snapshot.load();
        let is_connected = |address: &str| snapshot.clients.get(address).is_some_and(|client| client.peer().is_some());
        snapshot.replicas.choose(shard, start, attempt, is_connected).cloned()
    }

    fn is_replicated(&self, kind: &str) -> bool {
        self.snapshot.load().replicated_kinds.as_ref().is_some_and(|kinds| kinds.contains(kind))
    }

    fn knows_replicated_kinds(&self) -> bool {
        self.snapshot.load().replicated_kinds.is_some()
    }

    fn key_lifetime(&self) -> Option<Duration> {
        self.snapshot.load().key_lifetime
    }

    fn cluster(&self) -> Option<ClusterId> {
        let snapshot = self.snapshot.load();
        let named = || snapshot.clients.values().find_map(|client| client.peer()?.cluster);
        snapshot.cluster.or_else(named)
    }

    fn replacements(&self) -> u64 {
        self.snapshot.load().succession.count
    }

    fn version(&self, address: &str) -> Option<ClusterVersion> {
        self.snapshot.load().line(address)?.version()
    }

    async fn call(
        &self,
        address: &str,
        payload: Bytes,
        deadline: BootInstant,
        given_up: impl Future<Output = ()> + Send,
    ) -> Result<Bytes, CallError> {
        let line = self.serving_line(&self.snapshot.load(), address)?;
        line.call_unless(payload, false, deadline, given_up).await.map_err(|error| failed(address, &error))
    }

    async fn poll(
        &self,
        address: &str,
        payload: Bytes,
        deadline: BootInstant,
        given_up: impl Future<Output = ()> + Send,
    ) -> Result<Bytes, CallError> {
        let line = {
            let snapshot = self.snapshot.load();
            let Line { client, detour } = self.serving_line(&snapshot, address)?;
            let next = client.address();
            Line { client: self.polls.client(next, || self.poll_client(next.to_owned(), snapshot.cluster)), detour }
        };
        line.call_unless(payload, true, deadline, given_up).await.map_err(|error| failed(address, &error))
    }
}

fn failed(address: &str, error: &peer::CallError) -> CallError {
    tracing::debug!(%address, "a call failed: {error}");
    match error {
        peer::CallError::Overloaded => CallError::Busy,
        error if error.may_have_been_executed() => CallError::MaybeExecuted,
        _ => CallError::NotExecuted,
    }
}

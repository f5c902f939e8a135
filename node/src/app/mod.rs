//! Wires the modules of a node together, and takes it through its lifecycle: start, drain and shutdown. No other module imports
//! this one.

mod admin_port;
mod checks;
mod context;
mod definitions;
mod files;
mod foreign_files;
mod founding;
mod node;
mod opening;
mod polling;
mod shard_count;
mod stages;
mod tasks;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use berth_shared::auth::Guard;
use berth_shared::ids::{NodeId, ShardId};
use berth_shared::net::tls::{Certificates, Expiry, PortTls};
use berth_shared::part::Part;
use berth_shared::progress::Progress;
use berth_shared::seam::Seams;
use berth_shared::seam::network::Listener;
use berth_shared::telemetry::Tracing;
use berth_shared::views::report::{NodeReport, NodeState};

use crate::archive::LaterErasures;
use crate::cluster::bootstrap::StartWait;
use crate::cluster::identity::{self, Identity};
use crate::cluster::membership;
use crate::cluster::plan::Plan;
use crate::config::{ClusterConfig, Config};
use crate::disk::Disk;
use crate::entity::Registry;
use crate::health::{clocks, notices};
use crate::journal;
use crate::lifecycle::stage::Stage;
use crate::lifecycle::{attempts, drain, hand_over};
use crate::metrics::{Metrics, REFUSALS};
use crate::shard::Shard;
use crate::shard::kinds::{Kinds, Program};
use crate::shard::work::Work;
use crate::store;
use crate::{admin, calls};
use admin_port::Current;
use node::Node;

pub use crate::error::Error;
pub(crate) use definitions::declare;

/// A started node: its ports are bound, and it joins its cluster and opens its shards in the background. Dropping the handle
/// leaves the node running; [`Handle::shutdown`] stops it.
#[derive(Debug)]
pub struct Handle {
    pub node: NodeId,
    address: String,
    admin_address: String,
    pub metrics: Metrics,
    stage: watch::Receiver<Stage>,
    current: Current,
    seams: Seams,
    cluster: ClusterConfig,
    program: Arc<Program>,
    /// True if the data directory was already in use before this start.
    had_data: bool,
    has_endpoints: bool,
    is_opening: Arc<AtomicBool>,
    later_erasures: Arc<parking_lot::Mutex<LaterErasures>>,
    drain: drain::Order,
    /// Cancelled by a drain, and before a restart.
    leaving: CancellationToken,
    shutdown: CancellationToken,
    task: tokio::task::JoinHandle<Result<(), Error>>,
    /// Held until everything is closed, because dropping it unlocks the data directory.
    disk: Arc<dyn Disk>,
}

/// Starts a node on `disk` with the kinds of `registry` and the gossip of `membership`. Returns once its ports are bound.
/// [`Handle::is_ready`] tells when its replicas serve, [`Handle::ended`] when an error has stopped it.
///
/// The future is boxed here, so that the programs that await it do not compile the whole node once more.
pub fn start(
    config: Config,
    registry: Registry,
    disk: Arc<dyn Disk>,
    membership: Arc<dyn membership::Engine>,
    seams: Seams,
    tracing: Tracing,
) -> BoxFuture<'static, Result<Handle, Error>> {
    if cfg!(panic = "abort") {
        return Box::pin(std::future::ready(Err(Error::PanicsAbort)));
    }
    if let Some(kind) = registry.iter().find(|kind| kind.wraps_integers()) {
        return Box::pin(std::future::ready(Err(Error::IntegersWrap { kind: kind.name() })));
    }

    let disk = config.store.limits().impose_on(disk);
    Box::pin(begin(config, registry, disk, membership, seams, tracing))
}

async fn begin(
    mut config: Config,
    registry: Registry,
    disk: Arc<dyn Disk>,
    membership: Arc<dyn membership::Engine>,
    seams: Seams,
    tracing: Tracing,
) -> Result<Handle, Error> {
    let seams = seams.with_round_trip(config.cluster.round_trip());
    let program = Arc::new(definitions::declare(&config, registry, tracing)?);
    let registry = program.own().registry.clone();
    // These seams secure connections between pods. The admin port uses the plain ones and TLS of its own.
    let (peer, peer_seams, peer_expiry) = std::mem::take(&mut config.peer).start(&seams).await?;
    config.peer = peer;
    // Ports come first: a node that cannot bind them must not touch its data directory.
    let (listener, address) = listen(&mut config.listen, &peer_seams).await?;
    let (admin_listener, admin_address) = listen(&mut config.admin_listen, &seams).await?;
    let identity = load_identity(&config, &*disk, &seams)?;
    let metrics = Metrics::new(&identity.node.to_string(), program.reports())?;
    let guard = Arc::new(Guard::start(&config.admin_auth, &metrics.page, REFUSALS, "admin", &seams).await?);
    let endpoints = calls::endpoints(&config.endpoints, &registry, &metrics.page, &seams).await?;
    let ((stage_sender, stage), cluster) = (watch::channel(Stage::default()), config.cluster.clone());
    let (shutdown, drain) = (CancellationToken::new(), drain::Order::default());
    let (node, had_data, has_endpoints) = (identity.node, identity.hosted, !config.endpoints.is_empty());
    let tls = PortTls::start(&config.admin_tls, &seams).await?;
    let admin_url = notices::admin_url(&admin_address, config.address(), tls.is_some());
    let running = Node {
        config,
        registry,
        program: program.clone(),
        endpoints,
        disk: disk.clone(),
        membership,
        seams: peer_seams,
        outside_seams: seams.clone(),
        tracing,
        guard,
        certificates: watch_certificates(peer_expiry, tls.as_ref(), &metrics, &seams),
        admin_url,
        identity,
        start_wait: StartWait::default(),
        if_copy: membership::IfCopy::new(shutdown.clone()),
        metrics: metrics.clone(),
        is_opening: Arc::default(),
        later_erasures: Arc::default(),
        stage: stage_sender,
        drain: drain.clone(),
        shutdown: shutdown.clone(),
        closing: CancellationToken::new(),
    };
    let (is_opening, later_erasures) = (running.is_opening.clone(), running.later_erasures.clone());
    let (shown, current) = watch::channel(None);
    let (current, leaving) = (Current(current), drain.given.child_token());
    let access = admin_port::access(&running, &current, &seams);
    admin::start(admin_listener, access, tls, leaving.clone(), shutdown.clone())
        .map_err(|source| Error::Listen { address: admin_address.clone(), source })?;
    tracing::info!(%node, %address, admin = admin_address, "node started");
    let task = seams.spawner.spawn(stages::run(running, listener, stages::Shown(shown)));
    Ok(Handle {
        node,
        address,
        admin_address,
        metrics,
        stage,
        current,
        seams,
        cluster,
        program,
        had_data,
        has_endpoints,
        is_opening,
        later_erasures,
        drain,
        leaving,
        shutdown,
        task,
        disk,
    })
}

fn watch_certificates(peer: Option<Expiry>, admin: Option<&PortTls>, metrics: &Metrics, seams: &Seams) -> Certificates {
    let ports = [("peer", peer), ("admin", admin.map(|tls| tls.expiry(seams)))];
    let certificates = Certificates::watch(&ports, seams);
    certificates.observe(&metrics.page);
    certificates
}

impl Handle {
    /// Peer address, for gateways and other nodes.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The program's kinds together with those of the highest deployment that the node knows.
    #[doc(hidden)]
    pub fn kinds(&self) -> Arc<Kinds> {
        self.program.newest()
    }

    /// The report on the shards that this node has restored since its start.
    #[doc(hidden)]
    pub fn later_erasures(&self) -> LaterErasures {
        self.later_erasures.lock().clone()
    }

    /// True while the node opens its journal and store. That takes as long as they are large, and cannot be counted.
    #[doc(hidden)]
    pub fn is_opening(&self) -> bool {
        self.is_opening.load(Ordering::Relaxed)
    }

    /// The node's long work.
    #[doc(hidden)]
    pub fn progress(&self) -> Vec<Progress> {
        self.current.get().map_or_default(|context| context.reporter.progress.all())
    }

    /// True if a replica of this node belongs to a copy that was not released.
    #[doc(hidden)]
    pub fn is_held_copy(&self) -> bool {
        let hosted = self.current.get().map_or_default(|context| context.links.shard_table.all());
        hosted.iter().any(|hosted| hosted.shard.machine().agenda.calls.is_held_as_copy())
    }

    /// The kinds that clients can use.
    #[doc(hidden)]
    pub fn served(&self) -> Arc<Registry> {
        self.program.served()
    }

    pub fn admin_address(&self) -> &str {
        &self.admin_address
    }

    /// True if the node is ready. Each replica that it should have then owns its shard under a lease, or has caught up with a
    /// live owner.
    pub fn is_ready(&self) -> bool {
        self.stage.borrow().state() == NodeState::Ready
    }

    /// Like [`Self::is_ready`], but also true if the node only cannot run the deployed kinds.
    pub fn serves(&self) -> bool {
        self.stage.borrow().state_of_replicas() == NodeState::Ready
    }

    /// True while a command does not return, so that only a restart of the process helps.
    pub fn has_hang(&self) -> bool {
        self.current.get().is_some_and(|context| context.penalties.has_hang())
    }

    /// What is wrong with the node's disk or files, in sentences for operators.
    pub fn disk_faults(&self) -> Vec<String> {
        self.current.get().map_or_default(|context| context.standing.faults.sentences())
    }

    /// Shards owned by this node.
    pub fn owned(&self) -> Vec<ShardId> {
        self.current.get().map_or_default(|context| context.standing.owners.owned())
    }

    /// The parts of this node's open replicas, without the system shard.
    pub fn parts(&self) -> Vec<Part> {
        let hosted = self.current.get().map_or_default(|context| context.links.shard_table.all());
        hosted.iter().map(|hosted| hosted.shard.part()).collect()
    }

    /// The open replicas, for tests that they are freed.
    #[doc(hidden)]
    pub fn replicas(&self) -> Vec<Weak<Shard>> {
        let Some(context) = self.current.get() else { return Vec::new() };
        context.links.hosted().map(|hosted| Arc::downgrade(&hosted.shard)).collect()
    }

    /// The requests and the applied records that this node's open replicas have counted.
    #[doc(hidden)]
    pub fn work(&self) -> (u64, u64) {
        let hosted = self.current.get().map_or_default(|context| context.links.shard_table.all());
        let work = || hosted.iter().map(|hosted| &hosted.shard.work);
        (work().map(Work::requests).sum(), work().map(Work::records).sum())
    }

    /// The newest plan that this node knows.
    #[doc(hidden)]
    pub fn plan(&self) -> Option<Arc<Plan>> {
        self.current.get()?.links.plans.newest()
    }

    /// For a program that has stepped the wall clock of its seams: resolves once the node uses the new time, and has run the timers
    /// that are due. The caller limits the wait.
    #[doc(hidden)]
    ///
    /// The result names a timer or a postponed message that has failed since the last call.
    pub fn follow_clock(&self) -> BoxFuture<'static, Option<String>> {
        let (current, seams) = (self.current.get(), self.seams.clone());
        Box::pin(async move {
            let context = current?;
            clocks::follow_step(&context.links, &context.clock, &seams).await
        })
    }

    /// Live bytes in the node's journal; 0 before it is open.
    pub fn journal_live_bytes(&self) -> u64 {
        self.current.get().map_or(0, |context| context.journal.live_bytes())
    }

    /// This node's report; `None` before it has joined a cluster.
    pub fn report(&self) -> Option<NodeReport> {
        self.current.get().map(|context| context.reporter.report())
    }

    /// Starts to remove the node from its cluster, as the admin port does: its replicas move to other nodes. If too few come for
    /// that, its shards go on with fewer replicas. This cannot be undone.
    pub fn drain(&self) {
        self.drain.remove();
    }

    /// Returns when a drain is complete, so that the node's disk may be deleted. [`Self::shutdown`] is due then. A new node without a
    /// cluster has nothing to drain.
    pub async fn left(&self) {
        self.drain.given.cancelled().await;
        self.until_drained().await;
        self.finish_attempts().await;
    }

    /// Drains the node before a stop. If no other node takes its replicas within `cluster.successor_wait`, it keeps them and their
    /// votes. [`Self::shutdown`] is due afterwards.
    pub async fn leave(&self) {
        self.drain.given.cancel();
        tokio::select! {
            biased;
            () = self.until_drained() => {}
            () = drain::until_no_successor(self.stage.clone(), &self.drain, &self.cluster, &self.seams) => {}
        }
        // The last node of a cluster still owns its shards.
        self.finish_attempts().await;
    }

    async fn until_drained(&self) {
        drain::until_empty(self.stage.clone(), self.had_data, self.cluster.drain_deadline.0, &self.seams).await;
        self.drain.is_done.store(true, Ordering::Relaxed);
    }

    /// True if an operator has asked for a drain, and it is not complete.
    pub(crate) fn is_being_removed(&self) -> bool {
        self.drain.is_removal() && !self.drain.is_done.load(Ordering::Relaxed)
    }

    /// Prepares a restart: lets running calls finish, hands the shards that the node owns to other voters, and keeps its replicas. If a shard
    /// would lose its quorum, the node waits for other nodes or drains instead, for at most
    /// `cluster.drain_deadline`. A drain that has begun before is awaited. [`Self::shutdown`] is due afterwards.
    pub async fn hand_over(&self) {
        self.leaving.cancel();
        if self.drain.given.is_cancelled() {
            return self.leave().await;
        }
        let stage = self.stage.borrow().clone();
        let Stage::Hosting(standing) = stage else { return };
        self.finish_attempts().await;
        hand_over::give_up_ownership(&standing, &self.seams).await;
        let spared = async {
            if hand_over::until_spared(&standing, &self.seams).await == hand_over::Then::Drain {
                tokio::select! {
                    biased;
                    () = self.leave() => {}
                    () = hand_over::until_blocked(&standing, &self.seams) => {}
                }
            }
        };
        let cause = tokio::select! {
            biased;
            () = spared => None,
            () = hand_over::until_all_seem_to_stop(&standing, &self.seams) => Some("like the nodes before this one"),
            () = self.seams.spawner.sleep(self.cluster.drain_deadline.0) => Some("after cluster.drain_deadline"),
        };
        if let Some(cause) = cause {
            tracing::warn!("stopping {cause}: shards may have no quorum until this node or another is back");
        }
        // A long hand-over outlasts the pause of the attempts.
        Self::finish_attempts_of(std::slice::from_ref(self)).await;
    }

    /// Starts no more attempts of calls, and waits until the results of running ones are stored, for at most
    /// `cluster.drain_deadline`. [`Self::shutdown`] is due afterwards.
    pub async fn finish_attempts(&self) {
        let standing = self.stage.borrow().standing().filter(|_| self.has_endpoints).cloned();
        match standing {
            Some(standing) => attempts::finish_together(&standing, self.cluster.drain_deadline.0, &self.seams).await,
            None => Self::finish_attempts_of(std::slice::from_ref(self)).await,
        }
    }

    /// Like [`Self::finish_attempts`], for the nodes of one process. None starts an attempt while another one still waits.
    pub async fn finish_attempts_of(nodes: &[Self]) {
        let Some(first) = nodes.first() else { return };
        let owned: Vec<_> = nodes
            .iter()
            .filter_map(|node| node.current.get().map(|context| context.links.shard_table.clone()))
            .collect();
        let shard_tables: Vec<_> = owned.iter().map(Arc::as_ref).collect();
        attempts::finish(&shard_tables, first.cluster.drain_deadline.0, &first.seams).await;
    }

    /// Returns when the node has stopped by itself, which only a fatal error causes. [`Self::shutdown`] returns that error.
    pub async fn ended(&self) {
        let mut stage = self.stage.clone();
        while stage.changed().await.is_ok() {}
    }

    /// Announces that the node stops, lets running requests finish, stops the groups, and closes journal and store. Fails with
    /// the error that had stopped the node before, if any.
    pub async fn shutdown(self) -> Result<(), Error> {
        self.shutdown.cancel();
        let ended = self.task.await.unwrap_or(Err(Error::Panicked));
        drop(self.disk);
        tracing::info!(node = %self.node, "node stopped");
        ended
    }
}

fn load_identity(config: &Config, disk: &dyn Disk, seams: &Seams) -> Result<Identity, Error> {
    foreign_files::check(disk)?;
    let files = [journal::data_file(disk).map_err(identity::Error::from)?, store::Config::default().file_name];
    let files = [files[0].as_str(), files[1].as_str()];
    let identity = Identity::load(disk, &*seams.random, config.address(), &files)?;
    identity.check_program(config.peer.versions.supported())?;
    Ok(identity)
}

/// Binds `address`, and replaces a port 0 in it by the one that was assigned. Also returns the actual address.
async fn listen(address: &mut String, seams: &Seams) -> Result<(Box<dyn Listener>, String), Error> {
    let listen_error = |source| Error::Listen { address: address.clone(), source };
    let listener = seams.network.listen(address).await.map_err(listen_error)?;
    let local_address = listener.local_address().map_err(listen_error)?;
    if address.ends_with(":0") {
        address.clone_from(&local_address);
    }
    Ok((listener, local_address))
}

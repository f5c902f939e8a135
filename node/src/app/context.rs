//! Builds the parts of a node that has joined a cluster. Only `app` sees them all; each task gets those that it uses.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use tokio::sync::watch;

use berth_shared::ids::ClusterId;
use berth_shared::seam::Seams;
use berth_shared::seam::network::Listener;
use berth_shared::seam::simulation;
use berth_shared::views::machine_view::MachineReport;

use super::node::Node;
use super::opening::{self, Opened};
use super::{checks, shard_count};
use crate::admin::splits::Splits;
use crate::admin::status::OwnStatus;
use crate::calls::operations::Operations;
use crate::checks::Checks;
use crate::cluster::bootstrap::Answerer;
use crate::cluster::clock::NodeClock;
use crate::cluster::identity::Identity;
use crate::cluster::incarnations::Incarnations;
use crate::cluster::plans::Plans;
use crate::cluster::reconcile::Moves;
use crate::cluster::regions::KnownRegions;
use crate::cluster::system;
use crate::cluster::version::NodeVersions;
use crate::config::Config;
use crate::deployments::Deployments;
use crate::deployments::ability::Ability;
use crate::error::Error;
use crate::health::capacity::Findings;
use crate::health::gather::Gatherer;
use crate::health::load::LoadReporter;
use crate::health::notices::Notices;
use crate::health::thresholds;
use crate::health::{clocks, disk_space, jobs, observe, overload};
use crate::journal::Journal;
use crate::lifecycle::announce::{self, Readings};
use crate::lifecycle::stage::Stage;
use crate::lifecycle::standing::{NewHalves, Standing};
use crate::links::Links;
use crate::penalties::{self, keeper::Keeper};
use crate::raft::Groups;
use crate::repair::history::History;
use crate::replicas::message_transport::PeerTransport;
use crate::replicas::{Parts, Replicas, recover};
use crate::report::{About, Reporter};
use crate::service::owners::Owners;
use crate::shard::executor;
use crate::shard::maintenance::driver::Driver;
use crate::shard::state::residency::Residency;
use crate::shard::table::ShardTable;
use crate::store::Store;
use crate::stored_identity::StoredIdentity;
use crate::transport::peers::Peers;

pub(super) struct NodeContext {
    pub(super) cluster: ClusterId,
    pub(super) links: Links,
    pub(super) standing: Arc<Standing>,
    pub(super) readings: Readings,
    pub(super) capacity: Findings,
    pub(super) journal: Journal,
    pub(super) store: Store,
    /// As of this start.
    pub(super) repairs: History,
    pub(super) stored_identity: Arc<StoredIdentity>,
    pub(super) residency: Arc<Residency>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) driver: Driver,
    pub(super) reporter: Arc<Reporter>,
    pub(super) gatherer: Gatherer,
    pub(super) moves: Arc<Moves>,
    pub(super) splits: Arc<Splits>,
    pub(super) load: Arc<LoadReporter>,
    pub(super) calls: Operations,
    pub(super) checks: Arc<Checks>,
    pub(super) penalties: Arc<Keeper>,
    pub(super) deployments: Arc<Deployments>,
    pub(super) clock: Arc<NodeClock>,
    pub(super) versions: Arc<NodeVersions>,
    pub(super) incarnations: Arc<Incarnations>,
}

impl NodeContext {
    /// Opens the files, and creates everything that the node's tasks share.
    pub(super) async fn open(
        node: &Node,
        identity: Identity,
        cluster: ClusterId,
        listener: &mut dyn Listener,
        answerer: &Answerer,
    ) -> Result<Self, Error> {
        let (config, seams) = (&node.config, &node.seams);
        let supported = config.peer.versions.supported();
        let versions = Arc::new(NodeVersions::new(identity.cluster_version(), supported, config.cluster.hold_version));
        observe::version(&node.metrics, &versions.committed);
        node.program.follow(versions.committed.clone());
        let peers =
            Peers::refusing_older(seams.for_consensus(), node.speaker(cluster), Some(versions.committed.clone()));
        // These come first, because groups keep the addresses with which their members were added. If this directory is a
        // copy, its original cluster may run there.
        for member in identity.last_members() {
            peers.suggest(member.node, &member.address);
        }
        let opened = opening::open(node, identity, cluster, &peers, listener, answerer).await?;
        let shard_table = ShardTable::new(shard_count::find_shards(node, &opened, cluster, listener, answerer).await?);
        let (disk, table) = (node.disk.clone(), shard_table.clone());
        let incarnations = Arc::new(seams.spawner.blocking(move || Incarnations::open(&*disk, table)).await);
        node.program.note_recoveries(incarnations.recoveries());
        let links = Links {
            node: opened.identity.node,
            gossip: opened.gossip.clone(),
            peers,
            plans: Plans::default(),
            shard_table,
        };
        let context = Self::new(node, cluster, opened, links, versions, incarnations)?;
        context.penalties.load().await;
        context.replicas.set_forgotten_below(context.repairs.forgotten_below);
        // Entries arrive before the disk is watched.
        if let Ok(space) = node.disk.space() {
            let reserve = config.store.reserve.0;
            let is_low = disk_space::is_low_on(space, reserve, false);
            let allowed = disk_space::allowance(space, reserve, &context.store.statistics(), is_low);
            context.standing.groups.intake().allow(allowed);
        }
        context.register_metrics(node);
        context.register_notices(node);
        Ok(context)
    }

    fn new(
        node: &Node,
        cluster: ClusterId,
        Opened { identity, journal, store, repairs, left_out, .. }: Opened,
        links: Links,
        versions: Arc<NodeVersions>,
        incarnations: Arc<Incarnations>,
    ) -> Result<Self, Error> {
        let (config, seams) = (&node.config, &node.seams);
        let is_restoring = config.archive.wanted().is_some() && identity.record().is_some() && !identity.founded;
        let readings = readings(node, &identity);
        let standing = standing(node, identity, links.clone());
        let residency = Residency::with_keys(config.shard.resident_bytes_max.as_usize(), config.shard.keys_bytes());
        // A simulation must not depend on the machine that runs it.
        let cores = std::thread::available_parallelism().ok().filter(|_| simulation::current().is_none());
        residency.fit_to_cores(cores.map_or(1, usize::from));
        let (moves, clock) = (Arc::new(Moves::default()), Arc::new(NodeClock::new(seams.clock.clone())));
        let reporter = Arc::new(reporter(node, cluster, &standing, &moves));
        let gatherer = Gatherer { reporter: reporter.clone(), peers: links.peers.clone(), seams: seams.clone() };
        let splits = Arc::new(Splits {
            links: links.clone(),
            moves: moves.clone(),
            outlook: observe::outlook(&node.metrics, &links.shard_table),
            turn: tokio::sync::Mutex::default(),
            seams: seams.clone(),
        });
        let driver = Driver::new(clock.trust.clone(), standing.disk_is_low.clone());
        let parts = Parts {
            node: links.node,
            executor: executor_config(config, cluster, links.shard_table.founded(), &clock),
            program: node.program.clone(),
            system_registry: Arc::new(system::registry()?),
            journal: journal.clone(),
            store: store.clone(),
            groups: standing.groups.clone(),
            residency: residency.clone(),
            owners: standing.owners.clone(),
            shard_table: links.shard_table.clone(),
            peers: links.peers.clone(),
            message_transport: Arc::new(message_transport(node, &standing, &incarnations)),
            endpoints: node.endpoints.clone(),
            driver: driver.clone(),
            runs_agenda: config.shard.agenda,
            batches: node.metrics.batches.clone(),
            moves_max: config.cluster.moves_per_node,
            disk_is_low: standing.disk_is_low.clone(),
            seams: clocks::corrected(seams, &clock),
        };
        let replicas = Arc::new(Replicas::new(parts, is_restoring, left_out));
        Ok(Self {
            cluster,
            checks: checks::new(node, &standing, (&journal, &store), &replicas, &gatherer, &clock),
            stored_identity: Arc::new(StoredIdentity::new(&node.disk, standing.identity.clone())),
            deployments: deployments(node, &standing, &versions),
            load: load_reporter(node, &links, &store),
            penalties: Keeper::new(&node.disk, &node.program, clocks::corrected(seams, &clock)),
            calls: Operations::new(links.clone(), node.endpoints.clone(), seams.clone()),
            links,
            standing,
            readings,
            capacity: Findings::default(),
            journal,
            store,
            repairs,
            residency,
            replicas,
            driver,
            reporter,
            gatherer,
            moves,
            splits,
            clock,
            versions,
            incarnations,
        })
    }

    pub(super) fn status(&self) -> OwnStatus {
        OwnStatus {
            reporter: self.reporter.clone(),
            notices: self.standing.notices.clone(),
            versions: self.versions.clone(),
            splits: self.splits.clone(),
            load: self.load.clone(),
        }
    }

    pub(super) fn recovery(&self) -> recover::Context {
        recover::Context {
            cluster: self.cluster,
            links: self.links.clone(),
            address: self.standing.identity.address.clone(),
            journal: self.journal.clone(),
            store: self.store.clone(),
            owners: self.standing.owners.clone(),
            replicas: self.replicas.clone(),
            incarnations: self.incarnations.clone(),
        }
    }

    pub(super) fn penalty_operations(&self, stage: watch::Receiver<Stage>, seams: &Seams) -> penalties::Operations {
        penalties::Operations { keeper: self.penalties.clone(), links: self.links.clone(), stage, seams: seams.clone() }
    }

    fn register_metrics(&self, node: &Node) {
        let (metrics, shard_table) = (&node.metrics, &self.links.shard_table);
        observe::files(metrics, &self.journal, &self.store);
        observe::shards(metrics, &self.standing.owners, shard_table);
        observe::agendas(metrics, shard_table, &node.seams);
        self.calls.survey.observe(&metrics.page);
        observe::derived(metrics, &node.program.own().definitions, shard_table);
        self.deployments.observe(&metrics.page);
        observe::residency(metrics, &self.residency);
        observe::conflicts(metrics, &self.standing.conflicts);
        self.standing.faults.observe(metrics);
        let (repairs, clock) = (self.repairs.clone(), node.seams.clock.clone());
        let help = "Starts within the last day at which the node has replaced damaged files; at most 3.";
        let count = move || repairs.recent_repairs(clock.wall_micros()) as f64;
        metrics.page.observed_gauge("berth_node_recent_repairs", help, &[], count);
        jobs::observe(metrics, &self.driver, &node.seams);
        observe::moves(metrics, &self.moves);
        self.load.observe(metrics);
        observe::splits(metrics, shard_table.founded(), &*self.links.gossip, &self.links.plans);
        observe::clock(metrics, &self.clock, shard_table);
    }

    fn register_notices(&self, node: &Node) {
        let (notices, shard_table, config) = (&self.standing.notices, &self.links.shard_table, &node.config);
        notices.of_disk_faults(&self.standing.faults);
        notices.of_keys(&node.guard);
        notices.of_certificates(&node.certificates);
        notices.of_audit_log();
        notices.of_version(&self.versions);
        notices.add_source(crate::health::broken_links::source(&self.links, &node.seams));
        notices.add_source(jobs::source(&self.driver, &node.seams));
        notices.of_shortage(&self.standing.shortage);
        notices.of_founding_settings(&config.cluster, &self.links.plans);
        notices.of_raising(&config.cluster, &self.links, &node.seams);
        notices.of_snapshots(&self.standing.groups);
        notices.of_unique_values(shard_table);
        notices.of_messages(shard_table, &config.shard, &node.seams);
        notices.of_families(&self.capacity.sizes, shard_table, &config.cluster);
        let survey = self.calls.survey.clone();
        notices.add_source(move || survey.findings());
        let deployments = self.deployments.clone();
        notices.add_source(move || deployments.findings().into_iter().chain(deployments.unguarded()));
        let penalties = self.penalties.clone();
        notices.add_source(move || penalties.findings());
        notices.of_clock(&self.clock, shard_table);
        notices.of_idempotency_keys(shard_table, &config.shard);
        notices.of_key_filters(&self.residency);
        notices.of_too_few_shards(self.links.node, &self.links.plans);
        notices.add_source(overload::source(shard_table, &node.seams));
        notices.of_stuck_replicas(&self.links, &node.seams);
        notices.of_held_replicas(shard_table);
        notices.of_incarnations(&self.incarnations);
        notices.of_lost_quorums(shard_table, &node.admin_url);
        notices.of_lagging_replicas(self.links.node, shard_table);
        thresholds::watch(notices, &node.metrics);
        notices.of_installation(config.bootstrap().installation, self.cluster);
    }
}

fn readings(node: &Node, identity: &Identity) -> Readings {
    let (archive, deployment) = (Arc::new(Mutex::new(node.archive_facts(identity))), Some(node.program.watch_newest()));
    let (scripts, endpoints) = (node.program.host().cloned(), Some(node.endpoints.clone()));
    Readings { archive, deployment, scripts, endpoints, ..Readings::default() }
}

fn standing(node: &Node, identity: Identity, links: Links) -> Arc<Standing> {
    let (config, notices) = (&node.config, Arc::<Notices>::default());
    Arc::new(Standing {
        disk_is_low: Arc::new(AtomicBool::new(node.disk_is_low())),
        groups: Groups::new(
            links.node,
            links.peers.clone(),
            config.cluster.replace_after.0,
            &node.seams.for_consensus(),
        ),
        owners: Owners::new(
            links.node,
            config.address().to_owned(),
            links.shard_table.founded(),
            config.zone.clone(),
            config.region.clone(),
            config.cluster.round_trip(),
        ),
        regions: KnownRegions::default(),
        conflicts: Arc::default(),
        conditions: Arc::default(),
        older_copies: notices.of_older_copies(&node.seams),
        faults: Arc::default(),
        shortage: Arc::default(),
        ability: Arc::new(Ability::new(node.program.clone())),
        notices,
        new_halves: NewHalves::new(node.seams.clone()),
        is_integrated: AtomicBool::new(false),
        leaves: AtomicBool::new(false),
        votes: Mutex::default(),
        failed_in_removal: Mutex::default(),
        stops: AtomicBool::new(false),
        facts_changed: Arc::default(),
        identity,
        links,
    })
}

fn deployments(node: &Node, standing: &Standing, versions: &NodeVersions) -> Arc<Deployments> {
    Arc::new(Deployments {
        program: node.program.clone(),
        ability: standing.ability.clone(),
        config: node.config.clone(),
        links: standing.links.clone(),
        committed: versions.committed.clone(),
        turn: tokio::sync::Mutex::default(),
        seams: node.seams.clone(),
    })
}

fn load_reporter(node: &Node, links: &Links, store: &Store) -> Arc<LoadReporter> {
    Arc::new(LoadReporter {
        links: links.clone(),
        disk: Arc::downgrade(&node.disk),
        store: store.clone(),
        config: node.config.clone(),
        view: watch::Sender::default(),
        scripts: node.program.host().cloned(),
        seams: node.seams.clone(),
    })
}

fn reporter(node: &Node, cluster: ClusterId, standing: &Standing, moves: &Arc<Moves>) -> Reporter {
    let links = &standing.links;
    let (id, address, owners) = (links.node, node.config.address().to_owned(), standing.owners.clone());
    let (stage, clock) = (node.stage.subscribe(), node.seams.clock.clone());
    let (members, plan) = (links.gossip.members(), links.plans.watch());
    let about = move || {
        let (heard, plan) = (members.borrow().clone(), plan.borrow().clone());
        let state = stage.borrow().state();
        let sightings = announce::present(&heard, plan.as_deref()).sightings(&*clock);
        About { node: id, cluster, address: address.clone(), state, sightings, members: owners.members(), plan }
    };
    let (members, intent) = (links.gossip.members(), node.config.intent());
    let machines = move || MachineReport { sightings: members.borrow().machines(), intent };
    let reporter = Reporter::new(about, links.shard_table.clone(), moves.clone());
    reporter.with_regions(standing.regions.clone()).with_machines(machines)
}

fn message_transport(node: &Node, standing: &Standing, incarnations: &Arc<Incarnations>) -> PeerTransport {
    let Links { gossip, peers, plans, shard_table, .. } = standing.links.clone();
    let (incarnations, owners) = (incarnations.clone(), standing.owners.clone());
    PeerTransport { incarnations, gossip, owners, plans, shard_table, peers, seams: node.seams.clone() }
}

fn executor_config(config: &Config, cluster: ClusterId, shards: u16, clock: &NodeClock) -> executor::Config {
    executor::Config {
        mailbox_max: config.shard.mailbox_max,
        batches_in_flight_max: config.shard.batches_in_flight(config.cluster.round_trip()),
        pacing: config.shard.paces(config.cluster.round_trip()).then(Arc::default),
        window_keys_max: config.shard.window_keys_max.unwrap_or(usize::MAX),
        shards,
        cluster,
        forced_keys_in_memory: config.shard.forced_keys_in_memory,
        clock_trust: clock.trust.clone(),
        chains: Arc::default(),
        worker_shares: Arc::default(),
    }
}

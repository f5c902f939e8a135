//! Starts the tasks of a node, and gives each the parts that it uses.

use std::sync::Arc;

use berth_shared::entity_permits::EntityPermits;
use berth_shared::ids::ShardId;
use berth_shared::protocol::peer;
use berth_shared::seam::Spawner;
use berth_shared::seam::network::Listener;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::context::NodeContext;
use super::node::Node;
use crate::admin::agenda;
use crate::admin::agendas::Agendas;
use crate::archive::Lag;
use crate::archive::writer::{self, Parts};
use crate::backup::archives::Archives;
use crate::backup::archiving::{self, Archiving};
use crate::backup::timelines::{self, SystemRegister};
use crate::cluster::bootstrap::Answerer;
use crate::cluster::plans;
use crate::cluster::reconcile::{Departing, Reconciler};
use crate::health::capacity::Capacity;
use crate::health::poll::Poll;
use crate::health::shortage::Shortage;
use crate::health::{
    clocks, conflicts, disk_space, free_pages, observe, omitted_rows, open_files, pressure, progress, round_trips,
    shard_sizes, stored_size,
};
use crate::lifecycle::announce::{self, Announcer};
use crate::lifecycle::comparing::Comparison;
use crate::lifecycle::{drain, given_away, giving_way, readiness, regions};
use crate::maintenance::backfill::Backfill;
use crate::maintenance::cursors::CursorSurvey;
use crate::maintenance::forgetting::Forgetting;
use crate::maintenance::{
    compaction, consumers, incarnations, recounting, renewal, retention, rewrites, system_shard, version,
};
use crate::penalties::watchdog;
use crate::repair::mending::Mending;
use crate::service::backlog::Backlog;
use crate::service::relay::{self, Relay};
use crate::service::{self, Service};

/// Starts the tasks of a node that belongs to a cluster, and may not know its plan yet.
pub(super) fn as_member(node: &Node, context: &NodeContext) {
    announce(node, context);
    measure_links(node, context);
    take_turns_at_rewrites(node, context);
    track_progress(node, context);
    let files = pressure::Files {
        disk: Arc::downgrade(&node.disk),
        store: context.store.clone(),
        journal: context.journal.clone(),
        reserve: node.config.store.reserve.0,
    };
    pressure::observe(&node.metrics, &context.standing, files, node.seams.clone());
    node.while_running(context.deployments.clone().pull());
    let (ability, changed) = (context.standing.ability.clone(), context.standing.facts_changed.clone());
    node.while_running(ability.run(changed, node.seams.clone()));
    let (standing, config) = (context.standing.clone(), &node.config.cluster);
    node.while_running(drain::when_asked(node.drain.clone(), standing, config, &node.metrics, node.seams.clone()));
    node.while_running(system_shard::run(
        context.links.clone(),
        context.standing.identity.clone(),
        node.config.clone(),
        system_shard::Policy {
            outlook: context.splits.outlook.clone(),
            balance: context.load.for_planner(&node.metrics),
        },
        node.seams.clone(),
    ));
}

/// A simulation forces rewrites every few seconds, which leaves no time for turns.
fn take_turns_at_rewrites(node: &Node, context: &NodeContext) {
    if node.config.store.forced_vacuum_interval.is_none() {
        let (ticket, members) = (context.readings.rewrite_ticket.clone(), context.links.gossip.members());
        context.store.take_turns(rewrites::turns(context.links.node, ticket, members, node.seams.clone()));
    }
}

/// Starts the tasks that watch the disk and the open files. Returns the one that must be awaited once the files are `closed`.
pub(super) fn watch_files(node: &Node, context: &NodeContext, closed: &CancellationToken) -> JoinHandle<()> {
    let (disk, standing, seams) = (Arc::downgrade(&node.disk), &context.standing, &node.seams);
    let comparison = Comparison::new(node.stage.subscribe(), context.readings.scripts.clone(), seams.clone());
    let repairs = context.repairs.clone();
    node.while_running(giving_way::run(standing.clone(), disk.clone(), repairs, comparison, seams.clone()));
    node.while_running(context.stored_identity.clone().keep_sound(seams.clone()));
    let putting_back = open_files::put_back(disk.clone(), standing.faults.clone(), seams.clone());
    seams.spawner.spawn(closed.clone().run_until_cancelled_owned(putting_back));
    seams.spawner.spawn(open_files::record_journal_end(context.journal.clone(), disk, closed.clone(), seams.clone()))
}

/// Starts the task that keeps penalties, and the watchdog for commands that hang or crash.
pub(super) fn watch_commands(node: &Node, context: &NodeContext) {
    node.while_running(context.penalties.clone().run(context.links.clone()));
    if matches!(node.seams.spawner, Spawner::Inline) {
        return;
    }

    let watched = watchdog::Watched {
        keeper: context.penalties.clone(),
        standing: Arc::downgrade(&context.standing),
        speaker: node.speaker(context.cluster),
        owns_process: node.config.owns_process,
        seams: node.seams.clone(),
    };
    match watchdog::start(watched) {
        Ok(thread) => node.while_running(async move {
            let _thread = thread;
            std::future::pending::<()>().await;
        }),
        Err(error) => tracing::error!(%error, "cannot watch for commands that hang or crash"),
    }
}

/// Starts the task that finishes repairs. It needs no plan, because the system shard may be among the damaged ones.
pub(super) fn mend(node: &Node, context: &NodeContext) {
    let mending = Mending {
        links: context.links.clone(),
        replicas: context.replicas.clone(),
        gate: context.standing.groups.gate(),
        gatherer: context.gatherer.clone(),
        faults: context.standing.faults.clone(),
        history: context.repairs.clone(),
        disk: Arc::downgrade(&node.disk),
        admin_url: node.admin_url.clone(),
        seams: node.seams.clone(),
    };
    node.while_running(mending.run());
}

/// Starts the tasks of a node that hosts its shards. Returns the writer of the archive, if there is one.
pub(super) fn as_host(node: &Node, context: &NodeContext, archives: &Archives) -> Option<Archiving> {
    let (shard_table, seams) = (&context.links.shard_table, &node.seams);
    compact(node, context);
    renew_states(node, context);
    let (driver, interval) = (&context.driver, node.config.store.forced_trim_interval);
    let cursors = CursorSurvey {
        program: node.program.clone(),
        shard_table: shard_table.clone(),
        gatherer: context.gatherer.clone(),
        committed: context.versions.committed.clone(),
    };
    node.while_running(retention::run(driver.clone(), shard_table.clone(), cursors, interval, seams.clone()));
    node.while_running(recounting::run(driver.clone(), shard_table.clone(), seams.clone()));
    maintain_derived(node, context);
    node.while_running(omitted_rows::watch(&context.standing.notices, shard_table.clone(), seams.clone()));
    let archiving = archive(node, context, archives);
    let forgetting = Forgetting {
        program: node.program.clone(),
        shard_table: shard_table.clone(),
        driver: driver.clone(),
        lag: context.capacity.lag.get().cloned(),
        key_lifetime: if interval.is_some() { std::time::Duration::ZERO } else { node.config.shard.key_lifetime.0 },
        forced_interval: interval,
        seams: seams.clone(),
    };
    node.while_running(Arc::new(forgetting).run());
    watch_health(node, context);
    node.while_running(context.checks.clone().run());
    reconcile(node, context);
    node.while_running(readiness::run(context.standing.clone(), context.stored_identity.clone(), seams.clone()));
    archiving
}

/// Starts the tasks that follow the cluster's time, its version and the incarnations of its shards.
pub(super) fn follow_cluster(node: &Node, context: &NodeContext) {
    let seams = &node.seams;
    node.while_running(clocks::watch(context.links.clone(), context.clock.clone(), seams.clone()));
    let is_founding = context.standing.identity.record().is_some() && !context.standing.identity.founded;
    let (versions, identity) = (context.versions.clone(), context.stored_identity.clone());
    node.while_running(version::run(context.links.clone(), versions, identity, is_founding, seams.clone()));
    node.while_running(context.stored_identity.clone().follow_members(context.links.plans.clone(), seams.clone()));
    let known = &context.incarnations;
    node.while_running(incarnations::follow(context.links.clone(), known.clone(), seams.clone()));
    node.while_running(incarnations::store(
        known.clone(),
        node.program.clone(),
        Arc::downgrade(&node.disk),
        seams.clone(),
    ));
}

/// Starts the tasks that watch for a full disk, for large shards, and for replicas that contradict each other.
fn watch_health(node: &Node, context: &NodeContext) {
    let (seams, facts_changed) = (&node.seams, context.standing.facts_changed.clone());
    let watched = disk_space::Watched {
        disk: Arc::downgrade(&node.disk),
        store: context.store.clone(),
        reserve: node.config.store.reserve.0,
        is_low: context.standing.disk_is_low.clone(),
        takes_removals: context.readings.disk_takes_removals.clone(),
        trend: context.capacity.trend.clone(),
    };
    context.standing.notices.of_disk(&watched);
    context.standing.notices.add_source(crate::health::absorption::source(&context.links.plans, &context.store));
    node.while_running(free_pages::count(watched.disk.clone(), watched.store.clone(), watched.reserve, seams.clone()));
    let announce = move || facts_changed.notify_one();
    let (intake, finding) = (context.standing.groups.intake(), context.standing.shortage.clone());
    let shortage = Shortage::new(intake, finding, node.config.cluster.replace_after.0);
    node.while_running(disk_space::watch(context.links.clone(), watched, shortage, announce, seams.clone()));
    if node.config.cluster.thresholds().is_some() {
        let (size, store, table) =
            (context.readings.stored_size.clone(), context.store.clone(), context.links.shard_table.clone());
        node.while_running(stored_size::watch(size, store, table, node.config.cluster.clone(), seams.clone()));
    }
    let (sizes, table) = (context.capacity.sizes.clone(), context.links.shard_table.clone());
    let limit_bytes = node.config.cluster.shard_size.0;
    node.while_running(shard_sizes::run(sizes, context.store.clone(), table, limit_bytes, seams.clone()));
    let (found, gatherer) = (context.standing.conflicts.clone(), context.gatherer.clone());
    let faults = context.standing.faults.clone();
    node.while_running(conflicts::watch(context.links.clone(), found, faults, gatherer, seams.clone()));
}

fn track_progress(node: &Node, context: &NodeContext) {
    let sources = progress::Sources {
        board: context.reporter.progress.clone(),
        standing: context.standing.clone(),
        moves: context.moves.clone(),
        store: context.store.clone(),
        definitions: node.program.own().definitions.clone(),
        seams: node.seams.clone(),
    };
    node.while_running(sources.track());
}

/// Starts to measure the round trips to other nodes. It needs no plan, which slow links may prevent.
fn measure_links(node: &Node, context: &NodeContext) {
    let found = Arc::new(round_trips::RoundTrips::new(node.config.cluster.round_trip()));
    context.standing.notices.of_round_trips(&found);
    observe::round_trips(&node.metrics, &found);
    let (seeds, address) = (node.config.cluster.seeds.clone(), node.config.address().to_owned());
    let (peers, conditions) = (context.links.peers.clone(), context.standing.conditions.clone());
    node.while_running(round_trips::watch(found, peers, conditions, seeds, address, node.seams.clone()));
}

/// Keeps this node's facts in gossip current, and follows those of the others: their addresses and the plan.
fn announce(node: &Node, context: &NodeContext) {
    let announcer = Announcer {
        standing: context.standing.clone(),
        readings: context.readings.clone(),
        residency: context.residency.clone(),
        config: node.config.clone(),
        metrics: node.metrics.clone(),
        stage: node.stage.subscribe(),
        seams: node.seams.clone(),
    };
    node.while_running(announcer.run());
    node.while_running(announce::follow(context.standing.clone()));
    node.while_running(regions::follow(context.standing.clone()));
    node.while_running(given_away::follow(context.standing.clone(), node.seams.clone()));
    regions::observe(&node.metrics, &context.standing);
    let (plans, members) = (context.links.plans.clone(), context.links.gossip.members());
    node.while_running(plans::pull(plans, members, context.links.peers.clone(), node.seams.clone()));
    node.while_running(announce::pass_on_plans(context.standing.clone()));
}

/// Serves gateways and other nodes. Returns the server's task.
pub(super) fn serve(
    node: &Node,
    listener: Box<dyn Listener>,
    context: &NodeContext,
    answerer: Answerer,
    poll: Arc<Poll>,
) -> JoinHandle<()> {
    let (replicas, held) = (context.replicas.clone(), context.replicas.clone());
    let backlog = Backlog::new(node.config.shard.commands_size.as_usize());
    observe::backlog(&node.metrics, &backlog);
    let (splits, calls) = (context.splits.clone(), context.calls.clone());
    let agendas = Agendas { calls: Arc::new(move || Some(calls.clone())), seams: node.seams.clone() };
    let status = context.status();
    let service = Service {
        gate: node.endpoints.gate.clone(),
        cluster: context.cluster,
        seams: node.seams.clone(),
        tracing: node.tracing,
        program: node.program.clone(),
        deployments: context.deployments.clone(),
        descriptions: service::descriptions::Descriptions::default(),
        shard_table: context.links.shard_table.clone(),
        owners: context.standing.owners.clone(),
        metrics: node.metrics.clone(),
        journal: context.journal.clone(),
        backlog,
        decoders: Arc::new(Semaphore::new(service::DECODERS_MAX)),
        permits: EntityPermits::new(node.config.shard.entity_queue_max),
        refused: context.standing.notices.of_refusals(&node.seams),
        groups: context.standing.groups.clone(),
        relay: relay(node, context),
        answerer,
        status: Arc::new(move |parts| status.read(parts)),
        splits: Arc::new(move |ask| Box::pin(splits.clone().answer(ask))),
        agendas: Arc::new(move |ask| Box::pin(agenda::answer(agendas.clone(), ask))),
        checks: context.checks.clone(),
        penalties: context.penalty_operations(node.stage.subscribe(), &node.seams),
        capacity: capacity(node, context),
        load: context.load.clone(),
        gossip: context.links.gossip.clone(),
        plans: context.links.plans.clone(),
        admit: Arc::new(move |shard, term, plan| {
            let replicas = replicas.clone();
            Box::pin(async move { replicas.admit(shard, term, plan.as_deref()).await })
        }),
        holdings: Arc::new(move |shards| {
            let held = held.clone();
            Box::pin(async move { held.holdings(&shards).await })
        }),
        polls: Arc::new(Semaphore::new(node.config.shard.polls_max)),
        rooms: service::presence::Rooms::new(node.seams.clone(), &node.metrics.page),
        client_keys: node.config.shard.client_keys(),
        poll,
        versions: context.versions.clone(),
        clock: context.clock.clone(),
        incarnations: context.incarnations.clone(),
    };
    let mut config = peer::server::Config { committed: Some(context.versions.committed.clone()), ..Default::default() };
    // One gateway may hold all long polls of the node, and its live queries ask for changes on the same connection.
    config.in_flight_max += node.config.shard.polls_max;
    let speaker = node.speaker(context.cluster);
    let (seams, closing) = (node.seams.clone(), node.closing.clone());
    node.seams.spawner.spawn(peer::serve(seams, config, listener, speaker, Arc::new(service), closing))
}

fn relay(node: &Node, context: &NodeContext) -> Arc<Relay> {
    let relay = Arc::new(Relay {
        identity: node.speaker(context.cluster),
        peers: context.links.peers.clone(),
        committed: context.versions.committed.clone(),
        polls_max: node.config.shard.polls_max,
        closing: node.closing.clone(),
        connections: relay::Connections::default(),
        seams: node.seams.clone(),
    });
    node.while_running(relay.clone().close_idle());
    relay
}

fn capacity(node: &Node, context: &NodeContext) -> service::Capacity {
    let capacity = Arc::new(Capacity {
        findings: context.capacity.clone(),
        disk: Arc::downgrade(&node.disk),
        store: context.store.clone(),
        journal: context.journal.clone(),
        residency: context.residency.clone(),
        shard_table: context.links.shard_table.clone(),
        config: node.config.clone(),
        seams: node.seams.clone(),
    });
    Arc::new(move || Box::pin(capacity.clone().report()))
}

/// Starts the tasks that move shards to where the plan wants them, and delete replicas that have moved away.
fn reconcile(node: &Node, context: &NodeContext) {
    let (peers, seams) = (context.links.peers.clone(), node.seams.clone());
    let (shard_table, plan) = (context.links.shard_table.clone(), context.links.plans.watch());
    let replicas = context.replicas.clone();
    let departing = Departing {
        node: context.links.node,
        shard_table: shard_table.clone(),
        plan: plan.clone(),
        members: context.links.gossip.members(),
        peers: peers.clone(),
        let_go: Arc::new(move |shard, last| {
            let replicas = replicas.clone();
            Box::pin(async move {
                match replicas.let_go(shard, last).await {
                    Ok(true) => tracing::info!(%shard, "replica deleted"),
                    Ok(false) => {}
                    Err(error) => tracing::error!(%shard, "cannot delete a replica: {error}"),
                }
            })
        }),
        seams: seams.clone(),
    };
    node.while_running(departing.run());
    let (members, moves, metrics) = (context.links.gossip.members(), context.moves.clone(), node.metrics.moves.clone());
    let older_copies = context.standing.older_copies.clone();
    let (incarnations, regions) = (context.incarnations.clone(), context.standing.regions.clone());
    node.while_running(
        Reconciler {
            node: context.links.node,
            shard_table,
            plan,
            members,
            regions,
            peers,
            moves,
            older_copies,
            incarnations,
            metrics,
            seams,
        }
        .run(),
    );
}

/// Starts renewing states that are of another version or shape than their kind.
fn renew_states(node: &Node, context: &NodeContext) {
    let renewal = renewal::Renewal {
        disk: Arc::downgrade(&node.disk),
        registry: node.registry.clone(),
        shard_table: context.links.shard_table.clone(),
        driver: context.driver.clone(),
        busy_since: Arc::default(),
        forced_delay: node.config.store.forced_renewal_delay,
        seams: node.seams.clone(),
    };

    let (table, busy_since, clock) =
        (renewal.shard_table.clone(), renewal.busy_since.clone(), node.seams.clock.clone());
    context.standing.notices.add_source(move || {
        let renewal_time = busy_since.lock().map(|since| clock.now().since(since));
        crate::health::refolds::findings(&table, renewal_time.unwrap_or_default())
    });
    node.while_running(renewal.run());
}

/// Starts compaction of the journal, and the wiping of erased data from it.
fn compact(node: &Node, context: &NodeContext) {
    let shard_table = context.links.shard_table.clone();
    let group = move |shard: ShardId| shard_table.any(shard).map(|hosted| hosted.group.clone());
    let compact_at = compaction::begins_at(node.config.journal.live_size.0);
    let (journal, seams, shutdown) = (context.journal.clone(), node.seams.clone(), node.shutdown.clone());
    node.while_running(compaction::wipe(journal.clone(), context.store.clone(), group.clone(), seams.clone()));
    node.seams.spawner.spawn(compaction::run(journal, compact_at, group, seams, shutdown));
}

/// Starts the backfill, and the measurement of the consumer groups' lag.
fn maintain_derived(node: &Node, context: &NodeContext) {
    if !node.config.feed.kinds.is_empty() {
        let (registry, page) = (node.registry.clone(), node.metrics.page.clone());
        node.while_running(consumers::run(registry, context.links.shard_table.clone(), page, node.seams.clone()));
    }
    let facts_changed = context.standing.facts_changed.clone();
    let backfill = Backfill {
        definitions: node.program.own().definitions.clone(),
        shard_table: context.links.shard_table.clone(),
        driver: context.driver.clone(),
        announce: Box::new(move || facts_changed.notify_one()),
        forced_entities: node.config.store.forced_backfill_entities,
        forced_pause: node.config.store.forced_backfill_pause,
        seams: node.seams.clone(),
    };
    node.while_running(backfill.run());
}

/// Starts to archive the shards that this node owns.
fn archive(node: &Node, context: &NodeContext, archives: &Archives) -> Option<Archiving> {
    let (archive, standing) = (archives.written.clone()?, &context.standing);
    let founded = archives.started.filter(|_| standing.identity.record().is_some());
    // By a clock that is far ahead, history would be pruned early.
    let seams = clocks::corrected(&node.seams, &context.clock);
    let lag = Arc::new(Lag::new(context.links.shard_table.clone(), founded, seams.clone()));
    let activity = context.checks.comparison.archive.clone();
    let has_founded = founded.is_some();
    let in_archive = Arc::new(writer::Standing::new(archive.url(), context.cluster, has_founded));
    observe::archive(&node.metrics, &lag, in_archive.clone());
    standing.notices.of_archive(&lag, in_archive.clone());
    context.capacity.lag.get_or_init(|| Arc::downgrade(&lag));
    let (facts, changed) = (context.readings.archive.clone(), standing.facts_changed.clone());
    let (links, gate) = (context.links.clone(), node.endpoints.gate.clone());
    node.while_running(timelines::share(
        links,
        in_archive.clone(),
        gate,
        facts.clone(),
        changed.clone(),
        seams.clone(),
    ));
    node.while_running(archiving::gossip(
        context.links.clone(),
        lag.clone(),
        activity.clone(),
        facts,
        changed,
        seams.clone(),
    ));
    Some(Archiving::start(Parts {
        archive,
        cluster: context.cluster,
        node: context.links.node,
        journal: context.journal.clone(),
        store: context.store.clone(),
        shard_table: context.links.shard_table.clone(),
        lag,
        activity,
        standing: in_archive,
        register: Arc::new(SystemRegister { shard_table: context.links.shard_table.clone(), seams: seams.clone() }),
        key_lifetime: node.config.shard.key_lifetime.0,
        interval: node.config.archive.interval.0,
        keep: node.config.archive.keep.0,
        seams,
    }))
}

//! The nodes and gateways of all regions: configures, starts and stops them, and serves the director's orders.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use berth_node::app;
use berth_node::cluster::membership::Simulated;
use berth_node::config::{Config, Restore};
use berth_node::disk::SimulatedDisk;
use berth_shared::process::config::{ByteSize, HumanDuration};
use berth_shared::telemetry::{Metrics, Tracing};
use berth_shared::views::report::{NodeReport, NodeState};
use turmoil::Sim;

use super::kinds;
use super::stage::{Order, Stage, archive_url, gateway_address, gateway_name};
use crate::cluster::{PEER_PORT, admit_end_users};
use crate::history::Violation;
use crate::network::ADMIN_PORT;
use crate::plan::Stop;
use crate::{check, family};

/// Interval at which the histories of drafts are trimmed.
const TRIM_INTERVAL: Duration = Duration::from_millis(400);

pub(super) struct Hosts {
    pub(super) sim: Sim<'static>,
    stage: Arc<Stage>,
    /// By host.
    nodes: BTreeMap<String, Rc<Node>>,
    /// By region.
    setups: Vec<Rc<RefCell<Setup>>>,
    /// Changes with each power cut, whose effects derive from it.
    power_seed: u64,
}

#[derive(Default)]
struct Node {
    disk: RefCell<SimulatedDisk>,
    handle: RefCell<Option<Rc<app::Handle>>>,
}

/// What the next processes of a region's nodes begin with.
struct Setup {
    gossip: Simulated,
    archive: String,
    restore: Option<Restore>,
}

impl Hosts {
    /// Starts all regions.
    pub(super) fn new(sim: Sim<'static>, stage: Arc<Stage>, seed: u64) -> Self {
        // Registers every name before a host can look it up.
        for host in stage.world.hosts() {
            sim.lookup(host.name.as_str());
        }
        let mut hosts =
            Self { sim, stage: stage.clone(), nodes: BTreeMap::new(), setups: Vec::new(), power_seed: seed };
        for (region, planned) in stage.plan.regions.iter().enumerate() {
            let setup = Setup { gossip: Simulated::default(), archive: archive_url(region, 0), restore: None };
            hosts.setups.push(Rc::new(RefCell::new(setup)));
            for name in stage.nodes(region).chain([gateway_name(region)]) {
                stage.world.host(&name).set_wall_offset(planned.skew_micros);
                stage.world.host(&name).set_disk_pause_max(Duration::from_millis(1));
            }
            stage.nodes(region).for_each(|name| hosts.add_node(region, name));
            hosts.add_gateway(region);
        }
        hosts
    }

    /// Advances the simulation by one tick. Returns whether the director has finished.
    pub(super) fn step(&mut self) -> Result<bool, Violation> {
        let finished = self.sim.step().map_err(|error| Violation::new("processes run", error.to_string()))?;
        crate::logging::set_time(self.sim.elapsed());
        // Nothing here aims at the steps of splits.
        self.stage.world.take_reached();
        Ok(finished)
    }

    /// Serves the director's orders, and fails if a process has ended by itself or doubts its disk.
    pub(super) fn obey(&mut self) -> Result<(), Violation> {
        for host in self.stage.world.hosts() {
            if let Some(message) = host.take_end() {
                return Err(Violation::new("processes run", format!("{} has ended itself: {message}", host.name)));
            }
            let handle = self.nodes.get(&host.name).and_then(|node| node.handle.borrow().clone());
            let faults = handle.map_or_default(|handle| handle.disk_faults());
            if let Some(violation) = check::repairs::false_alarm(host, &faults) {
                return Err(violation);
            }
        }
        let orders = std::mem::take(&mut *self.stage.orders.lock());
        for (order, result) in orders {
            let mut is_true = true;
            match order {
                Order::Stop { host, how } => self.stop(&host, how)?,
                Order::Start { host } if !self.sim.is_host_running(host.as_str()) => self.sim.bounce(host),
                Order::Start { .. } => {}
                Order::Reset { region, archive, restore } => {
                    self.setups[region].replace(Setup { gossip: Simulated::default(), archive, restore });
                }
                Order::IsAtRest { region, shards } => is_true = self.is_at_rest(region, shards),
            }
            // Fails if the director's time limit has passed.
            let _ = result.send(is_true);
        }
        Ok(())
    }

    fn add_node(&mut self, region: usize, name: String) {
        let (stage, setup, node) = (self.stage.clone(), self.setups[region].clone(), Rc::<Node>::default());
        self.nodes.insert(name.clone(), node.clone());
        self.sim.host(name.clone(), move || {
            let (stage, node, name) = (stage.clone(), node.clone(), name.clone());
            let (config, gossip) = (node_config(&stage, region, &name, &setup.borrow()), setup.borrow().gossip.clone());
            async move {
                stage.world.run_here(&name);
                let (host, disk) = (stage.world.host(&name), Arc::new(node.disk.borrow().clone()));
                let process = async {
                    let kinds = if stage.family_pause.is_some() { family::add(kinds::all()?)? } else { kinds::all()? };
                    let handle = app::start(config, kinds, disk, Arc::new(gossip), host.seams(), Tracing::OFF);
                    let handle = Rc::new(handle.await?);
                    node.handle.replace(Some(handle.clone()));
                    handle.ended().await;
                    node.handle.take();
                    if let Ok(handle) = Rc::try_unwrap(handle) {
                        handle.shutdown().await?;
                    }
                    Err(format!("{name} has ended").into())
                };
                host.run_until_killed(process).await
            }
        });
    }

    fn add_gateway(&mut self, region: usize) {
        let (stage, name) = (self.stage.clone(), gateway_name(region));
        self.sim.host(name.clone(), move || {
            let (stage, name) = (stage.clone(), name.clone());
            let mut config = berth_gateway::Config {
                listen: gateway_address(region),
                admin_listen: format!("{name}:{ADMIN_PORT}"),
                nodes: seeds(&stage, region),
                ..berth_gateway::Config::default()
            };
            if stage.family_pause.is_some() {
                admit_end_users(&mut config);
            }
            async move {
                stage.world.run_here(&name);
                let host = stage.world.host(&name);
                let process = async {
                    let metrics = Metrics::new(&[("role", "gateway")])?;
                    let _gateway = berth_gateway::start(config, host.seams(), Tracing::OFF, metrics).await?;
                    std::future::pending().await
                };
                host.run_until_killed(process).await
            }
        });
    }

    /// Takes one step if the process runs, in which it closes its connections and is otherwise silent.
    fn stop(&mut self, name: &str, how: Stop) -> Result<(), Violation> {
        let node = self.nodes.get(name).cloned();
        self.power_seed = self.power_seed.wrapping_mul(31).wrapping_add(1);
        // Determined before the process can write anything else.
        let left = node.as_ref().map(|node| match how {
            Stop::Kill => node.disk.borrow().process_killed(),
            Stop::PowerCut => node.disk.borrow().power_cut(self.power_seed),
            Stop::Wipe => SimulatedDisk::new(),
            Stop::Rot => unreachable!("plans of replicating regions damage no files"),
        });
        if self.sim.is_host_running(name) {
            self.stage.world.host(name).kill();
            self.step()?;
            self.stage.world.host(name).take_end();
            self.sim.crash(name);
        }
        if let Some((node, left)) = node.zip(left) {
            node.handle.take();
            node.disk.replace(left);
        }
        Ok(())
    }

    fn is_at_rest(&self, region: usize, shards: u16) -> bool {
        let now = self.sim.elapsed().as_nanos() as u64;
        let report = |name: String| {
            let handle = self.nodes[&name].handle.borrow().clone()?;
            let report = self.stage.world.look_into(&name, now, || handle.report())?;
            // The system shard is one more.
            (report.state == NodeState::Ready && report.replicas.len() == usize::from(shards) + 1).then_some(report)
        };
        let reports: Option<Vec<NodeReport>> = self.stage.nodes(region).map(report).collect();
        let (sites, seats) = (check::regions::Sites::new(), check::machines::Seats::new());
        reports.is_some_and(|reports| check::unplaced(&reports, shards, &sites, &seats).is_empty())
    }
}

fn seeds(stage: &Stage, region: usize) -> Vec<String> {
    stage.nodes(region).map(|name| format!("{name}:{PEER_PORT}")).collect()
}

fn node_config(stage: &Stage, region: usize, name: &str, setup: &Setup) -> Config {
    let (listen, admin_listen) = (format!("{name}:{PEER_PORT}"), format!("{name}:{ADMIN_PORT}"));
    let mut config = Config { listen, admin_listen, ..Config::default() };
    config.cluster.shards = Some(stage.plan.regions[region].shards);
    config.cluster.seeds = seeds(stage, region);
    config.cluster.expect = Some(stage.plan.regions[region].nodes as u16);
    config.cluster.replace_after = HumanDuration::from_secs(3);
    config.journal.live_size = ByteSize(1 << 20);
    config.store.checkpoint_interval = Some(HumanDuration(Duration::from_millis(500)));
    config.store.forced_trim_interval = Some(TRIM_INTERVAL);
    // Otherwise the feed would keep the events of drafts from being trimmed.
    config.feed.keep = HumanDuration(Duration::ZERO);
    config.feed.kinds.extend(stage.family_pause.iter().flat_map(|_| family::KINDS.map(str::to_owned)));
    config.archive.url = Some(setup.archive.clone());
    config.archive.interval = HumanDuration::from_secs(1);
    config.archive.restore = setup.restore;
    // The director has ended the archived cluster, and simulated waiting is not free.
    config.archive.forced_watch_max = Some(Duration::ZERO);
    config
}

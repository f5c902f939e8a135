//! Real nodes and gateways in one process, on simulated disks and an in-memory network. Tests run them with paused time.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use berth_node::app;
use berth_node::cluster::membership::Chitchat;
use berth_node::config::Config;
use berth_node::disk::{DirectoryDisk, Disk, SimulatedDisk};
use berth_node::entity::Registry;
use berth_shared::key::EntityKey;
use berth_shared::seam::Seams;
use berth_shared::telemetry::{Metrics, Tracing};
use berth_testkit_base::http::{Answer, Connection, ask};

use crate::SteppedClock;

/// The public port of the first gateway.
pub const GATEWAY: &str = "gateway:80";
/// Simulated time that a cluster gets to reach a state.
const PATIENCE: Duration = Duration::from_secs(40);

#[derive(Debug)]
pub struct TestCluster {
    pub seams: Seams,
    /// The kinds of the nodes that start from now on.
    pub kinds: Registry,
    pub machines: Vec<Machine>,
    pub gateways: Vec<berth_gateway::Handle>,
    /// Of the gateways that have not started yet.
    pub(crate) gateway_configs: Vec<berth_gateway::Config>,
}

/// What a node runs on. Changes apply at its next start.
#[derive(Debug)]
pub struct Machine {
    pub config: Config,
    pub disk: SimulatedDisk,
    /// A real data directory, which is used in place of `disk`.
    pub directory: Option<PathBuf>,
    pub clock: Arc<SteppedClock>,
    /// Those of the cluster, with `clock`. Wrap their network to delay or cut this machine's connections.
    pub seams: Seams,
    pub node: Option<app::Handle>,
}

/// Starts a single node, for tests of how nodes start and join. It does not wait until the node is ready.
pub async fn start_node(
    config: Config,
    kinds: Registry,
    disk: Arc<dyn Disk>,
    seams: &Seams,
) -> Result<app::Handle, app::Error> {
    app::start(config, kinds, disk, Arc::new(Chitchat), seams.clone(), Tracing::OFF).await
}

impl TestCluster {
    /// Starts all nodes and gateways, and waits until they are ready.
    pub async fn start(&mut self) {
        self.launch().await;
        self.ready().await;
        self.launch_gateways().await;
        self.until("the gateways are ready", async || self.gateways.iter().all(berth_gateway::Handle::is_ready)).await;
    }

    /// Starts all gateways, and does not wait for them.
    pub async fn launch_gateways(&mut self) {
        for config in std::mem::take(&mut self.gateway_configs) {
            let metrics = Metrics::new(&[("role", "gateway")]).unwrap();
            let starting = Box::pin(berth_gateway::start(config, self.seams.clone(), Tracing::OFF, metrics));
            self.gateways.push(starting.await.unwrap());
        }
    }

    /// Starts all nodes, and does not wait for them.
    pub async fn launch(&mut self) {
        for place in 0..self.machines.len() {
            self.run(place).await.unwrap();
        }
    }

    /// Starts the node of one machine, and does not wait for it.
    pub async fn run(&mut self, place: usize) -> Result<(), app::Error> {
        let machine = &mut self.machines[place];
        let disk =
            machine.directory.as_ref().map_or(machine.disk.share(), |path| DirectoryDisk::open(path).unwrap().share());
        machine.node = Some(start_node(machine.config.clone(), self.kinds.clone(), disk, &machine.seams).await?);
        Ok(())
    }

    /// Starts a node on a new machine, with the settings and the clock of the first.
    pub async fn join(&mut self) {
        let (place, Machine { config, clock, seams, .. }) = (self.machines.len(), &self.machines[0]);
        let config =
            Config { listen: format!("n{place}:7400"), admin_listen: format!("n{place}:7490"), ..config.clone() };
        let (disk, clock, seams) = (SimulatedDisk::new(), clock.clone(), seams.clone());
        self.machines.push(Machine { config, disk, directory: None, clock, seams, node: None });
        self.run(place).await.unwrap();
    }

    /// Stops a node without handing its shards over.
    pub async fn stop(&mut self, place: usize) {
        self.machines[place].node.take().unwrap().shutdown().await.unwrap();
    }

    /// Stops everything, and fails if a node has ended with an error.
    pub async fn shutdown(&mut self) {
        for gateway in self.gateways.drain(..) {
            gateway.shutdown().await;
        }
        for node in self.machines.iter_mut().filter_map(|machine| machine.node.take()) {
            node.shutdown().await.unwrap();
        }
    }

    pub fn node(&self, place: usize) -> &app::Handle {
        self.machines[place].node.as_ref().unwrap()
    }

    pub fn running(&self) -> impl Iterator<Item = &app::Handle> {
        self.machines.iter().filter_map(|machine| machine.node.as_ref())
    }

    /// The place of the node that owns an entity, in a cluster that has not been split.
    pub fn owner_of(&self, kind: &str, id: &str) -> usize {
        let shard = EntityKey::new(kind, id).unwrap().shard(self.machines[0].config.cluster.shards.unwrap());
        let owns = |machine: &Machine| {
            let report = machine.node.as_ref().and_then(app::Handle::report);
            report.is_some_and(|report| report.replicas.iter().any(|replica| replica.shard == shard && replica.owns))
        };
        self.machines.iter().position(owns).expect("somebody owns it")
    }

    /// Waits until all running nodes are ready.
    pub async fn ready(&self) {
        self.until("all nodes are ready", async || self.running().all(app::Handle::is_ready)).await;
    }

    pub async fn until(&self, what: &str, holds: impl AsyncFn() -> bool) {
        let waiting = async {
            while !holds().await {
                self.seams.spawner.sleep(Duration::from_millis(100)).await;
            }
        };
        assert!(self.seams.spawner.timeout(PATIENCE, waiting).await.is_some(), "{what}");
    }

    /// Lets time pass.
    pub async fn pass(&self, seconds: u64) {
        self.seams.spawner.sleep(Duration::from_secs(seconds)).await;
    }

    /// Connects to the first gateway.
    pub async fn gateway(&self) -> Connection {
        Connection::open(&self.seams, GATEWAY).await
    }

    /// Sends a request to the first gateway.
    pub async fn ask(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Answer {
        ask(&self.seams, method, GATEWAY, path, headers, body).await
    }

    pub async fn get(&self, path: &str) -> Answer {
        self.ask("GET", path, &[], "").await
    }

    /// Sends a request to the admin port of a node.
    pub async fn ask_node(&self, place: usize, method: &str, path: &str, body: &str) -> Answer {
        ask(&self.seams, method, &self.machines[place].config.admin_listen, path, &[], body).await
    }
}

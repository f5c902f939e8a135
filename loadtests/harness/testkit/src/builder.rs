//! Describes a cluster before it starts.

use berth_node::config::Config;
use berth_node::disk::SimulatedDisk;
use berth_node::entity::Registry;
use berth_shared::seam::Seams;

use crate::{Machine, SteppedClock, TestCluster};

/// Made by [`TestCluster::nodes`]. The defaults are seed 1, three shards, the built-in kinds and no gateway.
#[derive(Debug)]
#[must_use]
pub struct Builder {
    seed: u64,
    kinds: Registry,
    nodes: Vec<Config>,
    gateways: Vec<berth_gateway::Config>,
}

impl TestCluster {
    /// Node `i` listens on `n{i}:7400`, and has its admin port at `n{i}:7490`.
    pub fn nodes(count: usize) -> Builder {
        let address = |place| format!("n{place}:7400");
        let node = |place| {
            let mut config =
                Config { listen: address(place), admin_listen: format!("n{place}:7490"), ..Config::default() };
            config.cluster.seeds = (0..count).map(address).collect();
            (config.cluster.shards, config.cluster.expect) = (Some(3), Some(count as u16));
            config.archive.forced_watch_max = Some(std::time::Duration::ZERO);
            // Tests write their modules by hand.
            config.scripts.takes_unguarded = true;
            config
        };
        Builder { seed: 1, kinds: Registry::built_in(), nodes: (0..count).map(node).collect(), gateways: Vec::new() }
    }
}

impl Builder {
    pub fn seed(self, seed: u64) -> Self {
        Self { seed, ..self }
    }

    pub fn kinds(self, kinds: Registry) -> Self {
        Self { kinds, ..self }
    }

    pub fn shards(self, shards: u16) -> Self {
        self.configure(|config| config.cluster.shards = Some(shards))
    }

    /// Changes the settings of each node, in order.
    pub fn configure(mut self, change: impl FnMut(&mut Config)) -> Self {
        self.nodes.iter_mut().for_each(change);
        self
    }

    /// Adds a gateway. The first listens on `gateway:80` and `gateway:90`, the second on the ports 81 and 91.
    pub fn with_gateway(self) -> Self {
        self.with_gateway_config(berth_gateway::Config::default())
    }

    /// Adds a gateway with these settings, except for the addresses.
    pub fn with_gateway_config(mut self, mut config: berth_gateway::Config) -> Self {
        config.listen = format!("gateway:{}", 80 + self.gateways.len());
        config.admin_listen = format!("gateway:{}", 90 + self.gateways.len());
        config.nodes = self.nodes.iter().map(|node| node.listen.clone()).collect();
        self.gateways.push(config);
        self
    }

    /// Starts everything, and waits until it is ready.
    pub async fn start(self) -> TestCluster {
        let mut cluster = self.build();
        cluster.start().await;
        cluster
    }

    /// Starts nothing, so that the test can first change single machines.
    pub fn build(self) -> TestCluster {
        let seams = Seams::simulated(self.seed);
        let machine = |config| {
            let clock = SteppedClock::new(&seams);
            let seams = Seams { clock: clock.clone(), ..seams.clone() };
            Machine { config, disk: SimulatedDisk::new(), directory: None, clock, seams, node: None }
        };
        let machines = self.nodes.into_iter().map(machine).collect();
        TestCluster { seams, kinds: self.kinds, machines, gateways: Vec::new(), gateway_configs: self.gateways }
    }
}

//! The state that the hosts, the director, the users and the connectors of a run share, and the names of its hosts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use berth_node::config::Restore;
use berth_shared::seam::{Seams, Spawner};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use super::history::History;
use crate::client::{Client, Style};
use crate::history::Violation;
use crate::network::HTTP_PORT;
use crate::plan::Stop;
use crate::plan::replicated::Replication;
use crate::plan::stretch::REGIONS;
use crate::world::{Host, World};

pub(super) const DIRECTOR: &str = "director";
/// Deadline of the requests of users and connectors.
pub(super) const DEADLINE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Stage {
    pub(super) plan: Replication,
    pub(super) world: Arc<World>,
    pub(super) history: Mutex<History>,
    /// Time between two turns of the users of families, which only the first region has.
    pub(super) family_pause: Option<Duration>,
    /// What those users record.
    pub(super) families: Arc<Mutex<crate::history::History>>,
    /// Changes with each loss of data in a region.
    pub(super) losses: Vec<watch::Sender<()>>,
    /// Orders for the hosts, each with the channel for its result.
    pub(super) orders: Mutex<Vec<(Order, oneshot::Sender<bool>)>>,
    /// The promises that the director has seen broken.
    pub(super) violations: Mutex<Vec<Violation>>,
    pub(super) faults: Mutex<BTreeMap<String, u64>>,
}

/// A request of the director that must be served between two steps of the simulation.
#[derive(Clone, Debug)]
pub(super) enum Order {
    /// Ends a host's process, unless it has ended. [`Stop::Wipe`] takes the disk in either case.
    Stop { host: String, how: Stop },
    /// Starts a host's process, unless it runs.
    Start { host: String },
    /// Makes a region's nodes forget their gossip, and sets what they restore if they found a cluster.
    Reset { region: usize, archive: String, restore: Option<Restore> },
    /// Yields true if all nodes are ready and all replicas are placed as planned, among exactly `shards` shards.
    IsAtRest { region: usize, shards: u16 },
}

impl Stage {
    pub(super) fn new(plan: Replication, family_pause: Option<Duration>, world: Arc<World>) -> Self {
        let losses = plan.regions.iter().map(|_| watch::Sender::new(())).collect();
        let (history, families, orders, violations, faults) = Default::default();
        Self { plan, world, history, family_pause, families, losses, orders, violations, faults }
    }

    /// Returns when the order has been served.
    pub(super) async fn order(&self, order: Order) -> bool {
        let (sender, receiver) = oneshot::channel();
        self.orders.lock().push((order, sender));
        receiver.await.unwrap_or_default()
    }

    pub(super) fn host(&self) -> &Arc<Host> {
        self.world.host(DIRECTOR)
    }

    /// Seams of the director's host, with random numbers of their own.
    pub(super) fn seams(&self) -> Seams {
        self.host().seams()
    }

    /// A client of one address. It records nothing.
    pub(super) fn client(&self, address: String) -> Client {
        self.recording_client(address, Arc::default())
    }

    pub(super) fn recording_client(&self, address: String, history: Arc<Mutex<crate::history::History>>) -> Client {
        let style = Style { deadline: DEADLINE, ..Style::default() };
        Client::new(0, self.host().clone(), self.seams(), vec![address], style, history)
    }

    /// Nanoseconds since the start.
    pub(super) fn now(&self) -> u64 {
        self.host().elapsed_nanos()
    }

    pub(super) fn note(&self, what: &str) {
        tracing::info!("{what}");
        self.host().note(format_args!("{what}"), &[]);
    }

    pub(super) fn nodes(&self, region: usize) -> impl Iterator<Item = String> + use<> {
        (0..self.plan.regions[region].nodes).map(move |node| node_name(region, node))
    }
}

pub(super) async fn sleep(length: Duration) {
    Spawner::Inline.sleep(length).await;
}

pub(super) fn host_names(plan: &Replication) -> Vec<String> {
    let mut names = vec![DIRECTOR.to_owned()];
    for (number, region) in plan.regions.iter().enumerate() {
        names.extend((0..region.nodes).map(|node| node_name(number, node)).chain([gateway_name(number)]));
    }
    names
}

pub(super) fn node_name(region: usize, node: usize) -> String {
    format!("node-{}-{}", REGIONS[region], node + 1)
}

pub(super) fn gateway_name(region: usize) -> String {
    format!("gateway-{}", REGIONS[region])
}

pub(super) fn gateway_address(region: usize) -> String {
    format!("{}:{HTTP_PORT}", gateway_name(region))
}

/// The URL of a region's archive, after this many beginnings without it.
pub(super) fn archive_url(region: usize, abandoned: usize) -> String {
    format!("memory://{}-{abandoned}", REGIONS[region])
}

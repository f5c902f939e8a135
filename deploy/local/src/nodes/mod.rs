//! The nodes of a local cluster, and the changes that users ask for: add, drain, kill and start. One task makes all changes, one
//! after another. Shards are not moved here: the nodes do that themselves, as in any cluster.

pub(crate) mod command;
mod folders;
mod launcher;
mod number;
mod running;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use berth_gateway::{LocalNode, LocalNodes, LocalState, NodeChange, NodeRefusal, NodeRequest};
use berth_node::app;
use berth_shared::process::cause::in_one_line;
use berth_shared::seam::Seams;
use berth_shared::telemetry::Tracing;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::arguments::NODES_MAX;
use crate::cluster::{Options, url_of};
use crate::names::Names;
pub(crate) use folders::Folders;
use launcher::Launcher;
pub(crate) use number::Number;
use running::Running;

/// Number of nodes of a new cluster, unless the user chooses one.
const NODES_DEFAULT: u16 = 3;
/// Interval at which the nodes are checked for readiness, finished drains and failures.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// Dropping it kills all nodes.
pub(crate) struct Nodes {
    by_number: BTreeMap<Number, Node>,
    launcher: Launcher,
    listed: watch::Sender<Vec<LocalNode>>,
    /// The sender is kept, so that the channel stays open without a gateway.
    changes: (mpsc::Sender<NodeRequest>, mpsc::Receiver<NodeRequest>),
}

enum Node {
    Running(Box<Running>),
    Killed,
    /// With the error that has stopped it.
    Failed(String),
}

impl Nodes {
    /// Starts no node yet.
    pub(crate) fn new(options: &Options, data: &Path, seams: &Seams, tracing: Tracing) -> Self {
        let names = Names::over(seams.network.clone(), Number::all().map(Number::address));
        let launcher = Launcher {
            options: Box::new(options.clone()),
            folders: Folders::of(data),
            names,
            seams: seams.clone(),
            tracing,
        };
        Self { by_number: BTreeMap::new(), launcher, listed: watch::Sender::default(), changes: mpsc::channel(1) }
    }

    /// Starts the nodes that the data folder has, or those of a new cluster. Stops early if `given_up` is cancelled.
    pub(crate) async fn start_all(&mut self, given_up: &CancellationToken) -> anyhow::Result<()> {
        let mut all = self.launcher.folders.nodes();
        if all.is_empty() {
            all = Number::all().take(self.launcher.options.nodes.unwrap_or(NODES_DEFAULT).into()).collect();
        }

        // From the highest number down, so that the next start finds all of them even if the process ends in between.
        let mut disks = BTreeMap::new();
        for number in all.iter().rev() {
            disks.insert(*number, self.launcher.open(*number).await?);
        }

        for (number, disk) in disks {
            if given_up.is_cancelled() {
                break;
            }
            let node = Box::pin(self.launcher.start(number, disk, &all)).await?;
            self.by_number.insert(number, Node::Running(Box::new(node)));
        }
        self.publish();
        Ok(())
    }

    /// Seams with a network in which the nodes' addresses work.
    pub(crate) fn seams(&self) -> Seams {
        Seams { network: Arc::new(self.launcher.names.clone()), ..self.launcher.seams.clone() }
    }

    /// The link for a gateway. Its changes wait until [`Self::follow_changes`] runs.
    pub(crate) fn link(&self) -> LocalNodes {
        LocalNodes { listed: self.listed.subscribe(), changes: self.changes.0.clone() }
    }

    /// The number of nodes, including those that do not run.
    pub(crate) fn count(&self) -> usize {
        self.by_number.len()
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = (Number, &app::Handle)> {
        self.by_number.iter().filter_map(|(number, node)| Some((*number, &node.running()?.handle)))
    }

    pub(crate) fn handles(&self) -> impl Iterator<Item = &app::Handle> {
        self.running().map(|(_, handle)| handle)
    }

    /// Makes the changes that come through a [link](Self::link), and removes drained nodes. Runs until dropped.
    pub(crate) async fn follow_changes(&mut self) {
        loop {
            let request = self.launcher.seams.spawner.timeout(LOOK_INTERVAL, self.changes.1.recv()).await.flatten();
            self.collect_ended().await;
            if let Some((change, answer)) = request {
                let changed = self.change(change).await.map(|number| self.describe(number, &self.by_number[&number]));
                self.publish();
                drop(answer.send(changed));
            } else {
                self.publish();
            }
        }
    }

    /// Starts a new node, which joins the cluster in the background.
    pub(crate) async fn add(&mut self) -> anyhow::Result<Number> {
        let number = self.next_number().ok_or_else(|| anyhow::anyhow!(is_full()))?;
        self.launcher.folders.add(number)?;

        self.by_number.insert(number, Node::Killed);
        if let Err(error) = self.launch(number).await {
            // Otherwise the next start of the cluster would take the folder for a node's.
            self.by_number.remove(&number);
            self.launcher.folders.remove(number)?;
            return Err(error);
        }
        Ok(number)
    }

    /// Stops all nodes. The error names each one that has failed, for example because it could not archive its last writes.
    pub(crate) async fn shutdown(self) -> anyhow::Result<()> {
        let (mut numbers, mut running, mut failures) = (Vec::new(), Vec::new(), BTreeMap::new());
        for (number, node) in self.by_number {
            match node {
                Node::Running(node) => {
                    numbers.push(number);
                    running.push(*node);
                }
                Node::Failed(error) => drop(failures.insert(number, error)),
                Node::Killed => {}
            }
        }

        let ended = numbers.into_iter().zip(Running::shutdown_all(running).await);
        failures.extend(ended.filter_map(|(number, ended)| Some((number, in_one_line(&ended.err()?)))));
        let failures: Vec<_> =
            failures.iter().map(|(number, error)| format!("node {}: {error}", number.get())).collect();
        ensure!(failures.is_empty(), "{}", failures.join("; "));
        Ok(())
    }

    /// Returns the node that has changed.
    async fn change(&mut self, change: NodeChange) -> Result<Number, NodeRefusal> {
        let failed = |error: anyhow::Error| NodeRefusal::Failed(in_one_line(&*error));
        match change {
            NodeChange::Add if self.next_number().is_none() => Err(NodeRefusal::NotNow(is_full())),
            NodeChange::Add => self.add().await.map_err(failed),
            NodeChange::Drain(name) => {
                let number = self.find(&name)?;
                self.drain(number).map(|()| number).map_err(NodeRefusal::NotNow)
            }
            NodeChange::Kill(name) => {
                let number = self.find(&name)?;
                let node = self.take(number).ok_or_else(|| NodeRefusal::NotNow(format!("{number} is down already")))?;
                node.kill(self.launcher.seams.spawner).await;
                Ok(number)
            }
            NodeChange::Start(name) => {
                let number = self.find(&name)?;
                if self.by_number[&number].running().is_some() {
                    return Err(NodeRefusal::NotNow(format!("{number} runs already")));
                }
                self.launch(number).await.map(|()| number).map_err(failed)
            }
        }
    }

    fn find(&self, name: &str) -> Result<Number, NodeRefusal> {
        name.parse().ok().filter(|number| self.by_number.contains_key(number)).ok_or_else(|| {
            let names: Vec<String> = self.by_number.keys().map(Number::to_string).collect();
            NodeRefusal::Unknown(format!("there is no such node; the cluster has {}", names.join(", ")))
        })
    }

    /// The number after the highest, or else one that a drained node has left free.
    fn next_number(&self) -> Option<Number> {
        let highest = self.by_number.keys().next_back();
        let free = || Number::all().find(|number| !self.by_number.contains_key(number));
        Number::all().find(|number| Some(number) > highest).or_else(free)
    }

    /// Starts a node of the cluster that does not run.
    async fn launch(&mut self, number: Number) -> anyhow::Result<()> {
        let all: Vec<Number> = self.by_number.keys().copied().collect();
        let disk = self.launcher.open(number).await?;
        let node = Box::pin(self.launcher.start(number, disk, &all)).await?;
        self.by_number.insert(number, Node::Running(Box::new(node)));
        self.publish();
        Ok(())
    }

    /// A drain cannot be undone, so one that could never finish is refused.
    fn drain(&mut self, number: Number) -> Result<(), String> {
        let others =
            self.by_number.iter().filter(|(other, _)| **other != number).filter_map(|(_, node)| node.running());
        let staying = others.filter(|node| !node.is_draining()).count();
        let configured = self.launcher.options.settings.node.cluster.replicas;
        let replicas = self.handles().find_map(app::Handle::plan).map_or(configured, |plan| plan.replicas);
        let needed = usize::from(replicas) / 2 + 1;

        let Some(Node::Running(node)) = self.by_number.get_mut(&number) else {
            return Err(format!("{number} is down, so it cannot hand off its shards; start it first"));
        };
        if node.is_draining() {
            return Err(format!("{number} is draining already"));
        }
        if staying < needed {
            return Err(format!(
                "{number} cannot leave: the cluster keeps a majority of cluster.replicas = {replicas} nodes, and {staying} would \
                 remain running. Add or start a node first"
            ));
        }
        node.drain();
        Ok(())
    }

    /// Takes a running node out, and lists it as killed.
    fn take(&mut self, number: Number) -> Option<Running> {
        self.by_number.get(&number)?.running()?;
        // Another program may get the node's port.
        self.launcher.names.set(&number.address(), None);
        match self.by_number.insert(number, Node::Killed)? {
            Node::Running(node) => Some(*node),
            Node::Killed | Node::Failed(_) => None,
        }
    }

    /// Stops the nodes that are drained or have failed. A drained one leaves the cluster.
    async fn collect_ended(&mut self) {
        let has_ended = |node: &Node| node.running().is_some_and(|node| node.has_failed() || node.is_drained());
        let ended: Vec<Number> =
            self.by_number.iter().filter(|(_, node)| has_ended(node)).map(|(number, _)| *number).collect();

        for number in ended {
            let Some(node) = self.take(number) else { continue };
            let (is_drained, spawner) = (!node.has_failed(), self.launcher.seams.spawner);
            let folders = self.launcher.folders.clone();
            // A node that fails during its drain closes its replicas too, but they are still in its folder.
            let removed = match node.shutdown().await {
                Ok(()) if is_drained => spawner.blocking(move || folders.remove(number)).await,
                Ok(()) => Err(anyhow::anyhow!("it has stopped by itself")),
                Err(error) => Err(error.into()),
            };
            match removed {
                Ok(()) => drop(self.by_number.remove(&number)),
                Err(error) => {
                    let error = in_one_line(&*error);
                    eprintln!("berth: node {}: {error}", number.get());
                    self.by_number.insert(number, Node::Failed(error));
                }
            }
        }
    }

    fn publish(&self) {
        let now: Vec<LocalNode> = self.by_number.iter().map(|(number, node)| self.describe(*number, node)).collect();
        if *self.listed.borrow() != now {
            self.listed.send_replace(now);
        }
    }

    fn describe(&self, number: Number, node: &Node) -> LocalNode {
        let (state, error) = match node {
            Node::Running(node) if node.is_draining() => (LocalState::Draining, None),
            Node::Running(_) => (LocalState::Running, None),
            Node::Killed => (LocalState::Killed, None),
            Node::Failed(error) => (LocalState::Failed, Some(error.clone())),
        };
        let (handle, tls) = (node.running().map(|node| &node.handle), &self.launcher.options.settings.node.admin_tls);
        LocalNode {
            name: number.to_string(),
            address: number.address(),
            state,
            is_ready: state == LocalState::Running && handle.is_some_and(app::Handle::serves),
            has_hang: handle.is_some_and(app::Handle::has_hang),
            admin_url: handle.map(|handle| url_of(tls, handle.admin_address())),
            error,
        }
    }
}

impl Node {
    fn running(&self) -> Option<&Running> {
        match self {
            Self::Running(node) => Some(node),
            Self::Killed | Self::Failed(_) => None,
        }
    }
}

fn is_full() -> String {
    format!("a one-process cluster has at most {NODES_MAX} nodes")
}

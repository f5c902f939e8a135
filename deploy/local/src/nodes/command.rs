//! The command `node`: lists and changes the nodes of a running one-process cluster, through its gateway's admin port.

use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use berth_gateway::{LOCAL_NODES_PATH, LocalNode, LocalNodeList, LocalState};
use berth_shared::key::EntityKey;
use berth_shared::progress::{Bar, Work};
use berth_shared::seam::Seams;
use berth_shared::views::cluster_view::ClusterView;
use clap::{ArgGroup, Args, Subcommand};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::Number;
use crate::admin_port::{self, Access, Address, ask, ask_within};
use crate::{archive, known_kinds, output};

const HINT: &str = "Start a cluster with `berth`, or give the address of its console with --url URL";
/// Time limit for a change, which may have to wait for others.
const CHANGE_MAX: Duration = Duration::from_mins(1);
/// Limit on the time without progress of the moves that follow a change.
const MOVES_SILENCE_MAX: Duration = Duration::from_mins(10);
/// Interval between looks at that progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// Time limit for a shard that is between two owners.
const OWNERLESS_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Lists the nodes of a running one-process cluster, or adds, drains, kills or starts one.
#[derive(Clone, Debug, Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    change: Option<Change>,
    /// The admin port of the cluster's gateway.
    #[arg(long = "url", value_name = "URL", default_value = "http://127.0.0.1:8090", global = true)]
    address: Address,
    #[command(flatten)]
    access: Access,
}

#[derive(Clone, Debug, Subcommand)]
enum Change {
    /// Adds a node, and waits until it has its share of the replicas.
    Add,
    /// Hands off a node's shards, and then removes the node and its folder.
    Drain {
        /// Such as node-2, or 2.
        node: Number,
    },
    /// Ends a node abruptly, without a hand-off. Its folder stays.
    #[command(group(ArgGroup::new("victim").required(true)))]
    Kill {
        /// Such as node-2, or 2.
        #[arg(group = "victim")]
        node: Option<Number>,
        /// Kill the node that owns this entity, such as cart/alice.
        #[arg(long, value_name = "KIND/ID", value_parser = archive::entity, group = "victim")]
        owner_of: Option<EntityKey>,
    },
    /// Starts a killed node again, and waits until it has caught up.
    Start {
        /// Such as node-2, or 2.
        node: Number,
    },
}

/// The members of `/v1/cluster/explain` that are used.
#[derive(Deserialize)]
struct Placement {
    owner: Option<String>,
    replicas: Vec<String>,
    addresses: Vec<Option<String>>,
}

struct Port<'a> {
    address: &'a Address,
    access: &'a Access,
    seams: Seams,
}

pub(crate) async fn run(Arguments { change, address, access }: &Arguments) -> anyhow::Result<()> {
    let port = Port { address, access, seams: Seams::system() };
    // First of all, because it tells a port without these routes from an unknown node.
    let nodes = port.list().await?;

    let last_line = match change {
        None => nodes.iter().map(row).collect::<Vec<_>>().join("\n"),
        Some(Change::Add) => {
            let node = port.post("").await?;
            let work = if nodes.iter().any(is_down) { "trying to join the cluster" } else { "taking over shards" };
            output::line(&format!("{} has started, and is {work}.", node.name))?;
            port.outcome(&node).await?
        }
        Some(Change::Drain { node }) => {
            let node = port.post(&format!("/{node}/drain")).await?;
            output::line(&format!("{} is handing off its shards.", node.name))?;
            port.outcome(&node).await?
        }
        Some(Change::Kill { node, owner_of }) => {
            let node = match owner_of {
                Some(key) => port.owner_of(key).await?,
                None => node.context("name a node")?,
            };
            port.post(&format!("/{node}/kill")).await?;
            format!("{node} is killed. To bring it back: berth node start {node}")
        }
        Some(Change::Start { node }) => {
            let node = port.post(&format!("/{node}/start")).await?;
            output::line(&format!("{} has started, and is catching up.", node.name))?;
            port.outcome(&node).await?
        }
    };
    output::line(&last_line).map(drop)
}

impl Port<'_> {
    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, admin_port::Error> {
        ask(&self.seams, self.address, self.access, HINT, async |port| port.get(path).await).await
    }

    async fn list(&self) -> anyhow::Result<Vec<LocalNode>> {
        match self.get(LOCAL_NODES_PATH).await {
            Ok(LocalNodeList { nodes }) => Ok(nodes),
            Err(admin_port::Error::Refused { address, .. }) => bail!(
                "{address} is not the gateway's admin port of a one-process cluster, which is 8090 by default. Other clusters \
                 gain and lose nodes when you start and stop berth-node"
            ),
            Err(error) => Err(error.into()),
        }
    }

    async fn post(&self, action: &str) -> Result<LocalNode, admin_port::Error> {
        let Self { address, access, seams } = self;
        let path = format!("{LOCAL_NODES_PATH}{action}");
        ask_within(CHANGE_MAX, seams, address, access, HINT, async |port| port.post(&path, Vec::new()).await).await
    }

    async fn owner_of(&self, key: &EntityKey) -> anyhow::Result<Number> {
        // Any key has a shard, so a typing error would otherwise pass.
        known_kinds::check(&self.seams, self.address, self.access, key.kind(), "no node was killed").await?;
        let path = format!("/v1/cluster/explain/{}/{}", key.kind(), utf8_percent_encode(key.id(), NON_ALPHANUMERIC));
        let look = async || {
            let Placement { owner, replicas, addresses } = self.get(&path).await?;
            let owner = replicas.iter().zip(addresses).find(|(replica, _)| Some(*replica) == owner.as_ref());
            anyhow::Ok(owner.and_then(|(_, address)| address?.parse::<Number>().ok()))
        };
        let owner = self.seams.spawner.timeout(OWNERLESS_MAX, self.poll(look)).await;
        owner.ok_or_else(|| anyhow!("the shard of {key} has no owner; see `berth status`"))?
    }

    /// Waits until the node that has `changed` is ready or has left, and returns a line that says so.
    async fn outcome(&self, changed: &LocalNode) -> anyhow::Result<String> {
        let (name, minutes) = (&changed.name, MOVES_SILENCE_MAX.as_secs() / 60);
        let unfollowed = || format!("{name} goes on without this command, and `berth node` shows when it has finished");
        let judged = self.poll(async || judge(changed, &self.list().await.with_context(unfollowed)?));
        tokio::select! {
            biased;
            judged = judged => judged,
            () = self.until_stalled(changed) => bail!("{name} has made no progress for {minutes} minutes, and keeps trying; see `berth status`"),
        }
    }

    /// Shows the work of a node, and returns once it has made no progress for a long time.
    async fn until_stalled(&self, node: &LocalNode) {
        let (mut bar, mut advanced) = (Bar::new(&self.seams), self.seams.clock.now());
        while self.seams.clock.now().since(advanced) < MOVES_SILENCE_MAX {
            self.seams.spawner.sleep(PROGRESS_INTERVAL).await;
            let Ok(view) = self.get::<ClusterView>("/v1/cluster").await else { continue };

            // A node that catches up gets copies too, although it has all its replicas.
            let id = view.members.iter().find(|member| member.address == node.address).and_then(|member| member.id);
            let id = id.map(|id| id.to_string());
            let mut work = view.progress;
            work.retain(|progress| match progress.is(Work::Copy) {
                true => progress.target == id,
                false => progress.node.as_ref() == Some(&node.address) && !progress.is(Work::Rewrite),
            });

            if work.iter().any(|progress| !progress.is_stalled()) {
                advanced = self.seams.clock.now();
            }
            match work.first() {
                Some(progress) => bar.show(progress),
                None if node.state == LocalState::Draining => bar.wait(Work::Drain),
                None => bar.wait(Work::Receive),
            }
        }
    }

    /// Repeats `look` until it has a result.
    async fn poll<T>(&self, look: impl AsyncFn() -> anyhow::Result<Option<T>>) -> anyhow::Result<T> {
        loop {
            if let Some(found) = look().await? {
                return Ok(found);
            }
            self.seams.spawner.sleep(POLL_INTERVAL).await;
        }
    }
}

/// Says what has become of the node that has `changed`, or `None` if it is worth waiting. It is not while another node is down,
/// because shards may then lack a majority until the user's next command.
fn judge(changed: &LocalNode, nodes: &[LocalNode]) -> anyhow::Result<Option<String>> {
    let name = &changed.name;
    let down: Vec<&str> = nodes.iter().filter(|node| is_down(node)).map(|node| &*node.name).collect();

    match nodes.iter().find(|node| node.name == *name) {
        None if changed.state == LocalState::Draining => Ok(Some(format!("{name} has left the cluster."))),
        Some(LocalNode { error: Some(error), .. }) => bail!("{name} has failed: {error}"),
        Some(node) if node.state == LocalState::Killed => bail!("{name} was killed meanwhile"),
        Some(node) if node.state != changed.state => bail!("{name} is {} now", state(node)),
        None => bail!("{name} was drained meanwhile"),
        Some(node) if down.is_empty() => Ok(node.is_ready.then(|| format!("{name} is ready."))),
        Some(_) => Ok(Some(format!("That goes on in the background, and may have to wait for {}.", down.join(", ")))),
    }
}

fn is_down(node: &LocalNode) -> bool {
    matches!(node.state, LocalState::Killed | LocalState::Failed)
}

fn row(node: &LocalNode) -> String {
    let detail = node.error.as_ref().or(node.admin_url.as_ref()).map_or("", String::as_str);
    format!("{:8} {:10} {detail}", node.name, state(node)).trim_end().to_owned()
}

fn state(node: &LocalNode) -> &'static str {
    match node.state {
        LocalState::Running if node.is_ready => "ready",
        LocalState::Running => "not ready",
        LocalState::Draining => "draining",
        LocalState::Killed => "killed",
        LocalState::Failed => "failed",
    }
}

//! All groups of a node: starts them, routes messages to them, and drives them with one task.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Semaphore, mpsc};

use berth_node_shard::Shard;
use berth_node_shard::group::Group;
use berth_node_storage::journal::Journal;
use berth_node_transport::peers::Peers;
use berth_shared::ids::{NodeId, ReplicaId, ShardId};
use berth_shared::peer::Reply;
use berth_shared::seam::{Seams, Spawner};

use super::group::{Paced, RaftGroup, Start};
use super::inbox::{self, Arrived};
use super::message::Answer;
use super::{Error, HEARTBEAT, Runtime, SystemRuntime, snapshot};

/// Interval at which the groups are driven. Heartbeats and elections are late by this much at most.
const PULSE: Duration = Duration::from_millis(25);

/// Cheap to clone; clones share the groups.
#[derive(Clone)]
pub struct Groups {
    shared: Arc<Shared>,
}

struct Shared {
    node: NodeId,
    peers: Peers,
    seams: Seams,
    snapshot_turns: Arc<Semaphore>,
    /// Bounded by the shards of the cluster.
    hosted: RwLock<BTreeMap<ShardId, RunningGroup>>,
    /// Shards whose members have written to a replica that is not here.
    missed: Mutex<BTreeSet<ShardId>>,
}

struct RunningGroup {
    replica: ReplicaId,
    inbox: mpsc::Sender<Arrived>,
    group: Arc<dyn Paced>,
}

impl Groups {
    /// Starts the task that drives the groups; it ends with the last clone.
    pub fn new(node: NodeId, peers: Peers, seams: &Seams) -> Self {
        let snapshot_turns = Arc::new(Semaphore::new(snapshot::SENDS_MAX));
        let shared = Arc::new(Shared {
            node,
            peers,
            seams: seams.clone(),
            snapshot_turns,
            hosted: RwLock::default(),
            missed: Mutex::default(),
        });
        seams.spawner.spawn(tick(Arc::downgrade(&shared), seams.clone()));
        Self { shared }
    }

    /// Starts the group of `shard` on this node. If this node has never had anything of the shard, and there are `voters`,
    /// they found a new group. They must be the same, from the same plan, on each of them; `first_owner` stands for election
    /// at once, the others only if that fails. Otherwise the replica that is here continues, or a new one starts, blank, with
    /// an id of its own.
    pub fn start<'a>(
        &'a self,
        shard: Arc<Shard>,
        journal: Journal,
        voters: &'a [(NodeId, String)],
        first_owner: bool,
    ) -> BoxFuture<'a, Result<Arc<dyn Group>, Error>> {
        Box::pin(self.start_group(shard, journal, voters, first_owner))
    }

    async fn start_group(
        &self,
        shard: Arc<Shard>,
        journal: Journal,
        voters: &[(NodeId, String)],
        first_owner: bool,
    ) -> Result<Arc<dyn Group>, Error> {
        for (node, address) in voters {
            self.shared.peers.suggest(*node, address);
        }
        let Shared { node, peers, seams, snapshot_turns, .. } = &*self.shared;
        let (node, peers, seams, snapshot_turns) = (*node, peers.clone(), seams.clone(), snapshot_turns.clone());
        let (id, spawner) = (shard.id(), seams.spawner);
        let start = Start { node, shard, journal, peers, seams, snapshot_turns, voters, first_owner };
        match spawner {
            Spawner::Threads | Spawner::On(_) => spawner.scope(Box::pin(self.host::<SystemRuntime>(id, start))).await,
            // Released programs do without it: a second runtime doubles the consensus library's code, and the time to build it.
            #[cfg(debug_assertions)]
            Spawner::Inline => self.host::<super::SimulatedRuntime>(id, start).await,
            #[cfg(not(debug_assertions))]
            Spawner::Inline => {
                let reason = "this program was built without debug assertions, which simulations need".to_owned();
                Err(Error::Start { shard: id, reason })
            }
        }
    }

    async fn host<R: Runtime>(&self, shard: ShardId, start: Start<'_>) -> Result<Arc<dyn Group>, Error> {
        let started = RaftGroup::<R>::start(start).await?;
        let hosted =
            RunningGroup { replica: started.group.replica, inbox: started.inbox, group: started.group.clone() };
        self.shared.hosted.write().insert(shard, hosted);
        Ok(started.group)
    }

    /// Queues a message from the node `from` to the replica `to` of `shard`. Returns at once. The answer follows, except
    /// where the sender must learn nothing (rule R2) or the queue is full.
    pub fn handle(&self, from: Option<NodeId>, to: ReplicaId, shard: ShardId, message: Bytes, reply: Reply) {
        let hosted = self.shared.hosted.read();
        let hosted = hosted.get(&shard);
        let is_for_other = hosted.is_none_or(|hosted| hosted.replica != to);
        if is_for_other {
            self.shared.missed.lock().insert(shard);
        }
        let refused = match hosted {
            None => Some(reply),
            Some(hosted) => match hosted.inbox.try_send(Arrived { from, is_for_other, message, reply }) {
                Ok(()) => None,
                Err(TrySendError::Closed(arrived)) => Some(arrived.reply),
                Err(TrySendError::Full(_)) => {
                    tracing::debug!(%shard, "queue of the group full");
                    None
                }
            },
        };
        if let Some(reply) = refused {
            inbox::answer(reply, &Answer::NotHosted);
        }
    }

    /// True if a group has counted on a replica that is not here, and `is_still_missed`. Other such shards are forgotten.
    pub fn is_any_missed(&self, is_still_missed: impl Fn(ShardId) -> bool) -> bool {
        let mut missed = self.shared.missed.lock();
        missed.retain(|shard| is_still_missed(*shard));
        !missed.is_empty()
    }

    /// Refuses messages to the group of `shard` from now on, and ends it with [`Group::stop`].
    pub async fn stop(&self, shard: ShardId, group: &dyn Group) {
        self.shared.hosted.write().remove(&shard);
        group.stop().await;
    }
}

/// Drives every group, in the order of their shards.
async fn tick(shared: Weak<Shared>, seams: Seams) {
    let mut next_heartbeat = seams.clock.now();
    let mut connected_before: Vec<NodeId> = Vec::new();
    loop {
        seams.spawner.sleep(PULSE).await;
        let Some(shared) = shared.upgrade() else { return };
        let now = seams.clock.now();
        let heartbeat = now >= next_heartbeat;
        if heartbeat {
            // Counted from when it was due, so that delays do not add up; but a node that slept owes no heartbeats.
            next_heartbeat = (next_heartbeat + HEARTBEAT).max(now + HEARTBEAT - PULSE);
        }
        let connected = shared.peers.connected();
        let hosted = shared.hosted.read();
        for node in connected.iter().filter(|node| connected_before.binary_search(node).is_err()) {
            hosted.values().for_each(|hosted| hosted.group.returned(*node));
        }
        for hosted in hosted.values() {
            hosted.group.tick(now, heartbeat, &connected);
        }
        drop(hosted);
        connected_before = connected;
    }
}

impl fmt::Debug for Groups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hosted = self.shared.hosted.read();
        f.debug_struct("Groups").field("node", &self.shared.node).field("hosted", &hosted.keys()).finish()
    }
}

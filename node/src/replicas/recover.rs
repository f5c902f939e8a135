//! Recovers shards that have lost their quorum: surveys the local replica and those of other nodes, and carries out the
//! recovery. [`crate::recovery`] explains the consequences.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use berth_shared::cluster_view::time_of;
use berth_shared::ids::{ClusterId, NodeId, ShardId};
use berth_shared::peer::{self, Class};
use berth_shared::recovery_view::{LostShard, MessageRisks, OtherReplica, RecoveredView, RecoveryView};
use berth_shared::seam::Seams;

use crate::admin::recovery::{Refusal, path_name};
use crate::cluster::incarnations::Incarnations;
use crate::error::Error;
use crate::journal::Journal;
use crate::links::Links;
use crate::recovery::messages::{self, Positions};
use crate::recovery::survey::{Holding, Obstacle, cannot_elect, obstacle, phrase};
use crate::recovery::{self, Known, Survivor};
use crate::replicas::{Replicas, sees_quorum};
use crate::service::owners::Owners;
use crate::shard::SYSTEM_SHARD;
use crate::shard::group::Status;
use crate::shard::table::Replica;
use crate::store::Store;
use crate::transport::wire::NodeRequest;

/// Time limit for other nodes to report their replicas.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// The parts of a node that a recovery uses.
pub(crate) struct Context {
    pub(crate) cluster: ClusterId,
    pub(crate) links: Links,
    /// This node's peer address.
    pub(crate) address: String,
    pub(crate) journal: Journal,
    pub(crate) store: Store,
    pub(crate) owners: Arc<Owners>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) incarnations: Arc<Incarnations>,
}

/// Replicas reported by other nodes, and the nodes that did not answer.
struct Asked {
    held: BTreeMap<ShardId, Vec<(NodeId, Holding)>>,
    silent: BTreeSet<NodeId>,
}

/// A local replica, and the obstacle to its recovery.
struct Found {
    survivor: Survivor,
    obstacle: Option<Obstacle>,
}

/// Lists all shards that have a replica here and no quorum, the system shard first.
pub(crate) async fn survey(context: &Context, seams: &Seams) -> RecoveryView {
    let hosted = context.links.shard_table.system().into_iter().chain(context.links.shard_table.all());
    let lost: Vec<Arc<Replica>> = hosted.filter(|hosted| !hosted.group.is_serving()).collect();
    let asked = ask_all(context, seams, &lost).await;
    let (mut shards, mut recoverable) = (Vec::new(), BTreeSet::new());
    for hosted in &lost {
        let (shard, status) = (hosted.shard.id(), hosted.group.status());
        match find(context, hosted, &asked).await {
            // An owner is being elected, or an empty replica is waiting for one.
            Ok(Found { obstacle: Some(Obstacle::SeesQuorum), .. }) | Err(recovery::Error::Absent(_)) => {}
            Ok(found) => {
                recoverable.extend(found.obstacle.is_none().then_some(shard));
                shards.push(shown(context, shard, &status, &found, &asked));
            }
            Err(error) => tracing::error!(%shard, "cannot read the local state of a shard: {error}"),
        }
    }
    let silent = asked.silent.iter().map(|node| address(context, *node).unwrap_or_else(|| node.to_string())).collect();
    let messages = Some(message_risks(context, &recoverable).await);
    RecoveryView { node: context.links.node, address: context.address.clone(), shards, silent, messages }
}

/// Compares the local replicas that survive: those that can be recovered here, and those of shards that serve.
async fn message_risks(context: &Context, recoverable: &BTreeSet<ShardId>) -> MessageRisks {
    if recoverable.iter().all(|shard| *shard == SYSTEM_SHARD) {
        return MessageRisks::default();
    }
    let mut replicas = BTreeMap::new();
    for hosted in context.links.shard_table.all() {
        let shard = hosted.shard.id();
        let is_recovered = recoverable.contains(&shard);
        if is_recovered || hosted.group.is_serving() {
            match Positions::read(&hosted.shard, &context.journal, is_recovered).await {
                Ok(positions) => drop(replicas.insert(shard, positions)),
                Err(error) => tracing::error!(%shard, "cannot read how far the messages of a shard have come: {error}"),
            }
        }
    }
    messages::risks(&replicas, context.links.shard_table.shards())
}

/// Recovers one shard, if it has lost its quorum, no other replica has more of it, and `confirm` names what is lost.
pub(crate) async fn recover(
    context: &Context,
    seams: &Seams,
    shard: ShardId,
    confirm: &str,
) -> Result<RecoveredView, Refusal> {
    let node = context.links.node;
    let hosted = context.links.shard_table.any(shard).ok_or(Refusal::NotHosted)?;
    let asked = ask_all(context, seams, std::slice::from_ref(&hosted)).await;
    let found = match find(context, &hosted, &asked).await {
        Err(recovery::Error::Absent(_)) => return Err(Refusal::NotHosted),
        found => found.map_err(|error| Refusal::Failed(error.to_string()))?,
    };
    drop(hosted);
    if let Some(obstacle) = found.obstacle {
        return Err(Refusal::Obstacle(obstacle.to_string()));
    }
    let Survivor { last, .. } = found.survivor;
    let expected = phrase(shard, node, last);
    if confirm != expected {
        return Err(Refusal::Confirm(expected));
    }
    let term = crate::maintenance::incarnations::latest(&context.links, &context.incarnations, shard, seams).await;
    let known = Known { cluster: context.cluster, shards: context.links.shard_table.shards(), term };
    match context.replicas.recover(shard, &context.address, last, known).await {
        Ok(Some(recovered)) => Ok(RecoveredView {
            shard: path_name(shard),
            node,
            incarnation: recovered.incarnation,
            kept: recovered.survivor.last.into(),
            begins: recovered.last.into(),
        }),
        Ok(None) => Err(Refusal::Busy),
        // The replica has received more entries since the survey.
        Err(Error::Recovery(recovery::Error::Changed { found, .. })) => {
            Err(Refusal::Confirm(phrase(shard, node, found)))
        }
        Err(error) => Err(Refusal::Failed(error.to_string())),
    }
}

async fn find(context: &Context, hosted: &Replica, asked: &Asked) -> Result<Found, recovery::Error> {
    let shard = hosted.shard.id();
    let survivor = recovery::survivor(&context.journal, &context.store, shard).await?;
    let Survivor { last, incarnation, .. } = survivor;
    let ours = Holding { shard, last, incarnation, sees_quorum: sees_quorum(hosted) };
    let mut holdings = vec![(context.links.node, ours)];
    holdings.extend(asked.held.get(&shard).into_iter().flatten());
    let has_owner = hosted.group.is_serving() || leader_among(context, shard, |_| true).is_some();
    if !has_owner && cannot_elect(&hosted.group.status().voters, &holdings) {
        holdings.iter_mut().for_each(|(_, holding)| holding.sees_quorum = false);
    }
    let led_by_silent = leader_among(context, shard, |node| asked.silent.contains(&node));
    let obstacle = obstacle(context.links.node, &holdings[0].1, &holdings[1..], led_by_silent);
    Ok(Found { survivor, obstacle })
}

/// Finds a selected node that, by gossip, is live and leads the shard.
fn leader_among(context: &Context, shard: ShardId, is_selected: impl Fn(NodeId) -> bool) -> Option<NodeId> {
    let members = context.links.gossip.members().borrow().clone();
    let mut live = members.iter().filter(|member| member.suspected.is_none() && is_selected(member.node));
    let leads = live.find(|member| match shard {
        SYSTEM_SHARD => member.facts.system.is_some(),
        shard => member.facts.led.binary_search_by_key(&shard, |(led, _)| *led).is_ok(),
    });
    leads.map(|member| member.node)
}

/// Asks all nodes that are connected, known or members of a group. A replica that is far behind may not know the current
/// members.
async fn ask_all(context: &Context, seams: &Seams, lost: &[Arc<Replica>]) -> Asked {
    let shards: Vec<ShardId> = lost.iter().map(|hosted| hosted.shard.id()).collect();
    let mut nodes: BTreeSet<NodeId> = context.links.peers.connected().into_iter().collect();
    if shards.is_empty() {
        return Asked { held: BTreeMap::new(), silent: BTreeSet::new() };
    }
    nodes.extend(context.owners.members().iter().map(|member| member.node));
    for status in lost.iter().map(|hosted| hosted.group.status()) {
        nodes.extend(status.voters.into_iter().chain(status.learners));
    }
    nodes.remove(&context.links.node);
    let request = peer::encode(&NodeRequest::Holdings { shards });
    let deadline = seams.clock.now() + ANSWER_MAX;
    let ask = |node: NodeId| {
        let request = request.clone();
        async move {
            let answer = context.links.peers.call(node, Class::Control, request.ok()?, deadline).await.ok()?;
            peer::decode::<Vec<Holding>>(&answer).ok()
        }
    };
    let answers = join_all(nodes.iter().map(|node| ask(*node))).await;
    let mut asked = Asked { held: BTreeMap::new(), silent: BTreeSet::new() };
    for (node, answer) in nodes.into_iter().zip(answers) {
        let Some(holdings) = answer else {
            asked.silent.insert(node);
            continue;
        };
        for holding in holdings {
            asked.held.entry(holding.shard).or_default().push((node, holding));
        }
    }
    asked
}

fn shown(context: &Context, shard: ShardId, status: &Status, found: &Found, asked: &Asked) -> LostShard {
    let Found { survivor, obstacle } = found;
    let connected = context.links.peers.connected();
    let is_missing = |node: &&NodeId| **node != context.links.node && connected.binary_search(node).is_err();
    let other = |(node, holding): &(NodeId, Holding)| OtherReplica {
        node: *node,
        address: address(context, *node),
        last: holding.last.into(),
        incarnation: holding.incarnation,
        sees_quorum: holding.sees_quorum,
    };
    LostShard {
        shard: path_name(shard),
        last: survivor.last.into(),
        applied_index: survivor.applied.map_or(0, |applied| applied.index),
        incarnation: survivor.incarnation,
        last_write: Some(survivor.shard_time_micros).filter(|micros| *micros > 0).and_then(time_of),
        voters: status.voters.clone(),
        missing: status.voters.iter().filter(is_missing).copied().collect(),
        others: asked.held.get(&shard).into_iter().flatten().map(other).collect(),
        obstacle: obstacle.map(|obstacle| obstacle.to_string()),
        confirm: obstacle.is_none().then(|| phrase(shard, context.links.node, survivor.last)),
    }
}

fn address(context: &Context, node: NodeId) -> Option<String> {
    context.owners.members().into_iter().find(|member| member.node == node).map(|member| member.address)
}

//! Drains a node before it exits: it announces that it leaves, the plan drops it, owners move its shards away, and the process
//! may exit once it hosts nothing. While other nodes can take its replicas, the drain takes as long as it needs. Otherwise the
//! node keeps its votes, and waits for a successor for `cluster.successor_wait`. What follows depends on the cause of the drain:
//!
//! - A node that was told to stop exits with its replicas and their votes, if the others have a quorum or all of them stop too.
//! - In a *removal*, which an operator has asked for, it gives up its votes if [`super::succession`] allows that and a majority of the
//!   nodes remains. A removal ends only when the node's disk may be deleted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use berth_shared::ids::NodeId;
use berth_shared::seam::{BootInstant, Seams};
use berth_shared::views::report::NodeState;

use super::stage::Stage;
use super::standing::Standing;
use super::succession::{Succession, Votes, has_newcomer, nodes_needed};
use crate::cluster::membership::Member;
use crate::cluster::plan::Plan;
use crate::config::ClusterConfig;
use crate::metrics::Metrics;
use crate::shard::group::Status;

/// Interval between checks of the drain's progress.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between progress messages.
const SAY_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between updates of the metric, and between decisions on the node's votes.
const REVIEW_INTERVAL: Duration = Duration::from_millis(500);

/// The order to drain a node. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Order {
    /// Cancelled when the drain is to begin.
    pub(crate) given: CancellationToken,
    is_removal: Arc<AtomicBool>,
    /// Set once nothing is left on the disk that the cluster needs.
    pub(crate) is_done: Arc<AtomicBool>,
}

impl Order {
    /// Orders the drain of a node that an operator removes.
    pub(crate) fn remove(&self) {
        self.is_removal.store(true, Ordering::Relaxed);
        self.given.cancel();
    }

    pub(crate) fn is_removal(&self) -> bool {
        self.is_removal.load(Ordering::Relaxed)
    }
}

/// Begins the drain once it is ordered, and reports in a metric whether it is blocked. Runs until dropped.
pub(crate) fn when_asked(
    order: Order,
    standing: Arc<Standing>,
    config: &ClusterConfig,
    metrics: &Metrics,
    seams: Seams,
) -> impl Future<Output = ()> + use<> {
    let help = "1 while the node drains, and too few nodes would remain or cluster.drain_deadline has passed.";
    let blocked = metrics.page.gauge("berth_node_drain_blocked", help, &[]);
    let (deadline, successor_wait) = (config.drain_deadline.0, config.successor_wait.0);
    async move {
        order.given.cancelled().await;
        begin(&standing);
        let began = seams.clock.now();
        let mut succession = Succession::new(standing.links.node, successor_wait, began);
        loop {
            if order.is_removal() {
                decide_on_votes(&standing, &mut succession, seams.clock.now());
            }
            seams.spawner.sleep(REVIEW_INTERVAL).await;
            let is_late = seams.clock.now().since(began) >= deadline;
            if is_late {
                super::attempts::abandon(&standing.links.shard_table);
            }
            blocked.set(i64::from(is_late || obstacle(&standing).is_some()));
        }
    }
}

fn decide_on_votes(standing: &Standing, succession: &mut Succession, now: BootInstant) {
    let Some(plan) = standing.links.plans.newest() else { return };
    let members = standing.links.gossip.members().borrow().clone();
    let votes = succession.look(&plan, &members, now);
    *standing.failed_in_removal.lock() = succession.failed(&members);
    if std::mem::replace(&mut *standing.votes.lock(), votes) != votes {
        if votes == Votes::GivenUp {
            tracing::warn!(
                "no successor has come within cluster.successor_wait: this node offers to leave without one"
            );
        }
        standing.facts_changed.notify_one();
    }
}

/// Marks the node as leaving.
fn begin(standing: &Arc<Standing>) {
    standing.leaves.store(true, Ordering::Relaxed);
    let weak = Arc::downgrade(standing);
    standing.notices.of_drain(move || obstacle(&*weak.upgrade()?));
    tracing::info!(node = %standing.links.node, replicas = standing.links.hosted().count(), "draining the node");
    standing.facts_changed.notify_one();
}

/// Says why this node cannot leave and what to do, if too few other nodes or regions would remain.
pub(crate) fn obstacle(standing: &Standing) -> Option<String> {
    let (node, plan) = (standing.links.node, standing.links.plans.newest()?);
    if super::regions::needed_nodes(standing).contains(&node) {
        return Some(format!(
            "node {node} cannot finish its drain: without it, shards would have their majority in one region. Start another node with \
             its `region` or a new one. Or, to give up that protection, first remove `region` from all nodes"
        ));
    }

    let members = standing.links.gossip.members().borrow().clone();
    let others = members.iter().filter(|member| member.node != node && member.suspected.is_none());
    let staying = others.filter(|member| member.facts.state != NodeState::Leaving).count();
    let failed = *standing.failed_in_removal.lock();
    let new_nodes = match nodes_needed(&plan, staying, failed) {
        0 | 1 => "another node".to_owned(),
        count => format!("{count} more nodes"),
    };
    let remedy = match failed {
        0 => format!("Start {new_nodes}"),
        _ => format!("Bring back what has failed, or start {new_nodes}"),
    };

    let votes = Some(*standing.votes.lock()).filter(|_| standing.links.hosted().next().is_some());
    if votes == Some(Votes::KeptBesideFullNode) {
        // Beside a failed node and a full one, no new node can be added.
        let remedy = if failed == 0 { "start another node" } else { "bring back what has failed" };
        return Some(format!(
            "node {node} cannot finish its drain: a node that stays has no room for writes. Enlarge its disk, or {remedy}"
        ));
    }
    if votes == Some(Votes::KeptAfterFailure) {
        return Some(format!(
            "node {node} cannot finish its drain: another node has failed meanwhile, so none is left to take its replicas. \
             {remedy}. Or, to go on with fewer nodes, end this one with SIGINT, start it, and drain it again"
        ));
    }
    let (copies, needed) = (plan.replicas, plan.majority());
    (staying < needed && left(standing) > 0).then(|| {
        format!(
            "node {node} cannot finish its drain: the cluster keeps {needed} nodes, a majority of its {copies} copies \
             (cluster.replicas), and only {staying} would remain. {remedy}. To restart this node, end it with a \
             second SIGTERM, which keeps its data. To go on with fewer nodes, stop all writes before that, and then run \
             `berth recover` on a node that remains and has caught up"
        )
    })
}

/// Returns when a node that is told to stop may exit with its replicas, because no other node takes them.
pub(crate) async fn until_no_successor(
    stage: watch::Receiver<Stage>,
    order: &Order,
    config: &ClusterConfig,
    seams: &Seams,
) {
    tokio::select! {
        biased;
        () = until_alone(stage.clone(), config, seams) => {}
        () = until_spared(stage, order, config.successor_wait.0, seams) => {}
    }
    tracing::info!("no other node to take over: stopping with the remaining replicas on disk");
}

/// Returns once the node has waited for a successor in vain, and its shards can serve without it. A removal never does.
async fn until_spared(stage: watch::Receiver<Stage>, order: &Order, wait: Duration, seams: &Seams) {
    let mut since = seams.clock.now();
    loop {
        seams.spawner.sleep(LOOK_INTERVAL).await;
        let Stage::Hosting(standing) = stage.borrow().clone() else { continue };
        let Some(plan) = standing.links.plans.newest().filter(|_| !order.is_removal()) else { continue };
        let now = seams.clock.now();
        if may_be_replaced(&standing, &plan) {
            since = now;
        } else if now.since(since) >= wait && is_spared(&standing, &plan) {
            return;
        }
    }
}

/// True if there is a node that can take the place of one of this node's replicas.
fn may_be_replaced(standing: &Standing, plan: &Plan) -> bool {
    let links = &standing.links;
    let members = links.gossip.members().borrow().clone();
    let others = |shard| plan.replicas_of(shard).filter(|member| member.node != links.node).count();
    has_newcomer(plan, &members) || links.hosted().any(|hosted| others(hosted.shard.id()) >= plan.replicas.into())
}

/// True if the plan has dropped this node, and each of its shards has another owner and a majority of voters that stay.
fn is_spared(standing: &Standing, plan: &Plan) -> bool {
    let links = &standing.links;
    let members = links.gossip.members().borrow().clone();
    let stays = |node: &&NodeId| members.get(**node).is_some_and(Member::stays) && links.peers.is_connected(**node);
    !plan.names(links.node)
        && links.hosted().all(|hosted| {
            let Status { voters, leader, is_joint, .. } = hosted.group.status();
            let has_majority = voters.iter().filter(stays).count() > voters.len() / 2;
            has_majority && !is_joint && leader.is_some_and(|leader| leader != links.node)
        })
}

/// Returns once no other node that stays has been there for `successor_wait`.
async fn until_alone(stage: watch::Receiver<Stage>, config: &ClusterConfig, seams: &Seams) {
    let mut since = seams.clock.now();
    loop {
        seams.spawner.sleep(LOOK_INTERVAL).await;
        let now = seams.clock.now();
        if stage.borrow().standing().is_some_and(|standing| has_successor(standing, config, now)) {
            since = now;
        } else if now.since(since) >= config.successor_wait.0 {
            return;
        }
    }
}

/// True if another node is there, by gossip or by connection, and not leaving too. A node that fell silent less than
/// `replace_after` ago counts, because it may come back.
fn has_successor(standing: &Standing, config: &ClusterConfig, now: BootInstant) -> bool {
    let members = standing.links.gossip.members().borrow().clone();
    let leaves = |node| members.get(node).is_some_and(|member| member.facts.state == NodeState::Leaving);
    let may_be_back = |since| now.since(since) < config.replace_after.0;
    let heard = members.iter().filter(|member| member.suspected.is_none_or(may_be_back)).map(|member| member.node);
    let mut others = heard.chain(standing.links.peers.connected()).filter(|node| *node != standing.links.node);
    others.any(|node| !leaves(node))
}

/// Returns when the node hosts nothing and the newest plan assigns nothing to it. A node without a cluster has nothing to
/// drain, unless it `has_data` of an earlier start: it must open that before it can tell.
pub(crate) async fn until_empty(mut stage: watch::Receiver<Stage>, has_data: bool, deadline: Duration, seams: &Seams) {
    let can_tell = stage.wait_for(|stage| match stage {
        Stage::Alone => !has_data,
        Stage::Joined(standing) => !has_data && !founds(standing),
        Stage::Hosting(_) | Stage::Stopping(..) => true,
    });
    let Some(standing) = can_tell.await.ok().and_then(|stage| stage.standing().cloned()) else { return };
    let began = seams.clock.now();
    let (mut said, mut is_late) = (began, false);
    loop {
        if matches!(*stage.borrow(), Stage::Stopping(..) | Stage::Alone) {
            // The node has failed. Its replicas are closed, but still on its disk, so it is not drained.
            while stage.changed().await.is_ok() {}
            return;
        }
        // A half whose split the node has missed opens only once its parent is deleted. That may never happen to a dormant parent.
        let missed = if is_late { 0 } else { standing.groups.halves().missed().len() };
        let left = left(&standing) + missed;
        if left == 0 {
            tracing::info!(node = %standing.links.node, "node drained");
            return;
        }
        let now = seams.clock.now();
        if !is_late && now.since(began) >= deadline {
            is_late = true;
            tracing::warn!(
                node = %standing.links.node,
                left,
                "the drain has exceeded cluster.drain_deadline. The node keeps serving until other nodes can take over; a second \
                 SIGTERM stops it at once"
            );
        } else if now.since(said) >= SAY_INTERVAL {
            said = now;
            tracing::info!(node = %standing.links.node, left, why = obstacle(&standing), "drain not finished");
        }
        seams.spawner.sleep(LOOK_INTERVAL).await;
    }
}

/// True if this node still has to start groups of a new cluster.
fn founds(standing: &Standing) -> bool {
    standing.identity.record().is_some() && !standing.identity.founded
}

/// Number of replicas that are here or planned here, whichever is more.
fn left(standing: &Standing) -> usize {
    let planned = standing.links.plans.newest().map_or(0, |plan| plan.hosted_by(standing.links.node).len());
    standing.links.hosted().count().max(planned)
}

//! Drains a node before it exits: it announces that it leaves, the plan drops it, owners move its shards away, and the process
//! may exit once it hosts nothing. While another node remains, the drain takes as long as it needs. If none remains, the node
//! waits briefly for a successor and then exits with its data on disk.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use berth_shared::seam::{BootInstant, Seams};
use berth_shared::views::report::NodeState;

use super::stage::Stage;
use super::standing::Standing;
use crate::config::ClusterConfig;
use crate::metrics::Metrics;

/// Interval between checks of the drain's progress.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between progress messages.
const SAY_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between updates of the metric.
const METRIC_INTERVAL: Duration = Duration::from_secs(1);

/// Begins the drain once it is `asked` for, and reports in a metric whether it is blocked. Runs until dropped.
pub(crate) fn when_asked(
    asked: CancellationToken,
    standing: Arc<Standing>,
    deadline: Duration,
    metrics: &Metrics,
    seams: Seams,
) -> impl Future<Output = ()> + use<> {
    let help = "1 while the node drains, and too few nodes would remain or cluster.drain_deadline has passed.";
    let blocked = metrics.page.gauge("berth_node_drain_blocked", help, &[]);
    async move {
        asked.cancelled_owned().await;
        begin(&standing);
        let began = seams.clock.now();
        loop {
            seams.spawner.sleep(METRIC_INTERVAL).await;
            let is_late = seams.clock.now().since(began) >= deadline;
            if is_late {
                super::attempts::abandon(&standing.links.shard_table);
            }
            blocked.set(i64::from(is_late || obstacle(&standing).is_some()));
        }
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

/// Says why this node cannot leave and what to do, if the planner keeps it because too few other nodes or regions would
/// remain.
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
    let (copies, needed) = (plan.replicas, plan.majority());
    (staying < needed && !plan.hosted_by(node).is_empty()).then(|| {
        format!(
            "node {node} cannot finish its drain: the cluster keeps {needed} nodes, a majority of its {copies} copies \
             (cluster.replicas), and only {staying} would remain. Start another node. Or, to go on with fewer, stop all writes, end \
             this node with a second SIGTERM, and run `berth recover` on a node that remains"
        )
    })
}

/// Returns when the node may exit: it hosts nothing any more, or no other node can take over.
pub(crate) async fn until_free(stage: watch::Receiver<Stage>, has_data: bool, config: ClusterConfig, seams: Seams) {
    tokio::select! {
        biased;
        () = until_empty(stage.clone(), has_data, config.drain_deadline.0, &seams) => {}
        () = until_alone(stage, &config, &seams) => {
            tracing::info!("no other node to take over: stopping with all data on disk");
        }
    }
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
async fn until_empty(mut stage: watch::Receiver<Stage>, has_data: bool, deadline: Duration, seams: &Seams) {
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
fn left(standing: &Arc<Standing>) -> usize {
    let planned = standing.links.plans.newest().map_or(0, |plan| plan.hosted_by(standing.links.node).len());
    standing.links.hosted().count().max(planned)
}

//! Carries the watchdog's alarm to the nodes that share a shard with this one. It runs on the watchdog's thread and opens connections of
//! its own, because the node's tasks may all be stuck behind a kind. It exists only while there is an alarm, and a moment longer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use berth_shared::ids::NodeId;
use berth_shared::protocol::peer::{Class, Identity};
use berth_shared::seam::Seams;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{Fitness, Request, call};
use crate::links::Links;
use crate::transport::peers::Peers;

/// Interval at which an alarm is renewed, and at which it is repeated for a node that has not answered.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// For each node that is told, the alarm that it has last answered. `None` after a failed attempt.
type Answers = Arc<Mutex<BTreeMap<NodeId, Option<(Arc<Request>, Fitness)>>>>;

pub(super) struct Messenger {
    node: NodeId,
    peers: Peers,
    alarm: watch::Sender<Arc<Request>>,
    answers: Answers,
    /// The voters of each of this node's replicas.
    groups: Vec<Vec<NodeId>>,
    dropped: CancellationToken,
    seams: Seams,
}

impl Messenger {
    pub(super) fn new(node: NodeId, speaker: Identity, alarm: Request, seams: Seams) -> Self {
        let (peers, alarm) = (Peers::new(seams.clone(), speaker), watch::Sender::new(Arc::new(alarm)));
        Self {
            node,
            peers,
            alarm,
            answers: Arc::default(),
            groups: Vec::new(),
            dropped: CancellationToken::new(),
            seams,
        }
    }

    /// Begins to tell the present members of this node's groups.
    pub(super) fn follow(&mut self, links: &Links) {
        let (members, plan) = (links.gossip.members().borrow().clone(), links.plans.newest());
        let statuses: Vec<_> = links.hosted().map(|hosted| hosted.group.status()).collect();
        for &node in statuses.iter().flat_map(|status| status.voters.iter().chain(&status.learners)) {
            let planned = || plan.as_ref()?.members().iter().find(|member| member.node == node);
            let gossiped = members.get(node).map(|member| &member.facts.address);
            let address = gossiped.or_else(|| Some(&planned()?.address));
            let Some(address) = address.filter(|_| node != self.node) else { continue };

            let is_new = !self.peers.knows(node);
            self.peers.learn(node, address);
            if is_new {
                self.answers.lock().insert(node, None);
                let (peers, alarm, answers) = (self.peers.clone(), self.alarm.subscribe(), self.answers.clone());
                let telling = keep_telling(node, peers, alarm, answers, self.seams.clone());
                self.seams.spawner.spawn(self.dropped.clone().run_until_cancelled_owned(telling));
            }
        }
        self.groups = statuses.into_iter().map(|status| status.voters).collect();
    }

    pub(super) fn tell(&self, alarm: Request) {
        if **self.alarm.borrow() != alarm {
            self.alarm.send_replace(Arc::new(alarm));
        }
    }

    /// Returns once all nodes have answered the latest alarm. The caller limits the wait.
    pub(super) async fn until_told(&self) {
        while self.fitness().len() < self.peers.addresses().len() {
            self.seams.spawner.sleep(RETRY_INTERVAL).await;
        }
    }

    /// True if each shard has a majority without this node that knows the latest alarm.
    pub(super) fn may_exit(&self) -> bool {
        may_exit(self.node, &self.groups, &self.fitness())
    }

    /// The answers to the latest alarm.
    fn fitness(&self) -> BTreeMap<NodeId, Fitness> {
        let (latest, answers) = (self.alarm.borrow().clone(), self.answers.lock());
        let answered = answers.iter().filter_map(|(node, answer)| Some((*node, answer.as_ref()?)));
        answered.filter(|(_, (alarm, _))| *alarm == latest).map(|(node, (_, fitness))| (node, *fitness)).collect()
    }
}

impl Drop for Messenger {
    fn drop(&mut self) {
        self.dropped.cancel();
    }
}

/// A node on which a command hangs too may be about to exit itself. So the one with the lowest id goes first, and the others wait
/// until it is ready again.
fn may_exit(own: NodeId, groups: &[Vec<NodeId>], fitness: &BTreeMap<NodeId, Fitness>) -> bool {
    let stays = |node: &&NodeId| fitness.get(*node).is_some_and(|it| it.is_ready && (!it.is_alarmed || own < **node));
    let has_majority = |voters: &Vec<NodeId>| voters.iter().filter(stays).count() > voters.len() / 2;
    !groups.is_empty() && groups.iter().filter(|voters| voters.contains(&own)).all(has_majority)
}

async fn keep_telling(
    node: NodeId,
    peers: Peers,
    mut alarms: watch::Receiver<Arc<Request>>,
    answers: Answers,
    seams: Seams,
) {
    loop {
        peers.reach(node, Class::Control).await;
        let alarm = alarms.borrow_and_update().clone();
        let fitness = call::<Fitness>(&peers, node, &alarm, &seams).await;
        answers.lock().insert(node, fitness.map(|fitness| (alarm, fitness)));

        let pause = if fitness.is_some() { RENEWAL_INTERVAL } else { RETRY_INTERVAL };
        if matches!(seams.spawner.timeout(pause, alarms.changed()).await, Some(Err(_))) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIT: Fitness = Fitness { is_ready: true, is_alarmed: false };

    fn exits(own: u64, voters: u64, others: &[(u64, Fitness)]) -> bool {
        let fitness = others.iter().map(|(node, fitness)| (NodeId(*node), *fitness)).collect();
        may_exit(NodeId(own), &[(1..=voters).map(NodeId).collect()], &fitness)
    }

    #[test]
    fn a_node_exits_only_if_the_others_have_a_majority() {
        assert!(exits(1, 3, &[(2, FIT), (3, FIT)]));
        assert!(!exits(1, 3, &[(2, FIT)]));
        assert!(!exits(1, 3, &[(2, FIT), (3, Fitness { is_ready: false, ..FIT })]));
        assert!(!exits(1, 2, &[(2, FIT)]));
        assert!(!exits(1, 1, &[]));
    }

    #[test]
    fn two_hanging_nodes_exit_in_turn() {
        let alarmed = Fitness { is_alarmed: true, ..FIT };
        assert!(exits(1, 3, &[(2, alarmed), (3, FIT)]));
        assert!(!exits(2, 3, &[(1, alarmed), (3, FIT)]));
    }
}

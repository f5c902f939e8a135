//! Detects contradictions: two leaders of a shard in one term, or replicas that differ at the same index. Each node regularly
//! compares with the others that have replicas of its shards. A conflict does not heal and may return wrong reads, so it is
//! logged, counted, and makes its nodes unready.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use berth_shared::ids::{NodeId, ShardId};
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::Seams;
use berth_shared::views::cluster_view::{Conflict, Gathered};

use super::disk_faults::{DiskFaults, Fault};
use super::gather::Gatherer;
use crate::links::Links;

const INTERVAL: Duration = Duration::from_secs(5);
/// Time limit for the other nodes to report.
const ANSWER_MAX: TimeLimit = TimeLimit::from_secs(1).plus_trips(2);

/// Known conflicts of the shards with a replica here.
#[derive(Debug, Default)]
pub(crate) struct Conflicts(Mutex<BTreeMap<ShardId, Conflict>>);

impl Conflicts {
    pub(crate) fn len(&self) -> usize {
        self.0.lock().len()
    }

    /// Updates the known conflicts from the reports of `members`, the nodes with replicas of this node's shards.
    fn take(&self, gathered: &Gathered, us: NodeId, members: &BTreeSet<NodeId>) {
        let ours = gathered.reports.iter().filter(|report| report.node == us).flat_map(|report| &report.replicas);
        let ours: BTreeSet<ShardId> = ours.map(|replica| replica.shard).collect();
        let is_silent =
            |node: &NodeId| members.contains(node) && !gathered.reports.iter().any(|report| report.node == *node);
        let mut known = self.0.lock();
        let mut before = std::mem::take(&mut *known);
        for conflict in gathered.conflicts() {
            if ours.contains(&conflict.shard) {
                if !before.contains_key(&conflict.shard) {
                    tracing::error!(
                        shard = %conflict.shard,
                        "{conflict}: acknowledged writes may be missing, and it does not heal by itself"
                    );
                }
                known.insert(conflict.shard, conflict);
            }
        }
        // A conflict ends only when all its nodes that are still members have answered.
        before.retain(|shard, conflict| ours.contains(shard) && conflict.nodes.iter().any(is_silent));
        for (shard, conflict) in before {
            known.entry(shard).or_insert(conflict);
        }
    }
}

/// Checks for conflicts until dropped.
pub(crate) async fn watch(
    links: Links,
    conflicts: Arc<Conflicts>,
    faults: Arc<DiskFaults>,
    gatherer: Gatherer,
    seams: Seams,
) {
    loop {
        seams.spawner.sleep(INTERVAL).await;
        let hosted = links.shard_table.all().into_iter().chain(links.shard_table.system());
        let members = |hosted: Arc<crate::shard::table::Replica>| {
            let status = hosted.group.status();
            status.voters.into_iter().chain(status.learners)
        };
        let members: BTreeSet<NodeId> = hosted.flat_map(members).collect();
        let gathered = gatherer.gather_from(seams.time(ANSWER_MAX), |node| members.contains(&node)).await;
        conflicts.take(&gathered, links.node, &members);
        let first =
            conflicts.0.lock().values().next().map(|conflict| format!("copies contradict each other: {conflict}"));
        faults.set(Fault::Contradiction, first);
    }
}

#[cfg(test)]
mod tests {
    use berth_shared::ids::{ClusterId, Term};
    use berth_shared::views::report::{NodeReport, NodeState, ReplicaReport};

    use super::*;

    fn report(node: u64, shard: u16, leader: u64, term: Term) -> NodeReport {
        let replica = ReplicaReport {
            shard: ShardId(shard),
            owns: false,
            leader: Some(NodeId(leader)),
            term,
            voters: vec![],
            learners: vec![],
            applied: 7,
            incarnation: 0,
            content_hash: 1,
            marks: vec![],
            queued: 0,
            is_joint: false,
            planned: None,
            movement: None,
            last_movement: None,
        };
        NodeReport {
            node: NodeId(node),
            cluster: ClusterId(1),
            address: String::new(),
            state: NodeState::Ready,
            software: String::new(),
            plan_epoch: 1,
            members: vec![],
            sightings: vec![],
            replicas: vec![replica],
        }
    }

    #[test]
    fn a_conflict_lasts_until_its_nodes_say_otherwise() {
        let conflicts = Conflicts::default();
        let among = |members: &[u64], reports: Vec<NodeReport>| {
            let members = members.iter().copied().map(NodeId).collect();
            conflicts.take(&Gathered { reports, ..Gathered::default() }, NodeId(1), &members);
            conflicts.len()
        };
        let after = |reports| among(&[1, 2, 3], reports);
        assert_eq!(after(vec![report(1, 0, 1, 3), report(2, 0, 1, 3)]), 0);
        assert_eq!(after(vec![report(1, 0, 1, 3), report(2, 0, 2, 3)]), 1, "two lead it");
        assert_eq!(after(vec![report(1, 0, 1, 3)]), 1, "the other one does not answer");
        assert_eq!(among(&[1, 3], vec![report(1, 0, 1, 3)]), 0, "the other one was removed");
        assert_eq!(after(vec![report(1, 0, 1, 3), report(2, 0, 2, 3)]), 1, "two lead it again");
        assert_eq!(after(vec![report(1, 0, 2, 4), report(2, 0, 2, 4)]), 0);
        assert_eq!(after(vec![report(1, 5, 1, 3), report(2, 0, 2, 3), report(3, 0, 3, 3)]), 0, "of others");
    }
}

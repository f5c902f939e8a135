//! Decides from the nodes' reports whether the cluster has everything that a node's damaged files had. Pure.
//!
//! An owner has applied every write that was acknowledged before the repair. So once a majority of its voters has applied as much,
//! the shard no longer depends on those files.

use std::collections::{BTreeMap, BTreeSet};

use berth_shared::ids::{LogIndex, NodeId, ShardId};
use berth_shared::views::report::{NodeReport, ReplicaReport};

#[derive(Debug, Default)]
pub(super) struct Majorities {
    /// The incarnation and the applied index of the first owner that was seen. The followers of a busy shard never reach its newest one.
    targets: BTreeMap<ShardId, (u32, LogIndex)>,
}

impl Majorities {
    /// The shards that have an owner, and a majority with everything.
    pub(super) fn safe(&mut self, reports: &[NodeReport]) -> BTreeSet<ShardId> {
        let of_node = |report: &'_ NodeReport| std::iter::repeat(report.node);
        let replicas: BTreeMap<(ShardId, NodeId), &ReplicaReport> = reports
            .iter()
            .flat_map(|report| of_node(report).zip(&report.replicas))
            .map(|(node, replica)| ((replica.shard, node), replica))
            .collect();
        let position = |replica: &ReplicaReport| (replica.incarnation, replica.applied);
        let mut safe = BTreeSet::new();
        for owner in replicas.values().filter(|replica| replica.owns) {
            let target = *self.targets.entry(owner.shard).or_insert(position(owner));
            let voters = owner.voters.iter().filter_map(|voter| replicas.get(&(owner.shard, *voter)));
            if voters.filter(|replica| position(replica) >= target).count() > owner.voters.len() / 2 {
                safe.insert(owner.shard);
            }
        }
        safe
    }
}

//! No shard has fewer voters than it could have: a replica loses its vote only when another takes its place, or the shard has
//! more than it wants. The exceptions are nodes that have lost their replica or are removed on purpose, and recoveries.

use std::collections::BTreeMap;

use berth_shared::ids::{NodeId, ShardId, Term};
use berth_shared::views::report::{NodeReport, ReplicaReport};

use crate::history::Violation;

pub const VOTES_STAY: &str = "votes are only passed on";

/// Follows the voters of all shards.
#[derive(Debug, Default)]
pub struct Voters(BTreeMap<ShardId, Known>);

/// A shard, as its newest owner last reported it.
#[derive(Debug)]
struct Known {
    term: Term,
    incarnation: u32,
    voters: Vec<NodeId>,
    /// The wanted number of replicas when these voters were first seen. It only rises.
    wanted: usize,
}

impl Voters {
    /// Checks a sample against the one before. `wanted` is the number of replicas in the oldest plan that a node follows.
    pub fn look(
        &mut self,
        reports: &[NodeReport],
        wanted: usize,
        may_resign: impl Fn(NodeId) -> bool,
    ) -> Option<Violation> {
        let mut found = None;
        let replicas = reports.iter().flat_map(|report| &report.replicas);
        for replica in replicas.filter(|replica| replica.owns && !replica.is_joint) {
            let known = self.0.entry(replica.shard).or_insert_with(|| Known::new(replica, wanted));
            if replica.term < known.term {
                continue;
            }
            if (&known.voters, known.incarnation) == (&replica.voters, replica.incarnation) {
                known.term = replica.term;
                continue;
            }

            let before = std::mem::replace(known, Known::new(replica, wanted));
            // A planned voter is removed only if its node has lost the replica, and gets a new one.
            let is_planned = |node| replica.planned.as_ref().is_some_and(|planned| planned.replicas.contains(node));
            let gone = before.voters.iter().filter(|node| !replica.voters.contains(node));
            let excused = gone.filter(|node| may_resign(**node) || is_planned(*node)).count();
            let has_lost = replica.voters.len() + excused < before.voters.len().min(before.wanted);
            if has_lost && before.incarnation == replica.incarnation {
                let what = format!("shard {} goes from {:?} to {:?}", replica.shard, before.voters, replica.voters);
                found = Some(Violation::new(VOTES_STAY, what));
            }
        }
        found
    }
}

impl Known {
    fn new(replica: &ReplicaReport, wanted: usize) -> Self {
        Self { term: replica.term, incarnation: replica.incarnation, voters: replica.voters.clone(), wanted }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::samples::reports;

    /// True if a step from the voters 1 to 3 to these is a violation.
    fn is_noticed(voters: &[u64], wanted: usize, resigning: u64) -> bool {
        let mut known = Voters::default();
        let mut reports = reports();
        assert_eq!(known.look(&reports, wanted, |_| false), None);

        for replica in reports.iter_mut().flat_map(|report| &mut report.replicas) {
            replica.voters = voters.iter().copied().map(NodeId).collect();
            replica.planned.as_mut().unwrap().replicas.clone_from(&replica.voters);
        }
        known.look(&reports, wanted, |node| node.0 == resigning).is_some()
    }

    #[test]
    fn only_a_vote_without_a_successor_is_noticed() {
        assert!(is_noticed(&[1, 2], 3, 0));
        assert!(is_noticed(&[1], 3, 3));
        assert!(!is_noticed(&[1, 2, 4], 3, 0));
        assert!(!is_noticed(&[1, 2], 3, 3));
        assert!(!is_noticed(&[1, 2], 1, 0));
    }
}

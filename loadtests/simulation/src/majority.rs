//! Checks all the time that every acknowledged write is on a majority of the disks of its shard's voters. An owner acknowledges
//! only what it has applied, so its applied index stands for those writes. A split passes that index on to both halves, so the
//! check also covers an upper half that has no owner yet. Pure.

use std::collections::BTreeMap;

use berth_shared::ids::{LogIndex, NodeId, ShardId, Term};
use berth_shared::part::Part;
use berth_shared::views::report::{NodeReport, ReplicaReport};

use crate::history::{Parts, Violation};

pub const ON_MAJORITY: &str = "on a majority of disks";

#[derive(Debug, Default)]
pub struct Majority {
    owed: BTreeMap<ShardId, Owed>,
    /// For each shard that a split has created, an index at or after that entry.
    births: Births,
}

pub type Births = BTreeMap<ShardId, LogIndex>;

/// What the voters of a shard must keep.
#[derive(Clone, Debug)]
struct Owed {
    /// The newest part that any replica has reached.
    part: Part,
    incarnation: u32,
    term: Term,
    acknowledged: LogIndex,
    /// During a change of members, both the old and the new ones.
    voters: Vec<NodeId>,
    quorum: usize,
}

impl Majority {
    /// Takes a sample of the running nodes.
    pub fn look(&mut self, reports: &[NodeReport], parts: &Parts) {
        for report in reports {
            for part in parts.get(&report.node).into_iter().flatten() {
                if let Some(replica) = report.replicas.iter().find(|replica| replica.shard == part.shard()) {
                    self.note(*part, replica);
                }
            }
        }
    }

    /// Finds a shard whose writes are on too few disks. `reach` gives the index up to which a node's disk has a part; it is
    /// `None` for a disk that was lost or damaged, which counts because no system could have prevented that.
    pub fn check(&self, reach: impl Fn(NodeId, Part, &Births) -> Option<LogIndex>) -> Option<Violation> {
        self.owed.values().find_map(|Owed { part, acknowledged, voters, quorum, .. }| {
            let reaches = voters.iter().map(|node| (*node, reach(*node, *part, &self.births)));
            let keeping = reaches.clone().filter(|(_, reach)| reach.is_none_or(|reach| reach >= *acknowledged));
            (keeping.count() < *quorum).then(|| {
                let reaches: Vec<_> = reaches.collect();
                let what =
                    format!("{part} has acknowledged entry {acknowledged}, and its voters' disks have {reaches:?}");
                Violation::new(ON_MAJORITY, what)
            })
        })
    }

    fn note(&mut self, part: Part, replica: &ReplicaReport) {
        let ReplicaReport { shard, incarnation, term, applied, .. } = *replica;
        // The operator has accepted the loss of what a recovered shard had acknowledged.
        if self.owed.get(&shard).is_some_and(|owed| owed.incarnation < incarnation) {
            self.owed.remove(&shard);
            self.births.remove(&shard);
        }
        if applied > 0 && shard.0 >= part.founded() {
            self.births.entry(shard).or_insert(applied);
        }
        if applied > 0 && part.parent().is_some() {
            self.split_towards(part, incarnation);
        }
        let known = self.owed.get(&shard);
        if !replica.owns || known.is_some_and(|known| known.term > term) {
            return;
        }
        // An owner that has yet to apply a split vouches for no more than both halves have inherited.
        let part = known.map(|known| known.part).filter(|known| part.covers(*known)).unwrap_or(part);
        let quorum =
            if replica.is_joint { known.map_or(1, |known| known.quorum) } else { replica.voters.len() / 2 + 1 };
        let acknowledged = known.map_or(applied, |known| known.acknowledged.max(applied));
        let voters = replica.voters.clone();
        self.owed.insert(shard, Owed { part, incarnation, term, acknowledged, voters, quorum });
    }

    /// Splits the ancestors of `part`, whose existence proves that their entries are committed.
    fn split_towards(&mut self, part: Part, incarnation: u32) {
        let is_ancestor = |owed: &&Owed| owed.part != part && owed.part.covers(part) && owed.incarnation == incarnation;
        while let Some(parent) = self.owed.values().find(is_ancestor).cloned() {
            let [lower, upper] = parent.part.halves().expect("a part with a descendant has halves");
            self.owed.entry(upper.shard()).or_insert_with(|| Owed { part: upper, ..parent.clone() });
            self.owed.insert(lower.shard(), Owed { part: lower, ..parent });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::samples::reports;

    fn part(shard: u16, count: u16) -> Part {
        Part::new(1, count, ShardId(shard)).unwrap()
    }

    /// The owner has applied entry 7 of the only shard, and then a follower has applied its split.
    fn after_split() -> Majority {
        let (mut majority, mut reports) = (Majority::default(), reports());
        reports[0].replicas[0].applied = 7;
        majority.look(&reports, &[(NodeId(1), vec![part(0, 1)])].into());
        majority.look(&reports, &[(NodeId(2), vec![part(0, 2)])].into());
        majority
    }

    #[test]
    fn an_upper_half_owes_what_its_parent_has_acknowledged() {
        let check = |upper: [Option<LogIndex>; 3]| {
            after_split().check(|node, of, _| if of == part(1, 2) { upper[node.0 as usize - 1] } else { Some(9) })
        };
        assert_eq!(check([Some(7), Some(8), Some(0)]), None);
        assert!(check([Some(8), Some(6), Some(0)]).is_some_and(|violation| violation.what.contains("shard 1 of 2")));
        assert_eq!(check([Some(8), None, Some(0)]), None, "a lost disk is excused");
    }

    #[test]
    fn a_recovery_cancels_the_debt_of_its_shard_only() {
        let (mut majority, mut reports) = (after_split(), reports());
        reports[1].replicas[0].incarnation = 1;
        majority.look(&reports, &[(NodeId(2), vec![part(0, 2)])].into());
        assert_eq!(majority.check(|_, of, _| Some(if of == part(0, 2) { 0 } else { 7 })), None);
        assert!(majority.check(|_, _, _| Some(0)).is_some());
    }
}

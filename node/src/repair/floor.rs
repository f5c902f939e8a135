//! Decides from the positions of other replicas what a replica on an older disk may have forgotten. Pure.
//!
//! Each vote and each entry that has counted is known to a majority. So the highest term and the highest entry among enough voters
//! to overlap every majority cover all that the replica has promised, and so do those of an owner that serves without it. With
//! them as its term and its vote floor, the replica votes as if it had forgotten nothing.
//!
//! Its own log stays. If all nodes start from snapshots of different ages, the newest one is then elected by the others.

use std::collections::BTreeMap;

use berth_shared::ids::{LogId, NodeId, Term};

use crate::shard::state::incarnation::is_of_earlier_incarnation;
use crate::transport::poll::Position;

/// The least that a replica has to assume that it has promised.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Floor {
    pub(super) term: Term,
    pub(super) last: Option<LogId>,
}

/// `None` while the `others` that have answered are too few.
pub(super) fn confirmed(this: NodeId, ours: &Position, others: &BTreeMap<NodeId, Position>) -> Option<Floor> {
    // The shard was recovered without this replica, which must keep its term in order to be recognized and deleted.
    let is_later = |other: &Position| ours.last.is_some() && is_of_earlier_incarnation(ours.term, other.term);
    if others.values().any(is_later) {
        return others.values().any(|other| is_later(other) && other.serves).then(Floor::default);
    }

    let is_current = |other: &&Position| !is_of_earlier_incarnation(other.term, ours.term);
    let current = || others.values().filter(is_current);
    let term = current().map(|other| other.term).max().unwrap_or(0);
    if let Some(owner) = current().filter(|other| other.serves).max_by_key(|owner| owner.term) {
        return Some(Floor { term: owner.term, last: owner.last });
    }

    // The members may have changed since the copy was made.
    let newest = current().chain([ours]).filter(|known| !known.voters.is_empty()).max_by_key(|known| known.last)?;
    let voters: Vec<NodeId> = newest.voters.iter().copied().filter(|voter| *voter != this).collect();
    let answers: Vec<&Position> = voters.iter().filter_map(|voter| others.get(voter)).collect();

    // A voter that is on an older disk itself vouches for nothing. But once all have answered, nobody knows more.
    let sound = answers.iter().filter(|answer| !answer.is_held).count();
    let is_enough = answers.len() == voters.len() || (!newest.is_joint && sound >= newest.voters.len().div_ceil(2));
    let last = answers.into_iter().filter(is_current).filter_map(|answer| answer.last).max();
    is_enough.then_some(Floor { term, last })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::state::incarnation::first_term_after;

    /// A replica in a group of the nodes 1 to `voters`.
    fn at(term: Term, index: u64, voters: u64) -> Position {
        let voters = (1..=voters).map(NodeId).collect();
        Position { term, last: Some(LogId { term, index }), voters, ..Position::default() }
    }

    /// The term and the index that node 1 gets, from the answers of the nodes from 2 on.
    fn floor(ours: &Position, others: &[Position]) -> Option<(Term, Option<u64>)> {
        let others = others.iter().zip(2..).map(|(other, node)| (NodeId(node), other.clone())).collect();
        confirmed(NodeId(1), ours, &others).map(|floor| (floor.term, floor.last.map(|last| last.index)))
    }

    #[test]
    fn the_answers_must_overlap_every_majority() {
        for (voters, needed) in [(1, 0), (2, 1), (3, 2), (4, 2), (5, 3)] {
            let answers = vec![at(2, 9, voters); needed];
            assert!(floor(&at(1, 5, voters), &answers).is_some(), "{voters}");
            assert!(needed == 0 || floor(&at(1, 5, voters), &answers[1..]).is_none(), "{voters}");
        }

        let candidate = Position { term: 7, ..at(2, 8, 3) };
        assert_eq!(floor(&at(1, 5, 3), &[candidate, at(3, 9, 3)]), Some((7, Some(9))));
    }

    #[test]
    fn a_serving_owner_is_enough() {
        assert_eq!(floor(&at(1, 5, 3), &[Position { serves: true, ..at(2, 9, 3) }]), Some((2, Some(9))));
    }

    #[test]
    fn other_older_disks_count_only_if_all_answer() {
        let held = Position { is_held: true, ..at(1, 6, 5) };
        assert_eq!(floor(&at(1, 5, 5), &[held.clone(), at(1, 7, 5), at(1, 7, 5)]), None);
        assert_eq!(floor(&at(1, 5, 5), &[held.clone(), held.clone(), held, at(1, 7, 5)]), Some((1, Some(7))));
    }

    #[test]
    fn the_newest_members_are_asked() {
        let moved = Position { voters: [1, 2, 4].map(NodeId).to_vec(), ..at(2, 9, 3) };
        assert_eq!(floor(&at(1, 5, 3), &[moved.clone(), at(1, 5, 3)]), None);
        assert_eq!(floor(&at(1, 5, 3), &[moved, at(1, 5, 3), at(2, 12, 4)]), Some((2, Some(12))));
    }

    #[test]
    fn terms_of_other_incarnations_are_not_taken() {
        let recovered = at(first_term_after(1), 7, 1);
        assert_eq!(floor(&at(1, 5, 3), &[recovered.clone(), at(1, 9, 3)]), None);
        assert_eq!(floor(&at(1, 5, 3), &[Position { serves: true, ..recovered.clone() }]), Some((0, None)));
        assert_eq!(floor(&recovered, &[Position { serves: true, ..at(1, 9, 3) }]), Some((0, None)));
    }
}

//! Keeps replicas away from nodes that have no room for them. Pure.
//!
//! Shares and chains know nothing of room. So their result is corrected afterwards: where it gives a full node a replica that the
//! node does not have, another node takes that place.

use std::cmp::Reverse;

use berth_node_shard::SYSTEM_SHARD;
use berth_shared::ids::ShardId;
use berth_shared::regions::{Exposure, Regions};

use super::next::{self, Before};
use super::{Candidate, domains};

/// What a node without room for more replicas says about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Full {
    /// The replicas that it can keep, ascending. Each has its count, so that it also stands for halves that are only planned.
    pub held: Vec<(ShardId, u16)>,
    pub holds_system: bool,
    /// True if it stores no more entries, so others should own its shards.
    pub is_paused: bool,
}

impl Full {
    /// True if the node has a replica of `shard` that it can keep.
    pub fn holds(&self, shard: ShardId) -> bool {
        match shard {
            SYSTEM_SHARD => self.holds_system,
            _ => self.held.iter().any(|(held, count)| shard.0.checked_rem(*count) == Some(held.0)),
        }
    }
}

impl Candidate {
    /// True if the node has a replica of `shard`, or room for one.
    pub(super) fn can_hold(&self, shard: ShardId) -> bool {
        self.full.as_ref().is_none_or(|full| full.holds(shard))
    }
}

/// Corrects rows, one after the other.
pub(super) struct Diversion<'a> {
    candidates: &'a [Candidate],
    regions: &'a Regions,
    zone_of: Vec<usize>,
    machine_of: Vec<usize>,
    /// Number of replicas on each node.
    counts: Vec<usize>,
}

impl<'a> Diversion<'a> {
    pub(super) fn new(candidates: &'a [Candidate], regions: &'a Regions, rows: &[Vec<usize>]) -> Self {
        let mut counts = vec![0; candidates.len()];
        rows.iter().flatten().for_each(|node| counts[*node] += 1);
        let ((_, zone_of), (_, machine_of)) = (domains::zones(candidates), domains::machines(candidates));
        Self { candidates, regions, zone_of, machine_of, counts }
    }

    /// Replaces the nodes in `row` that cannot hold `shard`. Without a substitute, a node stays, because even a replica that is
    /// behind helps to form a quorum. The shard never depends more on one region than it would with that node.
    pub(super) fn divert(&mut self, shard: ShardId, row: &mut [usize], before: &Before) {
        let candidates = self.candidates;
        let lacking: Vec<usize> = row.iter().copied().filter(|node| !candidates[*node].can_hold(shard)).collect();
        for node in lacking {
            let rest: Vec<usize> = row.iter().copied().filter(|other| *other != node).collect();
            let tolerated = self.exposure(row);
            if let Some(substitute) = self.substitute(shard, &rest, before, tolerated) {
                self.counts[substitute] += 1;
                row.iter_mut().filter(|place| **place == node).for_each(|place| *place = substitute);
            }
        }
    }

    /// Prefers the widest spread, then a node that has the replica, then the emptiest one.
    fn substitute(&self, shard: ShardId, rest: &[usize], before: &Before, tolerated: Exposure) -> Option<usize> {
        let fits = |node: &usize| {
            !rest.contains(node)
                && self.candidates[*node].can_hold(shard)
                && self.exposure(&[rest, &[*node]].concat()) <= tolerated
        };
        let rank = |node: &usize| {
            let candidate = &self.candidates[*node];
            let in_region = || rest.iter().filter(|other| self.candidates[**other].region == candidate.region);
            let in_zone = in_region().filter(|other| self.zone_of[**other] == self.zone_of[*node]);
            let on_machine = in_region().filter(|other| self.machine_of[**other] == self.machine_of[*node]);
            let crowding = (in_region().count(), in_zone.count(), on_machine.count());
            let fullness = ((self.counts[*node] as u64) << 20) / u64::from(candidate.weight.get());
            let affinity = next::affinity(candidate.member.node, shard.0.into());
            (crowding, !before.replicas.contains(node), fullness, Reverse(affinity))
        };
        (0..self.candidates.len()).filter(fits).min_by_key(rank)
    }

    fn exposure(&self, row: &[usize]) -> Exposure {
        self.regions.exposure(row.iter().map(|node| self.candidates[*node].member.node))
    }
}

#[cfg(test)]
mod tests {
    use berth_shared::ids::NodeId;
    use berth_shared::views::report::Member;

    use super::super::Plan;
    use super::*;

    fn nodes(count: u64) -> Vec<Candidate> {
        (1..=count).map(|node| Member { node: NodeId(node), address: format!("n{node}:1") }.into()).collect()
    }

    fn settled(nodes: &[Candidate]) -> Plan {
        let first = Plan::first(nodes, 6, 3);
        first.next(nodes).unwrap_or(first)
    }

    fn sizes(plan: &Plan) -> Vec<usize> {
        (0..plan.shards()).map(|shard| plan.replicas_of(ShardId(shard)).count()).collect()
    }

    #[test]
    fn a_full_node_keeps_its_replicas_and_gets_no_more() {
        let mut all = nodes(5);
        let plan = settled(&all[..4]).next(&all).unwrap();
        let kept = plan.hosted_by(NodeId(5))[0];
        all[4].full = Some(Full { held: vec![(kept, 6)], ..Full::default() });
        let diverted = plan.next(&all).unwrap();
        for plan in [diverted.next(&all[1..]).unwrap(), diverted] {
            assert!(plan.is_sound() && plan.system_replicas().count() == 3);
            assert_eq!((plan.hosted_by(NodeId(5)), sizes(&plan)), (vec![kept], vec![3; 6]));
        }
    }

    #[test]
    fn a_node_that_has_its_share_changes_no_plan() {
        let mut all = nodes(5);
        let plan = settled(&all);
        let held = plan.hosted_by(NodeId(2)).into_iter().filter(|shard| *shard != SYSTEM_SHARD);
        all[1].full =
            Some(Full { held: held.map(|shard| (shard, 6)).collect(), holds_system: true, ..Full::default() });
        assert_eq!(plan.next(&all), None);
        let halves = plan.doubled_to(12).unwrap().hosted_by(NodeId(2));
        assert!(halves.into_iter().all(|shard| all[1].can_hold(shard)), "its replicas stand for their halves");
    }

    #[test]
    fn a_full_node_stays_until_another_takes_its_place() {
        let mut all = nodes(3);
        let plan = settled(&all);
        all[2].full = Some(Full { held: vec![(ShardId(0), 6)], holds_system: true, ..Full::default() });
        assert_eq!(plan.next(&all), None);

        all.extend(nodes(4).pop());
        let relieved = plan.next(&all).unwrap();
        assert_eq!(sizes(&relieved), [3; 6]);
        assert!(relieved.hosted_by(NodeId(3)).iter().all(|shard| [ShardId(0), SYSTEM_SHARD].contains(shard)));
    }

    #[test]
    fn no_region_gets_a_majority_for_lack_of_room() {
        let mut all = nodes(4);
        all.iter_mut().zip(["a", "a", "b", "c"]).for_each(|(node, region)| node.region = Some(region.to_owned()));
        let plan = settled(&all);
        all[3].full = Some(Full::default());
        assert_eq!(plan.next(&all), None);
    }
}

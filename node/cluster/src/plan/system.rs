//! Places the replicas of the system shard. This is separate from all other shards, so that they are as even as without it.
//! Pure.

use super::Candidate;
use super::next::{self, Before};
use berth_node_shard::SYSTEM_SHARD;

/// Returns the replicas as indexes of `candidates`, the owner first and the others ascending. `candidates` are ascending by id.
///
/// An owner that is still there stays. Then the zone with the fewest replicas comes first, then nodes that hold a replica
/// already, then the highest rendezvous weight. The result is stable: each round takes one node from every zone that has
/// another one, and from each zone first those that were chosen before.
pub(super) fn place(candidates: &[Candidate], before: &Before, replicas: usize) -> Vec<usize> {
    let (zones, zone_of) = next::zones(candidates);
    let mut held = vec![0_usize; zones.len()];
    let mut chosen: Vec<usize> = Vec::with_capacity(replicas.min(candidates.len()));
    while chosen.len() < replicas {
        let rank = |node: &usize| {
            let is_owner = before.owner == Some(*node);
            let is_there = before.replicas.contains(node);
            let affinity = next::affinity(candidates[*node].member.node, SYSTEM_SHARD.0.into());
            (is_owner, std::cmp::Reverse(held[zone_of[*node]]), is_there, affinity)
        };
        let open = (0..candidates.len()).filter(|node| !chosen.contains(node));
        let Some(node) = open.max_by_key(rank) else { break };
        held[zone_of[node]] += 1;
        chosen.push(node);
    }
    if let [_, others @ ..] = chosen.as_mut_slice() {
        others.sort_unstable();
    }
    chosen
}

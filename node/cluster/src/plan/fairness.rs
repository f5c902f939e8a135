//! The rule for the number of shards: no node owns more than a quarter above its fair share, even while one node is away. Pure.
//!
//! A node's *fair share* is its part of the shards by weight, among the nodes that are present. [`has_fair_shares`] tells whether
//! a number of shards allows that, and `exchanges` then makes a plan achieve it.

use std::collections::BTreeSet;
use std::num::NonZeroU32;

/// Very different weights could otherwise ask for thousands of shards. With equal weights, half as many are always enough.
const SHARDS_PER_NODE_MAX: usize = 16;

/// True if nodes of these weights need no more than this many shards. It assumes that the shards of an absent node spread over
/// all others, so the answer depends on no placement, and stays the same when nodes are replaced.
pub fn has_fair_shares(shards: u16, weights: &[NonZeroU32]) -> bool {
    if usize::from(shards) >= SHARDS_PER_NODE_MAX * weights.len() {
        return true;
    }

    let weights = || weights.iter().map(|weight| u64::from(weight.get()));
    let (total, distinct) = (weights().sum::<u64>(), weights().collect::<BTreeSet<_>>());
    let owned = |weight: u64| (u64::from(shards) * weight).div_ceil(total);
    let is_fair = |weight: u64, absent: u64| {
        let inherited = (owned(absent) * weight).div_ceil(total - absent);
        owned(weight) + inherited <= owned_max(shards, weight, total - absent)
    };

    let absences = || distinct.iter().copied().chain([0]).filter(|absent| *absent < total);
    distinct.iter().all(|weight| absences().all(|absent| is_fair(*weight, absent)))
}

/// The most shards that a node of this weight should own, while all present nodes together have the weight `present`.
pub(super) fn owned_max(shards: u16, weight: u64, present: u64) -> u64 {
    5 * u64::from(shards) * weight / (4 * present)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number at which a cluster that was founded with six shards stops doubling.
    fn wanted(weights: &[u32]) -> u16 {
        let weights: Vec<NonZeroU32> = weights.iter().map(|weight| NonZeroU32::new(*weight).unwrap()).collect();
        (0..12).map(|doublings| 6 << doublings).find(|shards| has_fair_shares(*shards, &weights)).unwrap()
    }

    #[test]
    fn a_light_node_needs_more_shards_up_to_a_limit() {
        assert_eq!([wanted(&[1, 1, 1]), wanted(&[7, 7, 7]), wanted(&[1, 1, 2])], [6, 6, 12]);
        assert_eq!(wanted(&[1, 1000, 1000]), 48);
    }

    #[test]
    fn eight_shards_for_each_equal_node_are_enough() {
        for nodes in 1..=60 {
            let weights = vec![NonZeroU32::MIN; nodes.into()];
            assert!((8 * nodes..16 * nodes).all(|shards: u16| has_fair_shares(shards, &weights)), "{nodes} nodes");
        }
    }
}

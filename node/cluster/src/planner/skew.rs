//! Finds out whether a split would relieve the busiest nodes. Pure.
//!
//! Six shards on four nodes are owned 2, 2, 1 and 1, so two nodes do as much as each of three did. That matters only where
//! owning costs much more than following, as with scripts. Elsewhere, more shards only make smaller batches. So the shards
//! must be *skewed*, and the nodes with the most of them must also be busier than the others.
//!
//! Six shards on eight nodes gain only from the second doubling. That makes batches four times smaller, so it takes owners
//! that are far busier.

use std::collections::BTreeMap;

use berth_shared::ids::{NodeId, ShardId};

use crate::membership::Members;
use crate::plan::Plan;

/// A split must lower the load of the busiest owner to at most this share.
const LOAD_AFTER_MAX: f64 = 0.75;
/// The owners of the most shards must use this many times the processor time of the others.
const BUSIER_MIN: f64 = 7.0 / 6.0;
/// The same where some nodes own nothing, so that the gain needs two doublings.
const BUSIER_THAN_FOLLOWERS_MIN: f64 = 3.0;
/// With this many shards for each owner, no doubling gains enough. The bound also holds where regions or disks keep the
/// shards uneven, so that such a cluster does not split again and again.
const SHARDS_PER_OWNER_MAX: usize = 3;
/// Covers rounding, because the usual cases meet their bounds exactly.
const TOLERANCE: f64 = 1e-9;

/// The owners of a plan whose shards would be clearly more even after a doubling.
#[derive(Debug)]
pub(super) struct Skew {
    /// The owners with the most shards for their weight, and the others.
    most: Vec<Owner>,
    others: Vec<Owner>,
    busier_min: f64,
}

#[derive(Clone, Copy, Debug)]
struct Owner {
    node: NodeId,
    weight: f64,
    shards: f64,
}

impl Skew {
    /// Shifts do not count, because they make the shards uneven on purpose.
    pub(super) fn of(plan: &Plan, members: &Members) -> Option<Self> {
        let mut owned: BTreeMap<NodeId, f64> = BTreeMap::new();
        for shard in (0..plan.shards()).map(ShardId) {
            *owned.entry(*plan.replicas_by_count(shard).first()?).or_default() += 1.0;
        }
        if usize::from(plan.shards()) >= SHARDS_PER_OWNER_MAX * owned.len() {
            return None;
        }

        // While some node owns two shards, one that owns none is kept from them, as in a region that is not preferred.
        let is_short_of_shards = owned.len() == usize::from(plan.shards()) && owned.len() < plan.members().len();
        let (pieces, busier_min) =
            if is_short_of_shards { (4.0, BUSIER_THAN_FOLLOWERS_MIN) } else { (2.0, BUSIER_MIN) };
        for planned in plan.members().iter().filter(|_| is_short_of_shards) {
            owned.entry(planned.node).or_default();
        }

        let owner = |(node, shards)| Some(Owner { node, weight: members.get(node)?.facts.weight.get().into(), shards });
        let owners: Vec<Owner> = owned.into_iter().map(owner).collect::<Option<_>>()?;
        let highest = |load: &dyn Fn(&Owner) -> f64| owners.iter().map(load).fold(0.0, f64::max);

        // Loads are in today's shards for each unit of weight.
        let pieces_per_weight =
            pieces * f64::from(plan.shards()) / owners.iter().map(|owner| owner.weight).sum::<f64>();
        let before = highest(&|owner| owner.shards / owner.weight);
        let after = highest(&|owner| (pieces_per_weight * owner.weight - TOLERANCE).ceil() / pieces / owner.weight);

        let (most, others) = owners.iter().partition(|owner| owner.shards / owner.weight >= before - TOLERANCE);
        (after <= before * LOAD_AFTER_MAX + TOLERANCE).then_some(Self { most, others, busier_min })
    }

    /// True if the owners of the most shards are clearly busier than the others. `cores` has the processor use of each node,
    /// and `margin` is the least difference that counts.
    pub(super) fn shows_in(&self, cores: &BTreeMap<NodeId, f64>, margin: f64) -> bool {
        let mean = |owners: &[Owner]| {
            let used: f64 = owners.iter().map(|owner| cores.get(&owner.node)).sum::<Option<f64>>()?;
            Some(used / owners.iter().map(|owner| owner.weight).sum::<f64>())
        };
        let Some((most, others)) = mean(&self.most).zip(mean(&self.others)) else { return false };

        let weight = self.most.iter().map(|owner| owner.weight).sum::<f64>() / self.most.len() as f64;
        most >= others * self.busier_min && (most - others) * weight >= margin
    }
}

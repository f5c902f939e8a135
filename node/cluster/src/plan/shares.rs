//! Computes how many replicas each node should hold: its share by weight, as far as zones allow, in whole replicas. Pure and
//! exact: all arithmetic is on integers and fractions of them.

use std::cmp::{Ordering, Reverse};

/// Nodes that may fail together, with bounds on the replicas of one shard among them.
#[derive(Debug)]
pub(super) struct Zone {
    /// Never empty.
    pub(super) nodes: Vec<usize>,
    /// Minimum number of replicas of each shard in the zone.
    pub(super) low: usize,
    /// Maximum number. Invariant: `low` or one more.
    pub(super) high: usize,
}

/// A node's claim to replicas.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim {
    pub(super) weight: u32,
    /// Replicas that the node keeps from the previous plan.
    pub(super) held: usize,
    /// Breaks ties between equal nodes.
    pub(super) tie: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Quota {
    /// The node's share, rounded down.
    pub(super) floor: usize,
    /// Replicas that the node gets: its share, rounded down or up.
    pub(super) replicas: usize,
}

/// Replicas per unit of weight, as a fraction.
#[derive(Clone, Copy, Debug)]
struct Level {
    over: u128,
    under: u128,
}

/// Sets the bounds on a shard's replicas in each zone, as even as the sizes of the zones allow. This uses as many zones as
/// possible, and puts as few replicas into one zone as possible. `factor` is the number of replicas per shard, and at most the
/// number of nodes.
pub(super) fn bound(zones: &mut [Zone], factor: usize) {
    let capacity = |zones: &[Zone], most: usize| zones.iter().map(|zone| zone.nodes.len().min(most)).sum::<usize>();
    let most = (1..factor).find(|most| capacity(zones, *most) >= factor).unwrap_or(factor);
    for zone in zones {
        zone.high = zone.nodes.len().min(most);
        zone.low = zone.nodes.len().min(most - 1);
    }
}

/// Distributes `shards` × `factor` replicas over the nodes.
///
/// Shares are proportional to weight, except that no node holds a shard twice and every zone stays within its bounds. The nodes
/// of a zone at a bound split what it gives them by weight, and all others split the rest by weight. Nodes and zones get their
/// shares rounded down or up. Nodes that would otherwise lose a replica are rounded up first.
pub(super) fn quotas(zones: &[Zone], claims: &[Claim], shards: usize, factor: usize) -> Vec<Quota> {
    let zones: Vec<Bounded<'_>> = zones.iter().map(|zone| Bounded::new(zone, claims, shards)).collect();
    let level = common_level(&zones, claims, shards, factor);
    let mut quotas = vec![Quota { floor: 0, replicas: 0 }; claims.len()];
    let mut round_up_too = Vec::new();
    let mut given = 0;
    for zone in &zones {
        let level = level.max(zone.lowest).min(zone.highest);
        let mut fractions = Vec::new();
        for &node in &zone.zone.nodes {
            let (floor, rest) = level.of(claims[node].weight, shards);
            quotas[node] = Quota { floor, replicas: floor };
            if rest {
                fractions.push(node);
            }
        }
        let parts = level.sum(&zone.weights, shards);
        let (whole, rest) = ((parts / level.under) as usize, parts % level.under > 0);
        let floors: usize = zone.zone.nodes.iter().map(|node| quotas[*node].floor).sum();
        fractions.sort_unstable_by_key(|node| rank(&claims[*node], &quotas[*node]));
        let must = whole - floors;
        fractions[..must].iter().for_each(|node| quotas[*node].replicas += 1);
        if rest {
            round_up_too.push(fractions[must]);
        }
        given += whole;
    }
    round_up_too.sort_unstable_by_key(|node| rank(&claims[*node], &quotas[*node]));
    round_up_too[..shards * factor - given].iter().for_each(|node| quotas[*node].replicas += 1);
    quotas
}

/// Order in which nodes are rounded up: those that hold more than their floor come first.
fn rank(claim: &Claim, quota: &Quota) -> impl Ord + use<> {
    Reverse((claim.held > quota.floor, claim.tie))
}

/// A zone, with the levels at which it reaches its bounds.
struct Bounded<'a> {
    zone: &'a Zone,
    /// Descending.
    weights: Vec<u32>,
    lowest: Level,
    highest: Level,
}

impl<'a> Bounded<'a> {
    fn new(zone: &'a Zone, claims: &[Claim], shards: usize) -> Self {
        let mut weights: Vec<u32> = zone.nodes.iter().map(|node| claims[*node].weight).collect();
        weights.sort_unstable_by_key(|weight| Reverse(*weight));
        let lowest = Level::reaching(&weights, zone.low * shards, shards);
        let highest = Level::reaching(&weights, zone.high * shards, shards);
        Self { zone, weights, lowest, highest }
    }
}

impl Level {
    const ZERO: Self = Self { over: 0, under: 1 };

    /// Returns the level at which nodes of these weights, descending, hold `replicas` in total. Each holds at most `shards`.
    fn reaching(weights: &[u32], replicas: usize, shards: usize) -> Self {
        let mut over = replicas as u128;
        let mut under: u128 = weights.iter().map(|weight| u128::from(*weight)).sum();
        for weight in weights.iter().map(|weight| u128::from(*weight)) {
            if weight * over < shards as u128 * under {
                return Self { over, under };
            }
            if weight == under {
                // Every node holds every shard.
                return Self { over: shards as u128, under: weight };
            }
            over -= shards as u128;
            under -= weight;
        }
        Self::ZERO
    }

    /// Replicas held by a node of this weight: the whole part, and whether there is a fraction.
    fn of(self, weight: u32, shards: usize) -> (usize, bool) {
        let parts = self.parts(weight, shards);
        ((parts / self.under) as usize, !parts.is_multiple_of(self.under))
    }

    fn sum(self, weights: &[u32], shards: usize) -> u128 {
        weights.iter().map(|weight| self.parts(*weight, shards)).sum()
    }

    /// Replicas in units of 1 / `under`.
    fn parts(self, weight: u32, shards: usize) -> u128 {
        (self.over * u128::from(weight)).min(shards as u128 * self.under)
    }
}

impl Ord for Level {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.over * other.under).cmp(&(other.over * self.under))
    }
}

impl PartialOrd for Level {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Level {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Level {}

/// Finds the level of all zones that are not at a bound.
///
/// The total number of replicas is piecewise linear in the level, and bends where a zone or a node reaches a bound. Between two
/// bends, it is the number held by those at a bound, which is an integer, plus the level times the weight of the others.
fn common_level(zones: &[Bounded<'_>], claims: &[Claim], shards: usize, factor: usize) -> Level {
    let at_bounds = zones.iter().flat_map(|zone| [zone.lowest, zone.highest]);
    let full = claims.iter().map(|claim| Level { over: shards as u128, under: u128::from(claim.weight) });
    let mut bends: Vec<Level> = at_bounds.chain(full).chain([Level::ZERO]).collect();
    bends.sort_unstable();
    let wanted = (shards * factor) as u128;
    let piece = bends.partition_point(|level| {
        let (fixed, free) = held_at(zones, *level, shards);
        fixed * level.under + level.over * free <= wanted * level.under
    });
    let level = bends[piece.saturating_sub(1)];
    match held_at(zones, level, shards) {
        (_, 0) => level,
        (fixed, free) => Level { over: wanted - fixed, under: free },
    }
}

/// Returns the replicas of the zones and nodes that are at a bound at this level, and the weight of the others.
fn held_at(zones: &[Bounded<'_>], level: Level, shards: usize) -> (u128, u128) {
    let (mut fixed, mut free) = (0, 0);
    for zone in zones {
        if level < zone.lowest {
            fixed += (zone.zone.low * shards) as u128;
        } else if level >= zone.highest {
            fixed += (zone.zone.high * shards) as u128;
        } else {
            for weight in zone.weights.iter().map(|weight| u128::from(*weight)) {
                match weight * level.over >= shards as u128 * level.under {
                    true => fixed += shards as u128,
                    false => free += weight,
                }
            }
        }
    }
    (fixed, free)
}

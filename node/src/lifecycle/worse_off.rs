//! Decides whether a node is so much worse off than its peers that it should leave its shards to them. Pure.
//!
//! A remedy must not cause the outage that it is meant to prevent. So each cause must last for [`LASTS`], a shard is left only to
//! voters that have a majority without this node, and a peer that has not said how it is counts as unfit.
//!
//! - A node is *unreachable* if the other voters of a shard reach each other, but none of them reaches it. Its own calls still keep
//!   them from electing anybody.
//! - A node is *slow* if its [results](crate::health::results) are much worse than those of the others, whatever the cause,
//!   unless it does more work than they do. Counts of requests do not show the work for expensive entities, messages or
//!   queries, so using more processor time excuses a node too. Such work would only follow the shards to their next owner.
//!
//! Without shards, a slow node looks healthy. So it returns after a period that doubles with each relapse. It returns early if
//! its successors cannot carry the load, and then keeps its shards for that period.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use berth_shared::ids::{NodeId, ShardId};
use berth_shared::protocol::results;

use crate::health::results::Rating;
use crate::transport::poll::{Cause, Condition};

/// Time for which a cause must last.
const LASTS: Duration = Duration::from_secs(10);
/// The first and the longest period for which a slow node stands aside. After the longest without a relapse, it begins anew.
const PERIOD_MIN: Duration = Duration::from_mins(5);
const PERIOD_MAX: Duration = Duration::from_hours(1);
/// Bad results must last longer, because the reports still show a fault that has ended.
const SLOW_LASTS: Duration = LASTS.saturating_add(results::WINDOW);
/// Equal work takes processor times that differ by up to this factor, and by this much on nearly idle nodes.
const USE_FACTOR: f64 = 1.25;
const IDLE_MILLICORES: f64 = 10.0;

#[derive(Debug)]
pub(super) struct View<'a> {
    pub(super) this: NodeId,
    pub(super) rating: Rating,
    pub(super) millicores: u32,
    pub(super) is_any_peer_overloaded: bool,
    /// What peers have said within the last few seconds.
    pub(super) peers: &'a BTreeMap<NodeId, Condition>,
    /// The lowest id among all other nodes that give way because they are slow.
    pub(super) slow_peer: Option<NodeId>,
    /// The groups in which this node votes.
    pub(super) groups: &'a [Group],
}

#[derive(Clone, Debug)]
pub(super) struct Group {
    pub(super) shard: ShardId,
    pub(super) voters: Vec<NodeId>,
    pub(super) owner: Option<NodeId>,
    pub(super) planned_owner: Option<NodeId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Verdict {
    pub(super) cause: Option<Cause>,
    /// The shards that this node leaves to others, each with the voters that may take it.
    pub(super) left: BTreeMap<ShardId, Vec<NodeId>>,
}

#[derive(Debug, Default)]
pub(super) struct Policy {
    unreachable_for: Duration,
    phase: Phase,
    /// The length of the last period; zero if there was none recently.
    period: Duration,
}

#[derive(Debug)]
enum Phase {
    Serving {
        slow_for: Duration,
        lasted: Duration,
    },
    /// `given` are the shards that were this node's when it gave way.
    Aside {
        lasted: Duration,
        given: BTreeSet<ShardId>,
        successor_behind_for: Duration,
    },
    /// Giving way has not helped, so the node keeps its shards.
    Barred {
        lasted: Duration,
    },
}

impl Default for Phase {
    fn default() -> Self {
        Self::Serving { slow_for: Duration::ZERO, lasted: Duration::ZERO }
    }
}

impl Policy {
    /// Decides anew, after `passed` has gone by.
    pub(super) fn decide(&mut self, view: &View<'_>, passed: Duration) -> Verdict {
        let is_unreachable = view.groups.iter().any(|group| view.is_unreachable_in(group));
        self.unreachable_for = if is_unreachable { self.unreachable_for + passed } else { Duration::ZERO };
        self.follow_results(view, passed);

        let cause = match self.phase {
            _ if self.unreachable_for >= LASTS => Cause::Unreachable,
            Phase::Aside { .. } => Cause::Slow,
            _ => return Verdict::default(),
        };
        let concerned = view.groups.iter().filter(|group| cause == Cause::Slow || view.is_unreachable_in(group));
        let left = concerned.filter_map(|group| Some((group.shard, view.majority(group, |peer| peer.is_fit)?)));
        Verdict { cause: Some(cause), left: left.collect() }
    }

    fn follow_results(&mut self, view: &View<'_>, passed: Duration) {
        match &mut self.phase {
            Phase::Serving { slow_for, lasted } => {
                *lasted += passed;
                if *lasted >= PERIOD_MAX {
                    self.period = Duration::ZERO;
                }

                *slow_for = view.weigh(*slow_for, passed);
                if *slow_for >= SLOW_LASTS {
                    self.period = (self.period * 2).clamp(PERIOD_MIN, PERIOD_MAX);
                    let given = view.owned().map(|group| group.shard).collect();
                    self.phase = Phase::Aside { lasted: Duration::ZERO, given, successor_behind_for: Duration::ZERO };
                }
            }
            Phase::Aside { lasted, given, successor_behind_for } => {
                *lasted += passed;
                let is_behind = view.is_any_owner_behind(given);
                *successor_behind_for = if is_behind { *successor_behind_for + passed } else { Duration::ZERO };

                if *successor_behind_for >= LASTS {
                    self.phase = Phase::Barred { lasted: Duration::ZERO };
                } else if *lasted >= self.period || view.slow_peer.is_some_and(|peer| peer < view.this) {
                    self.phase = Phase::default();
                }
            }
            Phase::Barred { lasted } => {
                *lasted += passed;
                if *lasted >= self.period {
                    self.phase = Phase::default();
                }
            }
        }
    }
}

impl View<'_> {
    /// The shards that this node owns, or should own.
    fn owned(&self) -> impl Iterator<Item = &Group> {
        self.groups.iter().filter(|group| [group.owner, group.planned_owner].contains(&Some(self.this)))
    }

    /// Updates the time for which the node counts as slow. A fault comes in spells, and may cost the node a shard or a poll,
    /// which only delays the verdict. An excuse weighs double, so that an overload does not lead to one by chance.
    fn weigh(&self, slow_for: Duration, passed: Duration) -> Duration {
        let is_heard = |group: &Group| self.others(group).count() > group.voters.len() / 2;
        match self.rating {
            Rating::Unknown | Rating::Confined => slow_for.saturating_sub(passed / 4),
            Rating::Good => slow_for.saturating_sub(passed),
            Rating::Slow | Rating::Failing if !self.owned().any(is_heard) => slow_for,
            Rating::Slow | Rating::Failing if self.has_better_peers() => slow_for + passed,
            Rating::Behind | Rating::Slow | Rating::Failing => slow_for.saturating_sub(2 * passed),
        }
    }

    /// The more the results look like those of an overload, the less work excuses them. In a flood of requests to all shards,
    /// the whole queue forms at one node, although the others work just as hard.
    fn is_excused_beside(&self, peer: &Condition) -> bool {
        let (own, theirs) = (f64::from(self.millicores), f64::from(peer.millicores));
        match self.rating {
            Rating::Failing => own > theirs * USE_FACTOR + IDLE_MILLICORES,
            _ if self.is_any_peer_overloaded => own * USE_FACTOR >= theirs,
            _ => own > theirs,
        }
    }

    /// The other voters of a group that have said how they are.
    fn others<'a>(&'a self, group: &'a Group) -> impl Iterator<Item = (NodeId, &'a Condition)> {
        let others = group.voters.iter().filter(|voter| **voter != self.this);
        others.filter_map(|voter| Some((*voter, self.peers.get(voter)?)))
    }

    /// The other voters that meet a condition and reach each other, if they are a majority.
    fn majority(&self, group: &Group, is_meant: impl Fn(&Condition) -> bool) -> Option<Vec<NodeId>> {
        let meant: Vec<(NodeId, &Condition)> = self.others(group).filter(|(_, peer)| is_meant(peer)).collect();
        let reaches_all = |peer: &Condition| !meant.iter().any(|(node, _)| peer.unreached.contains(node));
        let connected: Vec<NodeId> =
            meant.iter().filter(|(_, peer)| reaches_all(peer)).map(|(node, _)| *node).collect();

        (connected.len() > group.voters.len() / 2).then_some(connected)
    }

    fn is_unreachable_in(&self, group: &Group) -> bool {
        self.others(group).all(|(_, peer)| peer.unreached.contains(&self.this))
            && self.majority(group, |_| true).is_some()
    }

    /// True if most of this node's shards have voters that would serve them better, and no other node has given way to them.
    fn has_better_peers(&self) -> bool {
        let is_better_served = |group: &&Group| {
            self.others(group).all(|(_, peer)| !peer.is_behind)
                && !self.others(group).all(|(_, peer)| self.is_excused_beside(peer))
                && self.majority(group, |peer| peer.is_fit).is_some()
        };

        self.slow_peer.is_none() && self.owned().filter(is_better_served).count() * 2 > self.owned().count()
    }

    fn is_any_owner_behind(&self, shards: &BTreeSet<ShardId>) -> bool {
        let groups = self.groups.iter().filter(|group| shards.contains(&group.shard));
        groups.filter_map(|group| self.peers.get(&group.owner?)).any(|owner| owner.is_behind)
    }
}

#[cfg(test)]
mod tests;

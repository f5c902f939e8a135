//! Decides when the cluster doubles its shards by itself. Pure.
//!
//! The cluster *needs* more shards if it has too few for its nodes, if their mean size is too large, or if more of them
//! would relieve its busiest nodes. It doubles once it has had that need, and has been *calm*, at every look for a set time.
//! A split cannot be undone, so the most cautious member's settings count, and any doubt restarts the wait. A rollout is never
//! calm: a node is starting or leaving throughout.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use berth_shared::process::config::ByteSize;
use berth_shared::seam::BootInstant;
use berth_shared::views::report::NodeState;

use super::command::SHARDS_ADVISED_MAX;
use super::decide::Seen;
use crate::membership::{GossipState, Thresholds};

/// State of the policy during one term as the planner.
#[derive(Debug)]
pub struct Growth {
    wait: Duration,
    /// The plan's epoch, and since when the cluster has been calm and in need under it.
    due: Option<(u64, BootInstant)>,
}

/// The outlook of a cluster that needs more shards. Displays as a sentence for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outlook {
    pub need: Need,
    /// The doubled number of shards.
    pub count: u16,
    pub next: Next,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// This many nodes want more shards.
    Nodes(usize),
    /// The mean size of a shard exceeds this.
    Data(ByteSize),
    /// The nodes that own the most shards are the busiest.
    Relief,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// The wait does not begin, for this reason.
    Blocked(String),
    /// This much of the wait is left.
    Wait(Duration),
    Double,
}

impl Growth {
    pub fn new(wait: Duration) -> Self {
        Self { wait, due: None }
    }

    /// Returns `None` unless the cluster needs more shards, and all members want automatic splits. `is_allowed` tells whether the
    /// cluster version allows them, and `would_relieve` whether one would relieve the busiest nodes.
    pub fn look(&mut self, seen: Seen<'_>, is_allowed: bool, would_relieve: bool) -> Option<Outlook> {
        let due = self.due.take();
        let count = seen.plan.shards().checked_mul(2).filter(|count| *count <= SHARDS_ADVISED_MAX)?;
        let need = need(seen).or_else(|| (would_relieve && follows_load(seen)).then_some(Need::Relief))?;
        let too_old = || (!is_allowed).then(|| "the cluster version does not allow splits yet".to_owned());
        if let Some(obstacle) = too_old().or_else(|| unrest(seen)) {
            return Some(Outlook { need, count, next: Next::Blocked(obstacle) });
        }
        let since = due.filter(|(epoch, _)| *epoch == seen.plan.epoch).map_or(seen.now, |(_, since)| since);
        self.due = Some((seen.plan.epoch, since));
        let left = self.wait.saturating_sub(seen.now.since(since));
        Some(Outlook { need, count, next: if left.is_zero() { Next::Double } else { Next::Wait(left) } })
    }
}

fn need(Seen { plan, members, .. }: Seen<'_>) -> Option<Need> {
    let known = || plan.members().iter().filter_map(|planned| Some(&members.get(planned.node)?.facts.splits));
    let thresholds: Vec<Thresholds> = known().map(|facts| facts.thresholds).collect::<Option<_>>()?;
    let shard_bytes = thresholds.iter().map(|at| at.shard_bytes).max()?;
    let (nodes, shards) = (plan.members().len(), usize::from(plan.shards()));
    if thresholds.iter().all(|at| has_too_few(at, nodes, shards)) {
        return Some(Need::Nodes(nodes));
    }
    // Only the mean is sure to halve with each doubling. A single entity can make one shard as large as it likes.
    let stored_bytes: u128 = known().map(|facts| facts.stored_bytes.map(u128::from)).sum::<Option<_>>()?;
    let replicas = shards * nodes.min(plan.replicas.into());
    (stored_bytes > replicas as u128 * u128::from(shard_bytes)).then_some(Need::Data(ByteSize(shard_bytes)))
}

/// True if a member with these settings wants more shards for this many nodes, whatever the load.
fn has_too_few(at: &Thresholds, nodes: usize, shards: usize) -> bool {
    if at.follows_load {
        // With fewer nodes, one of them would own two halves. It would be as busy as before, with smaller batches.
        return nodes >= 2 * shards;
    }
    // One node does not count. A new cluster has exactly the shards that its nodes want, so a spare one would double them.
    nodes.saturating_sub(1).max(1) * usize::from(at.shards_per_node) > shards
}

/// True if all members want the splits that relieve the busiest nodes.
pub(super) fn follows_load(Seen { plan, members, .. }: Seen<'_>) -> bool {
    let thresholds = |node| members.get(node)?.facts.splits.thresholds;
    plan.members().iter().all(|planned| thresholds(planned.node).is_some_and(|at| at.follows_load))
}

/// Returns why the cluster is not calm.
pub fn unrest(Seen { plan, members, .. }: Seen<'_>) -> Option<String> {
    let live = || members.iter().filter(|member| member.suspected.is_none());
    if let Some(outsider) = live().find(|member| !plan.names(member.node)) {
        return Some(format!("the node at {} is joining or leaving", outsider.facts.address));
    }
    let program = live().next().map_or("", |first| &first.facts.version);
    for planned in plan.members() {
        let member = members.get(planned.node).filter(|member| member.suspected.is_none());
        if let Some(trouble) = member.map_or(Some("is away"), |member| trouble(&member.facts, plan.epoch, program)) {
            return Some(format!("the node at {} {trouble}", planned.address));
        }
    }
    // If all planned shards are led, they all exist, so the last doubling is complete.
    let led: BTreeSet<_> = live().flat_map(|member| &member.facts.led).map(|(shard, _)| shard).collect();
    (led.len() < plan.shards().into()).then(|| "some shards have no owner, or have yet to split".to_owned())
}

fn trouble(facts: &GossipState, epoch: u64, program: &str) -> Option<&'static str> {
    let troubles = [
        (facts.state != NodeState::Ready || facts.is_stopping, "is not ready"),
        (facts.version != program, "runs another release than others"),
        (facts.disk_is_low, "is short of disk"),
        (facts.is_building, "is building the feed or an index"),
        (facts.plan != epoch, "follows another plan"),
        (facts.unsettled > 0, "owns shards that are moving"),
    ];
    troubles.into_iter().find_map(|(is_so, trouble)| is_so.then_some(trouble))
}

impl fmt::Display for Need {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nodes(nodes) => write!(f, "there are too few shards for {nodes} nodes (cluster.shards_per_node)"),
            Self::Data(size) => write!(f, "the shards are larger than {size} on average (cluster.shard_size)"),
            Self::Relief => f.write_str("the busiest nodes own more shards than the others"),
        }
    }
}

impl fmt::Display for Outlook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { need, count, next } = self;
        match next {
            Next::Blocked(obstacle) => write!(f, "{need}, but no split is scheduled while {obstacle}"),
            Next::Wait(left) => {
                write!(
                    f,
                    "{need}, so the cluster goes to {count} shards within {} min",
                    left.as_millis().div_ceil(60_000)
                )
            }
            Next::Double => write!(f, "{need}, so the cluster goes to {count} shards now"),
        }
    }
}

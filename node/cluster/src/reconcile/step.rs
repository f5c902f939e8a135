//! Decides the next step that brings a shard's group closer to the plan. Pure, and based on observations only, so a new owner
//! continues where the previous one stopped.
//!
//! Steps, in order of priority:
//!
//! 1. End a change of members that is under way, or hand the shard to a node that can.
//! 2. Remove learners that are not planned, or silent.
//! 3. Hand the shard to a node that stays, if this one does not, or to one that can run commands, if this one cannot. A
//!    node that is about to stop takes no further step.
//! 4. Remove a voter whose node runs without it, so that it is brought in again.
//! 5. Split the shard, if the plan has more shards and nothing is in the way. A split that cannot proceed holds up no later step.
//! 6. Bring in one missing replica at a time: as a learner that catches up, then as a voter in place of a silent or unplanned
//!    one.
//! 7. Remove voters that are not planned, as long as the group keeps its wanted number. Below that, only those that resign.
//! 8. Hand the shard to its planned owner, or while that is away, to a more preferred region.
//!
//! A plan with too few nodes thus costs no vote. A voter that it has dropped stays until a new one takes its place, and helps to
//! form a quorum whenever it runs.
//!
//! No live voter is removed while another one is silent: the silent one is replaced first. In steps 6 and 7, [`voters`] keeps
//! any region from getting a majority, and makes one exception to that rule.
//!
//! A node that is building a feed or an index cannot answer for it, so hand-offs prefer other nodes. Step 8 waits for the build.
//! Step 3 waits at most [`BUILDING_MAX`], and not at all before a stop.

mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use berth_shared::ids::{LogIndex, NodeId};
use berth_shared::location::Location;
use berth_shared::planted::{self, Bug};
use berth_shared::regions::Regions;
use berth_shared::round_trip::{ELECTION_TIMEOUT, RoundTrip, TimeLimit};

use super::turns::Turns;

/// Limit on missing entries within one data centre, for a learner to become a voter, and for a voter to be given the shard.
pub(super) const BEHIND_MAX: LogIndex = 256;
/// Time without an answer after which a member counts as silent.
pub(super) const SILENT_AFTER: TimeLimit = TimeLimit::from_millis(1500).plus_trips(2);
/// Minimum age of a member that is given the shard, beyond one election time-out. For that time after its start, a replica neither
/// votes nor stands (rule R2), and would ignore an offer.
const NEW_MARGIN: Duration = Duration::from_millis(100);
/// Time without an answer after which a learner is removed.
pub(super) const GIVEN_UP_AFTER: TimeLimit = TimeLimit::from_secs(5).plus_trips(4);
/// Time for which a node that must give up a shard waits for the build on the only nodes that can take it.
pub(super) const BUILDING_MAX: Duration = Duration::from_secs(30);

/// A shard as its owner sees it.
#[derive(Clone, Debug)]
pub(super) struct View<'a> {
    /// This node, which leads the group.
    pub(super) this: NodeId,
    /// The voters; two sets while a change is under way.
    pub(super) configurations: &'a [BTreeSet<NodeId>],
    pub(super) learners: &'a BTreeSet<NodeId>,
    pub(super) is_committed: bool,
    /// State of every member but this node.
    pub(super) members: &'a BTreeMap<NodeId, Member>,
    /// The nodes that should have a replica, the owner first.
    pub(super) planned: &'a [NodeId],
    /// The wanted number of voters. With too few nodes, fewer are planned.
    pub(super) wanted: usize,
    /// Nodes that may lose their vote without a successor, because an operator removes them.
    pub(super) resigning: &'a BTreeSet<NodeId>,
    /// Nodes that may be given replicas or shards: they are connected, and neither leaving nor stopping.
    pub(super) available: &'a BTreeSet<NodeId>,
    /// Nodes that are building a feed or an index. Those with a slow disk are treated alike.
    pub(super) building: &'a BTreeSet<NodeId>,
    /// Nodes that cannot run commands: they lack the deployed kinds, or their disks are full or worn out.
    pub(super) unable: &'a BTreeSet<NodeId>,
    pub(super) regions: &'a Regions,
    /// The zones and machines of the nodes that gossip knows.
    pub(super) locations: &'a BTreeMap<NodeId, Location>,
    pub(super) round_trip: RoundTrip,
    /// Time since this node has learned the plan.
    pub(super) plan_age: Duration,
    /// True if this node is about to stop.
    pub(super) is_stopping: bool,
    pub(super) turns: Turns,
    /// True if the plan wants the shard split, and no failed attempt is too recent.
    pub(super) may_split: bool,
    /// True while the members must stay as they are, after a split (rule S6).
    pub(super) is_held: bool,
}

/// The owner's knowledge of another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Member {
    /// Entries that the member is not known to have.
    pub(super) behind: LogIndex,
    /// Time since its last answer, or since it became a member.
    pub(super) silent: Duration,
    /// Time for which it is known to be a member.
    pub(super) age: Duration,
    /// True if its node has opened all its replicas, and answers that this is none of them.
    pub(super) is_absent: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// The group matches the plan.
    Settled,
    Do(Step),
    /// A step is needed, but not possible at the moment.
    Wait(Obstacle),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Ends a change of members that an earlier owner has begun.
    FinishChange(BTreeSet<NodeId>),
    /// Has the node open a replica, and adds it as a learner.
    AddLearner(NodeId),
    /// Waits until the learner has almost all entries.
    CatchUp(NodeId),
    /// Makes a learner a voter. `voters` is the new configuration.
    Promote {
        node: NodeId,
        voters: BTreeSet<NodeId>,
    },
    HandOff(NodeId),
    /// Splits the shard once.
    Split,
    /// Removes a voter, or several of which `node` is one. `voters` is the new configuration.
    RemoveVoter {
        node: NodeId,
        voters: BTreeSet<NodeId>,
    },
    RemoveLearner(NodeId),
    /// Has the node open a replica, and removes the voter if that is another one. `voters` is the new configuration.
    RemoveLost {
        node: NodeId,
        voters: BTreeSet<NodeId>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// A change of members is not committed yet.
    Committing,
    /// The node is not available.
    Absent(NodeId),
    /// The voter does not answer.
    Silent(NodeId),
    /// The voter lacks too many entries.
    Behind(NodeId),
    /// The voter has only just started.
    New(NodeId),
    /// The voter is building a feed or an index.
    Building(NodeId),
    /// The voter cannot run commands.
    Unable(NodeId),
    /// Other moves come first; see [`Turns`].
    NotItsTurn,
    /// This node is about to stop, and no voter can take the shard.
    Stopping,
    /// The node is joining the group as a learner.
    Learning(NodeId),
    /// The upper half of the last split has not started on this node.
    Held,
    /// A vote for the node would make the group depend on one region, until another voter can go.
    Region(NodeId),
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Committing => f.write_str("the members of the group are being changed"),
            Self::Absent(node) => write!(f, "node {node} is not available"),
            Self::Silent(node) => write!(f, "node {node} does not answer"),
            Self::Behind(node) => write!(f, "node {node} is catching up"),
            Self::New(node) => write!(f, "node {node} has only just started"),
            Self::Building(node) => write!(f, "node {node} is building a feed or an index"),
            Self::Unable(node) => write!(f, "node {node} cannot run commands"),
            Self::NotItsTurn => f.write_str("other shards come first"),
            Self::Stopping => f.write_str("the owner is about to stop"),
            Self::Learning(node) => write!(f, "a replica is moving to node {node}"),
            Self::Region(node) => write!(f, "a vote for node {node} would give its region a majority"),
            Self::Held => f.write_str("the upper half of the previous split has not started yet"),
        }
    }
}

impl Step {
    /// Name of the step in reports and logs.
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::FinishChange(_) => "finish-change",
            Self::AddLearner(_) => "add-learner",
            Self::CatchUp(_) => "catch-up",
            Self::Promote { .. } => "promote",
            Self::HandOff(_) => "hand-off",
            Self::Split => "split",
            Self::RemoveVoter { .. } | Self::RemoveLost { .. } => "remove-voter",
            Self::RemoveLearner(_) => "remove-learner",
        }
    }

    /// The node that the step concerns.
    pub(super) fn target(&self) -> Option<NodeId> {
        match self {
            Self::FinishChange(_) | Self::Split => None,
            Self::AddLearner(node)
            | Self::CatchUp(node)
            | Self::Promote { node, .. }
            | Self::HandOff(node)
            | Self::RemoveVoter { node, .. }
            | Self::RemoveLost { node, .. }
            | Self::RemoveLearner(node) => Some(*node),
        }
    }
}

/// Decides the next step.
pub(super) fn next(view: &View<'_>) -> Next {
    let (Some(newest), Some(voters)) = (view.configurations.last(), view.configurations.first()) else {
        return Next::Wait(Obstacle::Committing);
    };
    if view.configurations.len() > 1 {
        return view.finish_change(voters, newest);
    }
    if !view.is_committed {
        return Next::Wait(Obstacle::Committing);
    }

    let planned: BTreeSet<NodeId> = view.planned.iter().copied().collect();
    if planned.is_empty() {
        return Next::Settled;
    }

    let unwanted =
        |node: &&NodeId| !planned.contains(node) || view.silent(**node) >= GIVEN_UP_AFTER.at(view.round_trip);
    if let Some(learner) = view.learners.iter().find(unwanted) {
        return Next::Do(Step::RemoveLearner(*learner));
    }

    // A node that stops, cannot run commands or is not planned gives the shard away before it does anything else.
    let surplus: BTreeSet<NodeId> = voters.difference(&planned).copied().collect();
    let planned_voters = view.planned.iter().filter(|node| voters.contains(node));
    if view.is_stopping {
        let taker = view.taker(planned_voters.chain(voters));
        return taker.map_or(Next::Wait(Obstacle::Stopping), |node| Next::Do(Step::HandOff(node)));
    }
    if view.unable.contains(&view.this)
        && let Some(node) = view.taker(planned_voters.clone().chain(voters)).filter(|node| !view.unable.contains(node))
    {
        return Next::Do(Step::HandOff(node));
    }
    let is_due = |node: &NodeId| !view.building.contains(node) || view.plan_age >= BUILDING_MAX;
    if let (true, Some(node)) = (surplus.contains(&view.this), view.taker(planned_voters).filter(is_due)) {
        return Next::Do(Step::HandOff(node));
    }

    // The remaining steps change the members or split the shard, which must wait until the last split is complete (rule
    // S6).
    if view.is_held {
        return Next::Wait(Obstacle::Held);
    }
    if let Some(step) = view.remove_lost(voters) {
        return Next::Do(step);
    }
    if view.may_split && view.split_obstacle().is_none() {
        return Next::Do(Step::Split);
    }

    // Replicas are added before others are removed, so that the shard never has fewer than planned.
    let missing: Vec<NodeId> = view.planned.iter().filter(|node| !voters.contains(node)).copied().collect();
    if !missing.is_empty() {
        return view.bring_in(voters, &surplus, &missing);
    }
    let dispensable = view.dispensable(voters, &surplus);
    if !dispensable.is_empty() {
        return view.let_go(voters, &dispensable);
    }
    view.give_back(voters)
}

impl View<'_> {
    /// What keeps the group from splitting (rules S1 and S2), as far as its owner sees without asking.
    pub(super) fn split_obstacle(&self) -> Option<Obstacle> {
        let ([voters], true) = (self.configurations, self.is_committed) else { return Some(Obstacle::Committing) };
        let behind = || voters.iter().copied().find(|node| *node != self.this && !self.is_close(*node));
        (self.silent_one(voters).map(Obstacle::Silent))
            .or_else(|| self.learners.first().copied().map(Obstacle::Learning))
            .or_else(|| behind().map(Obstacle::Behind))
            .or(self.is_held.then_some(Obstacle::Held))
            .or(self.is_stopping.then_some(Obstacle::Stopping))
    }

    fn silent(&self, node: NodeId) -> Duration {
        self.members.get(&node).map_or(Duration::MAX, |member| member.silent)
    }

    /// True if the member answers. Always true for this node.
    fn is_live(&self, node: NodeId) -> bool {
        node == self.this || self.silent(node) < SILENT_AFTER.at(self.round_trip)
    }

    fn is_close(&self, node: NodeId) -> bool {
        let behind_max = self.round_trip.extend_lag(BEHIND_MAX);
        let is_close = |member: &Member| member.behind <= behind_max || planted::is(Bug::SkipCatchUp);
        self.members.get(&node).is_some_and(is_close)
    }

    fn is_new(&self, node: NodeId) -> bool {
        self.members.get(&node).is_none_or(|member| member.age < ELECTION_TIMEOUT.at(self.round_trip) + NEW_MARGIN)
    }

    /// True if the shard may be handed to this voter.
    fn may_take(&self, node: NodeId) -> bool {
        node != self.this
            && self.is_live(node)
            && self.is_close(node)
            && !self.is_new(node)
            && self.available.contains(&node)
    }

    /// The first of these voters that may take the shard, in the most preferred region. One that is building comes later, and one
    /// that cannot run commands comes last.
    fn taker<'n>(&self, voters: impl Iterator<Item = &'n NodeId>) -> Option<NodeId> {
        let able = voters.copied().filter(|node| self.may_take(*node));
        able.min_by_key(|node| (self.unable.contains(node), self.building.contains(node), self.regions.rank(*node)))
    }

    /// Finds a silent one among these voters.
    fn silent_one(&self, voters: &BTreeSet<NodeId>) -> Option<NodeId> {
        voters.iter().copied().find(|node| !self.is_live(*node))
    }

    fn has_quorum(&self, voters: &BTreeSet<NodeId>) -> bool {
        voters.iter().filter(|node| self.is_live(**node)).count() > voters.len() / 2
    }

    /// A new owner may find itself among the members that the change removes. It cannot complete the change, because only a
    /// voter can lead. So it hands over to a node that stays, or reverts the change if none can take over.
    fn finish_change(&self, before: &BTreeSet<NodeId>, newest: &BTreeSet<NodeId>) -> Next {
        if newest.contains(&self.this) {
            return Next::Do(Step::FinishChange(newest.clone()));
        }
        if !self.is_committed {
            return Next::Wait(Obstacle::Committing);
        }

        let planned = self.planned.iter().filter(|node| newest.contains(node));
        match self.taker(planned.chain(newest)) {
            Some(node) => Next::Do(Step::HandOff(node)),
            None if self.has_quorum(before) => Next::Do(Step::FinishChange(before.clone())),
            None => Next::Wait(self.silent_one(before).map_or(Obstacle::Committing, Obstacle::Silent)),
        }
    }

    /// Finds a planned voter that its node has lost, and that the others can do without.
    fn remove_lost(&self, voters: &BTreeSet<NodeId>) -> Option<Step> {
        let is_absent = |node: &NodeId| self.members.get(node).is_some_and(|member| member.is_absent);
        let is_lost = |node: &&NodeId| is_absent(node) && !self.is_live(**node) && self.available.contains(node);
        let node = *self.planned.iter().filter(|node| voters.contains(node)).find(is_lost)?;
        let voters = voters.iter().copied().filter(|voter| *voter != node).collect();
        self.has_quorum(&voters).then_some(Step::RemoveLost { node, voters })
    }

    /// All planned nodes vote, and no other voter may go. Makes the planned one the owner, too.
    fn give_back(&self, voters: &BTreeSet<NodeId>) -> Next {
        let owner = self.planned[0];
        if owner != self.this {
            let is_better = |node: &NodeId| self.regions.rank(*node) < self.regions.rank(self.this);
            // Two nodes with different lists in force would pass the shard back and forth.
            let may_stand_in =
                |node: &NodeId| is_better(node) && !self.building.contains(node) && !self.regions.is_disputed();
            let is_worse = |node: &NodeId| self.unable.contains(node) && !self.unable.contains(&self.this);
            let stand_in = || self.taker(voters.iter()).filter(|node| may_stand_in(node) && !is_worse(node));

            return match self.may_take(owner) {
                true if is_worse(&owner) => Next::Wait(Obstacle::Unable(owner)),
                // Every request pays for an owner in the wrong region, so its return does not wait for copies.
                true if self.turns.owners_wait && !is_better(&owner) => Next::Wait(Obstacle::NotItsTurn),
                true if self.building.contains(&owner) => Next::Wait(Obstacle::Building(owner)),
                true => Next::Do(Step::HandOff(owner)),
                // An owner that is only new or behind will soon take the shard itself.
                false => match stand_in().filter(|_| !self.is_live(owner) || !self.available.contains(&owner)) {
                    Some(node) => Next::Do(Step::HandOff(node)),
                    None => Next::Wait(self.cannot_take(owner)),
                },
            };
        }
        self.silent_one(voters).map_or(Next::Settled, |node| Next::Wait(Obstacle::Silent(node)))
    }

    /// Reason why this voter cannot be given the shard.
    fn cannot_take(&self, node: NodeId) -> Obstacle {
        if !self.is_live(node) {
            Obstacle::Silent(node)
        } else if !self.is_close(node) {
            Obstacle::Behind(node)
        } else if self.is_new(node) {
            Obstacle::New(node)
        } else if self.building.contains(&node) {
            Obstacle::Building(node)
        } else {
            Obstacle::Absent(node)
        }
    }
}

#[cfg(test)]
mod tests;

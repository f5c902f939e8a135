//! Decides which members the next plan may use, and whether it is due. Pure: time is passed in, and [`Decider`] keeps the state
//! between calls.
//!
//! One change of members should cause one plan, and a mere disturbance none. So a new node must be present for [`SETTLE`]
//! first. A silent node is replaced only after `replace_after` without gossip and without a connection. Changes within
//! [`GATHER`] share one plan. Only a node that announces its leaving is dropped at once. One that merely stops is treated like
//! any silent node. But a node cannot stop while a quorum depends on it, and will be killed if it takes too long. So once it has
//! waited for [`STOP_WAIT`], silent nodes are replaced early, provided that enough others stay.
//!
//! A dead or leaving node stays in the plan if the others would otherwise have a shard's majority in one region. Such a majority
//! commits by itself, so the loss of that region would lose acknowledged writes. A lost region is therefore replaced only once
//! there are nodes in another one, and until then it catches up on its return without copying anything.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use berth_shared::ids::NodeId;
use berth_shared::regions::Regions;
use berth_shared::seam::BootInstant;
use berth_shared::views::report::{self, NodeState};

use crate::membership::{GossipState, Members};
use crate::plan::{Candidate, MEMBERS_MAX, Plan};

/// Time for which a new node must be heard and connected before it is given anything.
pub const SETTLE: Duration = Duration::from_millis(1500);
/// A plan is made after this time without further changes …
pub const GATHER: Duration = Duration::from_secs(1);
/// … or after this time at the latest.
pub const GATHER_MAX: Duration = Duration::from_secs(5);
/// Minimum time between two plans that differ only in addresses.
pub const ADDRESS_PAUSE: Duration = Duration::from_secs(10);
/// Time for which a stopping node and a silent one must have been so, before the silent one is replaced early.
pub const STOP_WAIT: Duration = Duration::from_secs(20);
/// Limit on the nodes that a reason lists per cause. The rest are only counted.
const NAMED_MAX: usize = 5;
/// Stands for the region of dead members that this planner has never heard. Most likely they were lost together. No node can be
/// configured with this name.
const UNKNOWN_REGION: &str = "unknown, lost";

/// The planning node's view at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Seen<'a> {
    pub now: BootInstant,
    /// The plan in force.
    pub plan: &'a Plan,
    /// Members known by gossip.
    pub members: &'a Members,
    /// Nodes with an established control connection.
    pub connected: &'a BTreeSet<NodeId>,
}

/// State of the planner during one term as the leader of the system shard.
#[derive(Debug)]
pub struct Decider {
    node: NodeId,
    replace_after: Duration,
    /// The silence after which a node counts as dead at present: `replace_after`, or less while a stop waits.
    patience: Duration,
    began: BootInstant,
    /// Members of the plan, and nodes known by gossip.
    traces: BTreeMap<NodeId, Trace>,
    /// Epoch of a plan, and the candidates for which it is known to be right.
    placed: Option<(u64, Vec<Candidate>)>,
    change: Option<Change>,
    /// When the last plan was adopted.
    planned: Option<BootInstant>,
    concerns: Concerns,
}

/// Candidates for the next plan, and the reason for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    pub candidates: Vec<Candidate>,
    pub reason: Reason,
}

/// Differences from the plan in force. Displays as part of a log line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reason {
    pub joined: Vec<NodeId>,
    pub left: Vec<NodeId>,
    pub died: Vec<NodeId>,
    /// Leaving nodes that are needed again.
    pub recalled: Vec<NodeId>,
    /// Nodes with a new address.
    pub moved: Vec<NodeId>,
    /// Nodes without room for more replicas.
    pub full: Vec<NodeId>,
}

/// Conditions that an operator should know.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Concerns {
    /// Nodes that want to leave but must stay, because too few others would be left.
    pub kept: Vec<NodeId>,
    /// Dead or leaving nodes that stay, because the others cannot hold a safe majority.
    pub needed_by_regions: Vec<NodeId>,
    /// Number of nodes beyond the limit of a plan.
    pub beyond_max: usize,
}

/// State kept for each node.
#[derive(Debug, Default)]
struct Trace {
    /// The node's newest facts.
    facts: Option<Arc<GossipState>>,
    /// Since when it has been both heard and connected.
    here_since: Option<BootInstant>,
    /// Since when it has been neither.
    silent_since: Option<BootInstant>,
    /// Since when it has been here and about to stop.
    stopping_since: Option<BootInstant>,
    /// True if any plan seen in this term has included it.
    was_planned: bool,
}

/// Candidates for which the plan in force may be wrong.
#[derive(Debug)]
struct Change {
    candidates: Vec<Candidate>,
    since: BootInstant,
    /// When the candidates last changed.
    newest: BootInstant,
}

/// Result of one look at all nodes.
#[derive(Debug, Default)]
struct Sorted {
    candidates: Vec<Candidate>,
    reason: Reason,
    kept: Vec<NodeId>,
    needed_by_regions: Vec<NodeId>,
    /// Members of the plan that have been silent for `replace_after`.
    dead: Vec<Candidate>,
    /// Leaving members of the plan. `leaving_others` were in an earlier one.
    leaving: Vec<Candidate>,
    leaving_others: Vec<Candidate>,
    /// Number of candidates that are not silent.
    live: usize,
    /// True if a node is about to become a candidate, or to stop being one.
    is_unsettled: bool,
}

impl Decider {
    /// Starts a term in which `node` leads.
    pub fn new(node: NodeId, replace_after: Duration, now: BootInstant) -> Self {
        Self {
            node,
            replace_after,
            patience: replace_after,
            began: now,
            traces: BTreeMap::new(),
            placed: None,
            change: None,
            planned: None,
            concerns: Concerns::default(),
        }
    }

    /// Returns a proposal if a plan is due, and repeats it until [`Self::placed`] or [`Self::adopted`] reports the outcome.
    pub fn decide(&mut self, seen: Seen<'_>) -> Option<Proposal> {
        self.observe(seen);
        let sorted = self.sort(seen);
        let beyond_max = sorted.candidates.len().saturating_sub(MEMBERS_MAX);
        self.concerns = Concerns { kept: sorted.kept, needed_by_regions: sorted.needed_by_regions, beyond_max };
        let (candidates, reason) = (sorted.candidates, sorted.reason);

        let is_placed = self.placed.as_ref().is_some_and(|(epoch, of)| *epoch == seen.plan.epoch && *of == candidates);
        if is_placed || candidates.is_empty() || !self.may_plan(seen) {
            self.change = None;
            return None;
        }

        // Changes that come close together share one plan, because each plan may move replicas.
        let change = self.gather(seen.now, &candidates);
        let (since, newest) = (seen.now.since(change.since), seen.now.since(change.newest));
        let is_time = since >= GATHER_MAX || (newest >= GATHER && !sorted.is_unsettled);
        let is_too_soon = self.only_moves(&candidates, &reason)
            && self.planned.is_some_and(|planned| seen.now.since(planned) < ADDRESS_PAUSE);
        (is_time && !is_too_soon).then_some(Proposal { candidates, reason })
    }

    /// Reports that the plan of `epoch` is right for these candidates, so that no other is proposed for them.
    pub fn placed(&mut self, epoch: u64, candidates: Vec<Candidate>) {
        self.placed = Some((epoch, candidates));
        self.change = None;
    }

    /// Reports that the plan of `epoch` was made for these candidates and adopted.
    pub fn adopted(&mut self, epoch: u64, candidates: Vec<Candidate>, now: BootInstant) {
        self.placed(epoch, candidates);
        self.planned = Some(now);
    }

    /// The candidates for which the plan of `epoch` is right, unless they are about to change.
    pub fn settled(&self, epoch: u64) -> Option<&[Candidate]> {
        let (placed, candidates) = self.placed.as_ref()?;
        (*placed == epoch && self.change.is_none()).then_some(candidates.as_slice())
    }

    /// Concerns as of the last decision.
    pub fn concerns(&self) -> &Concerns {
        &self.concerns
    }

    fn observe(&mut self, seen: Seen<'_>) {
        let in_plan = seen.plan.members().iter().map(|member| member.node);
        let nodes: BTreeSet<NodeId> = in_plan.chain(seen.members.iter().map(|member| member.node)).collect();
        self.traces.retain(|node, _| nodes.contains(node));
        for node in nodes {
            let member = seen.members.get(node);
            let is_us = node == self.node;
            let is_heard = is_us || member.is_some_and(|member| member.suspected.is_none());
            let is_connected = is_us || seen.connected.contains(&node);

            let trace = self.traces.entry(node).or_default();
            if let Some(member) = member {
                trace.facts = Some(member.facts.clone());
            }
            trace.was_planned |= planned(seen.plan, node).is_some();

            let since = |before: Option<BootInstant>, is_so: bool| is_so.then(|| before.unwrap_or(seen.now));
            trace.here_since = since(trace.here_since, is_heard && is_connected);
            trace.silent_since = since(trace.silent_since, !is_heard && !is_connected);
            let stops = trace.here_since.is_some() && member.is_some_and(|member| member.facts.is_stopping);
            trace.stopping_since = since(trace.stopping_since, stops);
        }

        self.patience = if self.is_stop_waiting(seen) { self.replace_after.min(STOP_WAIT) } else { self.replace_after };
    }

    /// True if a node has long been about to stop, and the nodes that stay could hold the majority of every shard.
    fn is_stop_waiting(&self, seen: Seen<'_>) -> bool {
        let waits = |trace: &Trace| trace.stopping_since.is_some_and(|since| seen.now.since(since) >= STOP_WAIT);
        let stays =
            |trace: &&Trace| trace.here_since.is_some() && trace.stopping_since.is_none() && !trace.is_leaving();
        let majority = seen.plan.majority();
        majority > 1 && self.traces.values().any(waits) && self.traces.values().filter(stays).count() >= majority
    }

    /// True if enough is known to plan. If a plan member was never heard, its location and weight are unknown, and the others would
    /// get wrong shares. And all founding members must start the groups of the first plan before there is a second one. Each
    /// such member is waited for until it counts as dead.
    fn may_plan(&self, seen: Seen<'_>) -> bool {
        let has_waited = seen.now.since(self.began) >= self.patience;
        let has_begun = |facts: &GossipState| seen.plan.epoch > 1 || facts.state != NodeState::Joining;
        seen.plan.members().iter().all(|member| {
            let Some(trace) = self.traces.get(&member.node) else { return false };
            match &trace.facts {
                Some(facts) => has_begun(facts) || self.is_gone(member, trace, seen.now),
                None => has_waited,
            }
        })
    }

    fn sort(&self, seen: Seen<'_>) -> Sorted {
        let mut sorted = Sorted::default();
        self.sort_planned(seen, &mut sorted);
        self.sort_others(seen, &mut sorted);
        sorted.keep_for_regions(seen.plan.replicas.into());

        // Leaving nodes stay as long as the others could not hold the majority of a shard.
        let majority = seen.plan.majority();
        if sorted.live < majority {
            let planned = std::mem::take(&mut sorted.leaving);
            sorted.keep(planned);
        }
        if sorted.candidates.len() < majority {
            let others = std::mem::take(&mut sorted.leaving_others);
            sorted.reason.recalled = others.iter().map(|candidate| candidate.member.node).collect();
            sorted.keep(others);
        }

        sorted.reason.left = sorted.leaving.iter().map(|candidate| candidate.member.node).collect();
        sorted.candidates.sort_unstable_by_key(|candidate| candidate.member.node);

        let is_moved = |candidate: &&Candidate| {
            let planned = planned(seen.plan, candidate.member.node);
            planned.is_some_and(|member| member.address != candidate.member.address)
        };
        let moved = sorted.candidates.iter().filter(is_moved).map(|candidate| candidate.member.node).collect();
        sorted.reason.moved = moved;
        let full = sorted.candidates.iter().filter(|candidate| candidate.full.is_some());
        sorted.reason.full = full.map(|candidate| candidate.member.node).collect();
        sorted
    }

    fn sort_planned(&self, seen: Seen<'_>, sorted: &mut Sorted) {
        for member in seen.plan.members() {
            let Some(trace) = self.traces.get(&member.node) else { continue };
            let candidate = trace.candidate(member.node, &member.address);
            if self.is_gone(member, trace, seen.now) {
                sorted.reason.died.push(member.node);
                if !self.is_succeeded(member, trace, seen.now) {
                    let region = candidate.region.or_else(|| trace.facts.is_none().then(|| UNKNOWN_REGION.to_owned()));
                    sorted.dead.push(Candidate { region, ..candidate });
                }
            } else if trace.is_leaving() {
                sorted.leaving.push(candidate);
            } else {
                sorted.live += usize::from(trace.silent_since.is_none());
                sorted.is_unsettled |= self.is_dead(trace, seen.now + SETTLE);
                sorted.candidates.push(candidate);
            }
        }
    }

    fn sort_others(&self, seen: Seen<'_>, sorted: &mut Sorted) {
        for member in seen.members.iter().filter(|member| planned(seen.plan, member.node).is_none()) {
            let Some(trace) = self.traces.get(&member.node) else { continue };
            let candidate = trace.candidate(member.node, &member.facts.address);
            if trace.is_leaving() {
                // Only a node from an earlier plan can hold data, and only if it is not dead by now.
                let may_have = trace.was_planned && !self.is_dead(trace, seen.now);
                sorted.leaving_others.extend(may_have.then_some(candidate));
                continue;
            }
            let Some(here_since) = trace.here_since.filter(|_| !member.facts.is_stopping) else { continue };
            if seen.now.since(here_since) < SETTLE || self.is_taken(&member.facts.address, seen) {
                sorted.is_unsettled = true;
            } else {
                sorted.live += 1;
                sorted.reason.joined.push(member.node);
                sorted.candidates.push(candidate);
            }
        }
    }

    /// True if a plan member is presumably gone for good. Either it has been silent for `replace_after`, or it is silent and a
    /// new node is at its address, as after a restart with an empty disk. A node that was in a plan before has merely moved to
    /// that address, which proves nothing.
    fn is_gone(&self, member: &report::Member, trace: &Trace, now: BootInstant) -> bool {
        self.is_dead(trace, now) || (trace.silent_since.is_some() && self.is_succeeded(member, trace, now))
    }

    fn is_dead(&self, trace: &Trace, at: BootInstant) -> bool {
        trace.silent_since.is_some_and(|since| at.since(since) >= self.patience)
    }

    fn is_succeeded(&self, member: &report::Member, trace: &Trace, now: BootInstant) -> bool {
        let address = trace.address(&member.address);
        self.traces.iter().any(|(node, other)| {
            let is_here = other.here_since.is_some_and(|since| now.since(since) >= SETTLE);
            *node != member.node
                && is_here
                && !other.was_planned
                && other.facts.as_ref().is_some_and(|facts| facts.address == address)
        })
    }

    /// True if the address belongs to a plan member that is not silent yet, although it cannot be there.
    fn is_taken(&self, address: &str, seen: Seen<'_>) -> bool {
        seen.plan.members().iter().any(|member| {
            let trace = self.traces.get(&member.node);
            trace.is_some_and(|trace| trace.silent_since.is_none() && trace.address(&member.address) == address)
        })
    }

    fn gather(&mut self, now: BootInstant, candidates: &[Candidate]) -> &Change {
        let fresh = || Change { candidates: candidates.to_vec(), since: now, newest: now };
        let change = self.change.get_or_insert_with(fresh);
        if change.candidates != candidates {
            change.candidates = candidates.to_vec();
            change.newest = now;
        }
        change
    }

    /// True if only addresses differ from the candidates of the last plan.
    fn only_moves(&self, candidates: &[Candidate], reason: &Reason) -> bool {
        let Some((_, placed)) = &self.placed else { return false };
        let same = |(one, other): (&Candidate, &Candidate)| {
            (one.site(), &one.machine, one.weight, &one.full)
                == (other.site(), &other.machine, other.weight, &other.full)
        };
        !reason.moved.is_empty() && placed.len() == candidates.len() && placed.iter().zip(candidates).all(same)
    }
}

fn planned(plan: &Plan, node: NodeId) -> Option<&report::Member> {
    let place = plan.members().binary_search_by_key(&node, |member| member.node).ok()?;
    plan.members().get(place)
}

impl Trace {
    fn is_leaving(&self) -> bool {
        self.facts.as_ref().is_some_and(|facts| facts.state == NodeState::Leaving)
    }

    /// The node's latest address: from its own facts, or else from the plan.
    fn address<'a>(&'a self, planned: &'a str) -> &'a str {
        self.facts.as_ref().map_or(planned, |facts| &facts.address)
    }

    fn candidate(&self, node: NodeId, planned: &str) -> Candidate {
        Candidate {
            member: report::Member { node, address: self.address(planned).to_owned() },
            region: self.facts.as_ref().and_then(|facts| facts.region.clone()),
            preferred_regions: self.facts.as_ref().map_or_default(|facts| facts.preferred_regions.clone()),
            zone: self.facts.as_ref().and_then(|facts| facts.zone.clone()),
            machine: self.facts.as_ref().and_then(|facts| facts.machine.clone()),
            weight: self.facts.as_ref().map_or(NonZeroU32::MIN, |facts| facts.weight),
            full: self.facts.as_ref().and_then(|facts| facts.full.clone()),
        }
    }
}

impl Sorted {
    /// Keeps the dead and leaving nodes that the regions need.
    fn keep_for_regions(&mut self, replicas: usize) {
        if self.candidates.iter().chain(&self.leaving).all(|candidate| candidate.region.is_none()) {
            return;
        }
        let all = self.candidates.iter().chain(&self.leaving).chain(&self.dead);
        let regions = Regions::new(&all.map(Candidate::site).collect::<Vec<_>>());
        let ids = |candidates: &[Candidate]| candidates.iter().map(|of| of.member.node).collect::<Vec<_>>();
        let alive = [ids(&self.candidates), ids(&self.leaving)].concat();
        let dead = regions.needed_silent(&alive, &ids(&self.dead), replicas);
        self.reason.died.retain(|node| !dead.contains(node));
        self.candidates.extend(self.dead.extract_if(.., |candidate| dead.contains(&candidate.member.node)));
        let leaving = regions.needed_leaving(&ids(&self.candidates), &ids(&self.leaving), replicas);
        self.candidates.extend(self.leaving.extract_if(.., |candidate| leaving.contains(&candidate.member.node)));
        self.needed_by_regions = [dead, leaving].concat();
    }

    /// Keeps leaving nodes as candidates.
    fn keep(&mut self, leaving: Vec<Candidate>) {
        for candidate in leaving {
            self.kept.push(candidate.member.node);
            self.candidates.push(candidate);
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sorts = [
            (&self.joined, "joined"),
            (&self.left, "left"),
            (&self.died, "died"),
            (&self.recalled, "needed again"),
            (&self.moved, "changed address"),
            (&self.full, "full"),
        ];
        let mut separator = "";
        for (nodes, what) in sorts.iter().filter(|(nodes, _)| !nodes.is_empty()) {
            write!(f, "{separator}{} {what} (", nodes.len())?;
            for (place, node) in nodes.iter().take(NAMED_MAX).enumerate() {
                write!(f, "{}{node}", if place == 0 { "" } else { " " })?;
            }
            f.write_str(if nodes.len() > NAMED_MAX { " …)" } else { ")" })?;
            separator = ", ";
        }
        if separator.is_empty() {
            f.write_str("regions, zones, machines, weights, room or the copies of the system shard")
        } else {
            Ok(())
        }
    }
}

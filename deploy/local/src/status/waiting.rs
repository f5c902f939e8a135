//! Names what keeps a cluster from the state that its plan wants. Pure.

use std::collections::BTreeMap;

use berth_shared::ids::NodeId;
use berth_shared::progress::text::brief;
use berth_shared::views::cluster_view::{GroupView, MemberView};
use berth_shared::views::finding::Code;
use berth_shared::views::report::NodeState;
use berth_shared::views::split_view::SplitsView;

use super::names::{of_address, of_node};
use super::{Seen, is_placed};

/// Maximum number of names in a list; the rest are counted.
const NAMED_MAX: usize = 5;
/// Maximum number of reasons for waiting splits. `/v1/cluster` has all.
const REASONS_MAX: usize = 10;

/// Pending conditions, the most urgent first. Empty when the cluster is settled.
pub(super) fn waiting(seen: &Seen) -> Vec<String> {
    let mut found = foundations(seen);
    if seen.cluster.cluster.is_none() {
        found.extend(seen.cluster.members.iter().map(|member| format!("an answer from {}", member.address)));
        return found;
    }
    let lost = names(seen, |group| seen.cluster.has_lost_quorum(group));
    if !lost.is_empty() {
        found.push(format!("the lost quorum of {}: too few replicas answer, so requests fail", list(&lost)));
    }
    // Until a shard is restored it has no replicas, so it lacks everything else too.
    let is_restoring = seen.findings().iter().any(|finding| finding.is(Code::Restoring));
    if is_restoring && seen.cluster.system.as_ref().is_some_and(|system| system.owner.is_some()) {
        found.push("the restore from the archive: a shard serves once it is restored".to_owned());
        let silent = seen.cluster.members.iter().filter(|member| !member.answered);
        found.extend(silent.map(|member| format!("an answer from {}", of_address(seen, &member.address))));
        return found;
    }
    let without_owner = names(seen, |group| group.owner.is_none() && !seen.cluster.has_lost_quorum(group));
    if !without_owner.is_empty() {
        found.push(format!("an owner of {}: requests wait until it is elected", list(&without_owner)));
    }
    let counts = Counts::of(seen);
    found.extend(seen.cluster.members.iter().filter_map(|member| of_member(seen, &counts, member)));
    let incomplete = names(seen, |group| {
        group.planned.as_ref().is_some_and(|planned| group.replicas.len() < planned.replicas.len())
    });
    if !incomplete.is_empty() {
        found.push(format!("the missing copies of {}", list(&incomplete)));
    }
    if let Some(splits) = seen.cluster.splits.as_ref().filter(|splits| splits.shards < splits.planned) {
        found.push(format!(
            "{} to reach {} shards",
            counted((splits.planned - splits.shards).into(), "split"),
            splits.planned
        ));
        found.extend(split_reasons(splits));
    }
    found.extend(placement(seen));
    if seen.findings().iter().any(|finding| finding.is(Code::ReplicasNotRaised)) {
        found.push("a higher number of replicas: the finding replicas-not-raised names the obstacle".to_owned());
    }
    found
}

/// The reasons why shards cannot split now, each with the shards that it concerns.
pub(crate) fn split_reasons(splits: &SplitsView) -> Vec<String> {
    let mut by_reason: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for waiting in &splits.waiting {
        by_reason.entry(&waiting.reason).or_default().push(format!("shard {}", waiting.shard));
    }
    let described = by_reason.iter().map(|(reason, shards)| format!("the split of {}: {reason}", list(shards)));
    described.take(REASONS_MAX).collect()
}

/// Shards that are not on their planned nodes, or else moves that are still running.
fn placement(seen: &Seen) -> Option<String> {
    let is_misplaced = |group: &GroupView| is_placed(seen, group) == Some(false);
    let count = seen.shards.shards.iter().filter(|shard| is_misplaced(&shard.group)).count();
    let moving = names(seen, |group| group.moving.is_some()).len();
    let moves = counted(moving, "move");
    let misplaced = match (count, seen.cluster.system.as_ref().is_some_and(is_misplaced)) {
        (0, false) => return (moving > 0).then(|| format!("{moves} to finish")),
        (0, true) => "the system shard".to_owned(),
        (count, false) => counted(count, "shard"),
        (count, true) => format!("{} and the system shard", counted(count, "shard")),
    };
    Some(format!("{misplaced} to be placed as planned; {moves} in progress"))
}

/// Conditions without which there is nothing else to report: a cluster and its first plan.
fn foundations(seen: &Seen) -> Vec<String> {
    if seen.cluster.cluster.is_none() {
        return vec!["nodes to form a cluster, or to come back: none that answers belongs to one".to_owned()];
    }
    if seen.cluster.plan_epoch == 0 {
        return vec!["the first plan".to_owned()];
    }
    Vec::new()
}

/// Replicas that each node holds, and that it should hold.
struct Counts {
    held: BTreeMap<NodeId, usize>,
    planned: BTreeMap<NodeId, usize>,
}

impl Counts {
    fn of(seen: &Seen) -> Self {
        let mut counts = Self { held: BTreeMap::new(), planned: BTreeMap::new() };
        for (_, group) in seen.groups() {
            group.replicas.iter().for_each(|node| *counts.held.entry(*node).or_default() += 1);
            let planned = group.planned.iter().flat_map(|planned| &planned.replicas);
            planned.for_each(|node| *counts.planned.entry(*node).or_default() += 1);
        }
        counts
    }
}

/// True if no planned replica is missing, so that none could take the place of another.
fn has_all_planned(seen: &Seen) -> bool {
    seen.groups().all(|(_, group)| {
        group.planned.as_ref().is_some_and(|planned| planned.replicas.iter().all(|node| group.replicas.contains(node)))
    })
}

/// True if each shard of `node` has a node that could take its place: one that runs, stays, has room, and lacks that shard.
fn has_successors(seen: &Seen, node: NodeId) -> bool {
    let is_full = |member: &MemberView| {
        seen.findings().iter().any(|finding| finding.is(Code::NoRoomForReplicas) && finding.is_at(&member.address))
    };
    let is_able = |member: &&MemberView| {
        member.answered
            && member.suspected_since.is_none()
            && member.state != Some(NodeState::Leaving)
            && !is_full(member)
    };
    let able: Vec<NodeId> = seen.cluster.members.iter().filter(is_able).filter_map(|member| member.id).collect();
    let mut held = seen.groups().filter(|(_, group)| group.replicas.contains(&node));
    held.all(|(_, group)| able.iter().any(|other| !group.replicas.contains(other)))
}

fn of_member(seen: &Seen, counts: &Counts, member: &MemberView) -> Option<String> {
    let Some(node) = member.id else { return Some(format!("an answer from {}", member.address)) };
    let (held, planned) = (counts.held.get(&node).copied(), counts.planned.get(&node).copied());
    let (name, held) = (of_node(seen, node), held.unwrap_or(0));
    if let Some(since) = &member.suspected_since {
        let ago = seen.since(Some(since)).map_or_else(String::new, |ago| format!(", silent for {}", brief(ago)));
        let then = match held {
            0 => "it holds nothing".to_owned(),
            _ if needs_it(seen, node) => "shards without a quorum need it".to_owned(),
            _ if seen.findings().iter().any(|finding| finding.is(Code::NoRoomForWrites)) => {
                "it is not replaced before the other nodes have room for writes".to_owned()
            }
            _ if is_needed_by_regions(seen, node)
                || !has_successors(seen, node)
                || (planned.is_none() && has_all_planned(seen)) =>
            {
                "it is not replaced before a new node can take its place".to_owned()
            }
            held => format!("if it stays silent, other nodes will take over its {}", counted(held, "replica")),
        };
        return Some(format!("a heartbeat from node {name}{ago}; {then}"));
    }
    if !member.answered {
        return Some(format!("an answer from node {name} at {}", member.address));
    }
    match (member.state?, held) {
        (NodeState::Leaving, 0) => Some(format!("node {name} to exit: it is leaving, and holds no replicas")),
        (NodeState::Leaving, held) if planned == Some(held) => {
            Some(format!("node {name} to leave: no plan moves its {} away yet", counted(held, "replica")))
        }
        (NodeState::Leaving, held) => {
            Some(format!("node {name} to leave: {} to move away from it", counted(held, "replica")))
        }
        (NodeState::Joining, held) => Some(match planned {
            None => format!("node {name} to be included in a plan"),
            Some(planned) => format!("node {name} to join: it has {held} of {}", counted(planned, "planned replica")),
        }),
        (NodeState::Recovering, _) if cannot_run_kinds(seen, member) => {
            Some(format!("node {name} to be able to run the deployed kinds"))
        }
        (NodeState::Recovering, _) => Some(format!("node {name} to catch up with its owners")),
        (NodeState::Ready, _) => {
            let known = member.plan_epoch.filter(|known| *known < seen.cluster.plan_epoch)?;
            Some(format!("node {name} to learn of plan {}: it knows plan {known}", seen.cluster.plan_epoch))
        }
    }
}

fn cannot_run_kinds(seen: &Seen, member: &MemberView) -> bool {
    seen.findings().iter().any(|finding| finding.is(Code::CannotRunKinds) && finding.is_at(&member.address))
}

fn is_needed_by_regions(seen: &Seen, node: NodeId) -> bool {
    seen.cluster.regions.as_ref().is_some_and(|regions| regions.needed_nodes.contains(&node))
}

/// True if the node votes in a group that has lost its quorum.
fn needs_it(seen: &Seen, node: NodeId) -> bool {
    seen.groups().any(|(_, group)| group.replicas.contains(&node) && seen.cluster.has_lost_quorum(group))
}

fn names(seen: &Seen, is_meant: impl Fn(&GroupView) -> bool) -> Vec<String> {
    seen.groups().filter(|(_, group)| is_meant(group)).map(|(name, _)| name).collect()
}

fn list(names: &[String]) -> String {
    match names.split_at_checked(NAMED_MAX) {
        Some((some, rest)) if !rest.is_empty() => format!("{} and {} more", some.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

pub(super) fn counted(count: usize, what: &str) -> String {
    if count == 1 { format!("1 {what}") } else { format!("{count} {what}s") }
}

//! The operator's view of the cluster, merged from the reports of all nodes. Every call under `/v1/cluster` is one view here,
//! identical on gateways and nodes. Pure: collecting the reports, and how long to wait for them, is the caller's job.
//!
//! Reports are taken at slightly different moments and may contradict each other. The highest term wins. Only a node that claims
//! ownership itself is shown as an owner. Members that did not answer are shown as such, with what others know from gossip.

mod comparison;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::cluster_version::{VersionReport, VersionView};
use crate::ids::{ClusterId, LogIndex, NodeId, ShardId, Term};
use crate::key::EntityKey;
use crate::progress::{self, Progress};
use crate::views::balance_view::BalanceView;
use crate::views::finding::{Code, Evidence, Finding, diagnose};
use crate::views::machine_view::{self, Intent, MachineReport};
use crate::views::region_view::{RegionReport, RegionsView, Survey};
use crate::views::report::{
    LastMovement, Load, Member, Movement, NodeReport, NodeState, Placement, ReplicaReport, Sighting,
};
use crate::views::shown;
use crate::views::split_view::{Existing, SplitReport, SplitsView};
pub use comparison::{Conflict, HashesView, ReplicaHash, ShardHashes};

/// Reports of the nodes, from which all views are made.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gathered {
    pub reports: Vec<NodeReport>,
    /// Peer addresses of nodes that did not answer.
    pub silent: Vec<String>,
    /// Findings of the answering program and of nodes about themselves.
    pub findings: Vec<Finding>,
    /// What nodes know about versions, each with its peer address.
    pub versions: Vec<(String, VersionReport)>,
    /// What nodes know about splits.
    pub splits: Vec<SplitReport>,
    /// What nodes know about regions.
    pub regions: Vec<RegionReport>,
    /// What nodes know about machines.
    pub machines: Vec<MachineReport>,
    /// What [`Self::planner`] knows about load.
    pub balance: Option<BalanceView>,
    /// The long work of the nodes, each with its peer address.
    pub progress: Vec<Progress>,
}

/// `/v1/cluster`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterView {
    #[serde(with = "shown::option")]
    pub cluster: Option<ClusterId>,
    /// Highest epoch that any node knows.
    pub plan_epoch: u64,
    /// The cluster version, if a node has answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<VersionView>,
    /// The number of shards and the progress of splits, if a node has answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub splits: Option<SplitsView>,
    /// The regions and their risks, if a node has a region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub regions: Option<RegionsView>,
    /// The load of the nodes and the shards that have shifted because of it, if the planner has answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub balance: Option<BalanceView>,
    /// The long work of the nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub progress: Vec<Progress>,
    /// Sorted by id; members without a known id come last.
    pub members: Vec<MemberView>,
    /// The group that holds the plan, once some node has a replica of it.
    pub system: Option<GroupView>,
    /// The diagnosis, the worst finding first.
    pub findings: Vec<Finding>,
}

impl ClusterView {
    /// True while any node restores its part of an archive.
    pub fn is_restoring(&self) -> bool {
        self.progress.iter().any(Progress::is_restore)
    }

    /// True if the group has no owner, and too few of its voters answer to elect one.
    pub fn has_lost_quorum(&self, group: &GroupView) -> bool {
        let answering = self.members.iter().filter(|member| member.answers_for(group)).count();
        // A shard that is being founded or restored has no voters yet. It is lost only if nodes are missing.
        let has_begun = !group.replicas.is_empty() || self.members.iter().any(|member| !member.answered);
        // If no node answers, the fault may well be with the gateway that was asked.
        self.cluster.is_some() && group.owner.is_none() && has_begun && answering <= group.replicas.len() / 2
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberView {
    /// Null for an address that is only configured and does not answer.
    #[serde(with = "shown::option")]
    pub id: Option<NodeId>,
    pub address: String,
    /// As the member reports it; if it does not answer, as last gossiped.
    pub state: Option<NodeState>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    pub zone: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// The name of its pod on Kubernetes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<String>,
    pub version: Option<String>,
    /// Epoch of the newest plan that the member knows, from the same source as `state`.
    pub plan_epoch: Option<u64>,
    pub answered: bool,
    /// From gossip, so some seconds old.
    pub load: Option<Load>,
    /// Number of shards that it owns, from gossip.
    pub shards_led: Option<u32>,
    /// RFC 3339 time since which most other nodes have missed its gossip; the first to notice counts.
    pub suspected_since: Option<String>,
}

/// `/v1/cluster/shards`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardsView {
    /// All shards, in order. While shards split, their ids have gaps.
    pub shards: Vec<ShardView>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ShardView {
    pub shard: u16,
    #[serde(flatten)]
    pub group: GroupView,
}

/// Owner and members of a shard's group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GroupView {
    /// The node that owns the shard under a valid lease.
    #[serde(with = "shown::option")]
    pub owner: Option<NodeId>,
    /// Voters of the group, from the newest report.
    #[serde(with = "shown::all")]
    pub replicas: Vec<NodeId>,
    /// Highest term that any replica knows; null if none answered.
    pub term: Option<Term>,
    /// Applied index of the owner; without an owner, of the furthest replica.
    pub applied_index: Option<LogIndex>,
    /// Members that do not vote, from the newest report: replicas that are being built.
    #[serde(with = "shown::all")]
    pub learners: Vec<NodeId>,
    /// True while the group is between two sets of voters, from the newest report.
    pub joint: bool,
    /// Placement by the newest plan that a node with a replica knows.
    pub planned: Option<PlannedView>,
    /// Step that the owner is taking towards the planned placement.
    #[serde(rename = "move")]
    pub moving: Option<MoveView>,
}

/// Placement of a shard by a plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PlannedView {
    #[serde(with = "shown::id")]
    pub owner: NodeId,
    #[serde(with = "shown::all")]
    pub replicas: Vec<NodeId>,
}

/// A step of a move in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MoveView {
    /// See [`Movement::step`].
    pub step: String,
    /// The node that gets or loses a replica, or becomes the owner.
    #[serde(with = "shown::id")]
    pub target: NodeId,
    /// Start of the step, as RFC 3339; null if it cannot be printed.
    pub since: Option<String>,
    /// Last log index that the target is known to have.
    pub matched_index: LogIndex,
    /// Last index of the owner's log.
    pub last_index: LogIndex,
}

/// `/v1/cluster/explain/{kind}/{id}`
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ExplainView {
    pub kind: String,
    pub id: String,
    /// 16 hexadecimal digits.
    pub hash: String,
    #[serde(flatten)]
    pub placed: ShardView,
    /// Peer addresses of the replicas, in their order; null where one is not known.
    pub addresses: Vec<Option<String>>,
    /// Explains the placement, for people.
    pub why: String,
    /// Number of commands queued at the owner.
    pub queue: Option<u32>,
    /// Latest completed step of a move of this shard. Each node reports those that it took as owner, since its start.
    pub last_move: Option<LastMoveView>,
}

/// A completed step of a move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct LastMoveView {
    /// See [`Movement::step`].
    pub step: String,
    /// The node that got or lost a replica, or became the owner.
    #[serde(with = "shown::id")]
    pub target: NodeId,
    /// End of the step, as RFC 3339; null if it cannot be printed.
    pub ended: Option<String>,
}

/// Reported replicas of one shard, by node.
type Replicas<'a> = BTreeMap<NodeId, &'a ReplicaReport>;

/// Placement of each shard by the newest reported plan.
type Planned<'a> = BTreeMap<ShardId, &'a Placement>;

/// The system shard, whose group holds the plan.
const SYSTEM: ShardId = ShardId(u16::MAX);

impl Gathered {
    /// The view with its findings, for a cluster that was founded with `founded` shards.
    pub fn diagnosed(&self, founded: u16) -> ClusterView {
        let (cluster, mut reported) = self.merge();
        // Nodes take some seconds to notice a conflict.
        if !reported.iter().any(|finding| finding.is(Code::Contradiction)) {
            let finding = |conflict: Conflict| {
                Code::Contradiction.finding(conflict.to_string()).with_shards(vec![conflict.shard.0])
            };
            reported.extend(self.conflicts().into_iter().map(finding));
        }
        let newest = self.regions.iter().filter(|report| report.plan_epoch > 0).max_by_key(|report| report.plan_epoch);
        let (shards, replicas) = (&self.shards(founded).shards, newest.map(|report| report.replicas));
        let intent = Intent::of(&self.machines);
        let findings = diagnose(Evidence { cluster: &cluster, shards, reported, replicas, intent });
        ClusterView { findings, ..cluster }
    }

    /// All members that any node knows, without a diagnosis.
    pub fn cluster(&self) -> ClusterView {
        self.merge().0
    }

    /// Also returns the findings that the diagnosis starts from.
    fn merge(&self) -> (ClusterView, Vec<Finding>) {
        let known: BTreeSet<&Member> = self.reports.iter().flat_map(|report| &report.members).collect();
        let mut members: BTreeMap<NodeId, MemberView> =
            known.iter().map(|member| (member.node, MemberView::silent(Some(member.node), &member.address))).collect();
        members.extend(self.reports.iter().map(|report| (report.node, MemberView::answered(report))));
        for (node, sightings) in self.sightings() {
            let silent = |newest: &Sighting| MemberView::silent(Some(node), &newest.address);
            let Some(newest) = sightings.iter().map(|(_, seen)| *seen).max_by_key(|seen| seen.edition) else {
                continue;
            };
            members.entry(node).or_insert_with(|| silent(newest)).complete(newest, suspected_since(node, &sightings));
        }
        let (survey, machines) = (Survey::of(&self.regions), machine_view::machines(&self.machines));
        for (node, member) in &mut members {
            member.machine = machines.get(node).and_then(|seen| seen.machine.clone());
            member.pod = machines.get(node).and_then(|seen| seen.pod.clone());
            member.region = survey.as_ref().and_then(|survey| survey.region_of(*node)).cloned();
        }
        let replicas = self.replicas();
        let voters = || replicas.iter().map(|(shard, of)| (*shard, group(of, None).replicas)).collect::<Vec<_>>();
        let nodes = |is_meant: fn(&MemberView) -> bool| -> Vec<NodeId> {
            members.iter().filter(|(_, member)| is_meant(member)).map(|(node, _)| *node).collect()
        };
        // Gossip forgets a node that has been silent for long.
        let silent = nodes(|member| member.suspected_since.is_some() || member.state.is_none());
        let leaving = nodes(|member| member.state == Some(NodeState::Leaving));
        let (regions, warnings) = survey.map(|survey| survey.judge(&voters(), &silent, &leaving)).unzip();
        let named: BTreeSet<&str> = members.values().map(|member| member.address.as_str()).collect();
        let silent: BTreeSet<&str> = self.silent.iter().map(String::as_str).collect();
        let unnamed: Vec<_> = silent.difference(&named).map(|address| MemberView::silent(None, address)).collect();
        let warnings = warnings.into_iter().flatten().map(|text| Code::RegionsUnsafe.finding(text));
        let reported: Vec<Finding> = warnings.chain(self.findings.iter().cloned()).collect();
        let view = ClusterView {
            cluster: self.reports.iter().map(|report| report.cluster).min(),
            plan_epoch: self.reports.iter().map(|report| report.plan_epoch).max().unwrap_or(0),
            version: VersionView::of(&self.versions),
            splits: SplitsView::of(&self.splits),
            balance: self.balance.clone(),
            progress: progress::follow_copies(&self.progress, &self.reports),
            regions,
            members: members.into_values().chain(unnamed).collect(),
            system: replicas.get(&SYSTEM).map(|replicas| group(replicas, self.planned().get(&SYSTEM).copied())),
            findings: Vec::new(),
        };
        (view, reported)
    }

    /// The node that owns the system shard, if it has answered.
    pub fn planner(&self) -> Option<NodeId> {
        let term = |report: &NodeReport| {
            let system = report.replicas.iter().find(|replica| replica.shard == SYSTEM && replica.owns)?;
            Some((system.term, report.node))
        };
        self.reports.iter().filter_map(term).max().map(|(_, node)| node)
    }

    /// All shards of a cluster that was founded with `founded`.
    pub fn shards(&self, founded: u16) -> ShardsView {
        let (replicas, planned) = (self.replicas(), self.planned());
        let existing = Existing::of_reports(founded, &self.splits);
        ShardsView { shards: existing.shards().map(|shard| place(&replicas, &planned, shard)).collect() }
    }

    /// All shards, and the system shard if any node has a replica of it.
    pub fn hashes(&self, founded: u16) -> HashesView {
        let (replicas, none) = (self.replicas(), Replicas::new());
        let existing = Existing::of_reports(founded, &self.splits);
        let all = existing.shards().chain(replicas.contains_key(&SYSTEM).then_some(SYSTEM));
        let compare = |shard| comparison::compare(shard, replicas.get(&shard).unwrap_or(&none), &self.findings);
        HashesView { shards: all.map(compare).collect() }
    }

    /// Contradictions between replicas of any shard.
    pub fn conflicts(&self) -> Vec<Conflict> {
        self.replicas().iter().filter_map(|(shard, replicas)| comparison::conflict(*shard, replicas)).collect()
    }

    /// Explains the placement of `key` in a cluster that was founded with `founded` shards.
    pub fn explain(&self, key: &EntityKey, founded: u16) -> ExplainView {
        let part = Existing::of_reports(founded, &self.splits).of_hash(key.hash64());
        let (shard, shards) = part.map_or((ShardId(0), founded), |part| (part.shard(), part.count()));
        let replicas = self.replicas();
        let placed = place(&replicas, &self.planned(), shard);
        let of_owner = placed.group.owner.and_then(|owner| replicas.get(&shard)?.get(&owner));
        let queue = of_owner.map(|replica| replica.queued);
        ExplainView {
            kind: key.kind().to_owned(),
            id: key.id().to_owned(),
            hash: format!("{:016x}", key.hash64()),
            addresses: placed.group.replicas.iter().map(|node| self.address(*node)).collect(),
            why: self.why(&placed, shards),
            queue,
            last_move: replicas.get(&shard).and_then(last_move),
            placed,
        }
    }

    fn why(&self, placed: &ShardView, shards: u16) -> String {
        let GroupView { owner, replicas, term, .. } = &placed.group;
        let hashed = format!("the hash of kind/id belongs to shard {} of {shards}", placed.shard);
        if replicas.is_empty() {
            return format!("{hashed}, and no node that answered has a replica of that shard");
        }
        let shift = self.balance.iter().flat_map(|balance| &balance.shifts).find(|shift| shift.shard == placed.shard);
        let epoch = self.cluster().plan_epoch;
        let names = replicas.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
        let placed =
            format!("{hashed}; the group of that shard has the replicas {names}, by the plan of epoch {epoch}");
        let shifted = shift.map_or_default(|shift| format!("; {}", shift.describe(|node| node.to_string())));
        match (owner, term) {
            (Some(owner), Some(term)) => format!("{placed}, and {owner} owns it since term {term}{shifted}"),
            _ => format!("{placed}, and none of those that answered owns it just now{shifted}"),
        }
    }

    /// All reported replicas. If a node was asked at two addresses, the newer report counts.
    fn replicas(&self) -> BTreeMap<ShardId, Replicas<'_>> {
        let mut shards: BTreeMap<ShardId, Replicas<'_>> = BTreeMap::new();
        for (node, replica) in self.reports.iter().flat_map(|report| report.replicas.iter().map(|r| (report.node, r))) {
            let known = shards.entry(replica.shard).or_default().entry(node).or_insert(replica);
            if (replica.term, replica.applied) > (known.term, known.applied) {
                *known = replica;
            }
        }
        shards
    }

    fn planned(&self) -> Planned<'_> {
        let mut reports: Vec<&NodeReport> = self.reports.iter().collect();
        // Plans of one epoch are the same. Sorting by node makes the choice between them deterministic.
        reports.sort_by_key(|report| (report.plan_epoch, report.node));
        let wishes = reports.into_iter().flat_map(|report| &report.replicas);
        wishes.filter_map(|replica| Some((replica.shard, replica.planned.as_ref()?))).collect()
    }

    /// Gossip about each node, with the node that reported it.
    fn sightings(&self) -> BTreeMap<NodeId, Vec<(NodeId, &Sighting)>> {
        let mut of: BTreeMap<NodeId, Vec<(NodeId, &Sighting)>> = BTreeMap::new();
        for report in &self.reports {
            report.sightings.iter().for_each(|seen| of.entry(seen.node).or_default().push((report.node, seen)));
        }
        of
    }

    fn address(&self, node: NodeId) -> Option<String> {
        let own = self.reports.iter().find(|report| report.node == node).map(|report| &report.address);
        let told = || {
            let members = self.reports.iter().flat_map(|report| &report.members);
            members.filter(|member| member.node == node).map(|member| &member.address).max()
        };
        own.or_else(told).cloned()
    }
}

impl MemberView {
    /// True if the member has answered, and votes in the group.
    pub fn answers_for(&self, group: &GroupView) -> bool {
        self.answered && self.id.is_some_and(|node| group.replicas.contains(&node))
    }

    fn answered(report: &NodeReport) -> Self {
        Self {
            id: Some(report.node),
            address: report.address.clone(),
            state: Some(report.state),
            plan_epoch: Some(report.plan_epoch),
            version: Some(report.software.clone()),
            answered: true,
            ..Self::silent(Some(report.node), &report.address)
        }
    }

    fn silent(id: Option<NodeId>, address: &str) -> Self {
        Self {
            id,
            address: address.to_owned(),
            state: None,
            region: None,
            zone: None,
            machine: None,
            pod: None,
            version: None,
            plan_epoch: None,
            answered: false,
            load: None,
            shards_led: None,
            suspected_since: None,
        }
    }

    /// Adds what is known from gossip. What the member has reported itself stays.
    fn complete(&mut self, newest: &Sighting, suspected_since: Option<String>) {
        self.state.get_or_insert(newest.state);
        self.plan_epoch.get_or_insert(newest.plan_epoch);
        self.version.get_or_insert_with(|| newest.software.clone());
        self.zone.clone_from(&newest.zone);
        self.load = Some(newest.load);
        self.shards_led = Some(newest.led);
        self.suspected_since = suspected_since;
    }
}

/// Time since which a node is suspected, if more than half of the other nodes that know it suspect it. A single one may be cut
/// off itself, and then suspects everybody.
fn suspected_since(node: NodeId, sightings: &[(NodeId, &Sighting)]) -> Option<String> {
    let others = sightings.iter().filter(|(by, _)| *by != node);
    let suspecting: Vec<u64> = others.clone().filter_map(|(_, seen)| seen.suspected_micros).collect();
    let first = suspecting.iter().min().filter(|_| 2 * suspecting.len() > others.count())?;
    time_of(*first)
}

/// Formats microseconds since 1970 as RFC 3339; `None` if that cannot be printed, as with a clock that is far off.
pub fn time_of(micros: u64) -> Option<String> {
    let time = jiff::Timestamp::from_microsecond(i64::try_from(micros).ok()?).ok()?;
    Some(format!("{time:.3}"))
}

fn place(replicas: &BTreeMap<ShardId, Replicas<'_>>, planned: &Planned<'_>, shard: ShardId) -> ShardView {
    let group = replicas.get(&shard).map(|replicas| group(replicas, planned.get(&shard).copied()));
    ShardView { shard: shard.0, group: group.unwrap_or_default() }
}

fn group(replicas: &Replicas<'_>, planned: Option<&Placement>) -> GroupView {
    let owner = replicas.iter().filter(|(_, replica)| replica.owns).max_by_key(|(_, replica)| replica.term);
    // A new replica knows no voters yet.
    let telling = replicas.values().filter(|replica| !replica.voters.is_empty());
    let newest = telling.max_by_key(|replica| (replica.term, replica.owns, replica.applied)).copied();
    let furthest = replicas.values().map(|replica| replica.applied).max();
    GroupView {
        owner: owner.map(|(node, _)| *node),
        replicas: newest.map_or_default(|replica| replica.voters.clone()),
        term: replicas.values().map(|replica| replica.term).max(),
        applied_index: owner.map(|(_, replica)| replica.applied).or(furthest),
        learners: newest.map_or_default(|replica| replica.learners.clone()),
        joint: newest.is_some_and(|replica| replica.is_joint),
        planned: planned.map(|wish| PlannedView { owner: wish.owner, replicas: wish.replicas.clone() }),
        moving: owner.and_then(|(_, replica)| replica.movement.as_ref()).map(MoveView::from),
    }
}

impl From<&Movement> for MoveView {
    fn from(movement: &Movement) -> Self {
        let Movement { step, target, from_micros, matched, last } = movement;
        Self {
            step: step.clone(),
            target: *target,
            since: time_of(*from_micros),
            matched_index: *matched,
            last_index: *last,
        }
    }
}

/// The latest step that any node has completed, by the clocks of the nodes.
fn last_move(replicas: &Replicas<'_>) -> Option<LastMoveView> {
    let taken = replicas.values().filter_map(|replica| replica.last_movement.as_ref());
    let LastMovement { step, target, ended_micros } = taken.max_by_key(|movement| movement.ended_micros)?;
    Some(LastMoveView { step: step.clone(), target: *target, ended: time_of(*ended_micros) })
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;
    use crate::views::report::Edition;

    const SHARDS: u16 = 2;

    fn member(node: u64) -> Member {
        Member { node: NodeId(node), address: format!("n{node}:1") }
    }

    pub(crate) fn replica(shard: u16, owns: bool, term: Term, applied: LogIndex) -> ReplicaReport {
        ReplicaReport {
            shard: ShardId(shard),
            owns,
            leader: None,
            term,
            voters: vec![NodeId(1), NodeId(2), NodeId(3)],
            learners: vec![],
            applied,
            incarnation: 0,
            content_hash: u128::from(applied),
            marks: vec![],
            queued: 0,
            is_joint: false,
            planned: None,
            movement: None,
            last_movement: None,
        }
    }

    pub(crate) fn report(node: u64, replicas: Vec<ReplicaReport>) -> NodeReport {
        NodeReport {
            node: NodeId(node),
            cluster: ClusterId(7),
            address: format!("n{node}:1"),
            state: NodeState::Ready,
            software: "berth-node/0.1.0".to_owned(),
            plan_epoch: node,
            members: vec![member(1), member(2), member(3)],
            sightings: vec![],
            replicas,
        }
    }

    fn sighting(node: u64, revision: u64, state: NodeState, suspected_micros: Option<u64>) -> Sighting {
        Sighting {
            node: NodeId(node),
            address: format!("n{node}:1"),
            edition: Edition { generation: 1, revision },
            zone: Some("a".to_owned()),
            state,
            plan_epoch: 8,
            software: "berth-node/0.0.9".to_owned(),
            load: Load { cpu_percent: 15, resident_bytes: 1000, requests_per_second: revision },
            led: 21,
            suspected_micros,
        }
    }

    /// Members as shown if nodes 1, 2 and so on report these sightings.
    fn gossiping(sightings: Vec<Vec<Sighting>>) -> Value {
        let reports = (1..).zip(sightings).map(|(node, sightings)| NodeReport { sightings, ..report(node, vec![]) });
        json_of(&gathered(reports.collect()).cluster())["members"].take()
    }

    #[test]
    fn gossip_tells_of_members_that_do_not_answer_and_of_those_that_no_plan_knows() {
        const SINCE: u64 = 1_767_225_600_250_000;
        let (ready, joining) = (NodeState::Ready, NodeState::Joining);
        let members = gossiping(vec![
            vec![
                sighting(1, 9, ready, None),
                sighting(3, 5, ready, Some(SINCE + 7_000)),
                sighting(4, 1, joining, None),
            ],
            vec![sighting(3, 6, NodeState::Leaving, Some(SINCE))],
        ]);
        assert_eq!(
            members[2],
            json!({
                "id": "0000000000000003", "address": "n3:1", "state": "leaving", "zone": "a",
                "version": "berth-node/0.0.9", "planEpoch": 8, "answered": false,
                "load": {"cpuPercent": 15, "residentBytes": 1000, "requestsPerSecond": 6}, "shardsLed": 21,
                "suspectedSince": "2026-01-01T00:00:00.250Z",
            })
        );
        assert_eq!((&members[0]["state"], &members[0]["version"]), (&json!("ready"), &json!("berth-node/0.1.0")));
        assert_eq!((&members[0]["zone"], &members[0]["load"]["requestsPerSecond"]), (&json!("a"), &json!(9)));
        assert_eq!((&members[3]["state"], &members[3]["answered"]), (&json!("joining"), &json!(false)));
    }

    #[test]
    fn an_isolated_node_cannot_make_healthy_nodes_suspected() {
        let ready = NodeState::Ready;
        let cut_off = |node| sighting(node, 1, ready, Some(5));
        let heard = |node| sighting(node, 1, ready, None);
        let members = gossiping(vec![
            vec![heard(1), cut_off(2), cut_off(3)],
            vec![cut_off(1), heard(2), heard(3)],
            vec![cut_off(1), heard(2), heard(3)],
        ]);
        let suspected: Vec<bool> =
            members.as_array().unwrap().iter().map(|member| !member["suspectedSince"].is_null()).collect();
        assert_eq!(suspected, [true, false, false]);
        let alone = gossiping(vec![vec![heard(1), cut_off(2)]]);
        assert!(!alone[1]["suspectedSince"].is_null(), "there is nobody who says otherwise");
    }

    pub(crate) fn gathered(reports: Vec<NodeReport>) -> Gathered {
        Gathered { reports, ..Gathered::default() }
    }

    pub(super) fn json_of(view: &impl Serialize) -> Value {
        serde_json::to_value(view).unwrap()
    }

    #[test]
    fn a_member_that_does_not_answer_is_shown_as_such() {
        let gathered = Gathered {
            versions: Vec::new(),
            splits: Vec::new(),
            regions: Vec::new(),
            machines: vec![],
            balance: None,
            progress: vec![],
            reports: vec![report(2, vec![replica(u16::MAX, true, 4, 9)]), report(1, vec![])],
            silent: vec!["n3:1".to_owned(), "seed:1".to_owned()],
            findings: vec![],
        };
        let silent = json!({
            "id": "0000000000000003", "address": "n3:1", "state": null, "zone": null, "version": null, "planEpoch": null,
            "answered": false, "load": null, "shardsLed": null, "suspectedSince": null,
        });
        let view = json_of(&gathered.cluster());
        assert_eq!((&view["cluster"], &view["planEpoch"]), (&json!("00000000000000000000000000000007"), &json!(2)));
        assert_eq!(
            view["members"][0],
            json!({
                "id": "0000000000000001", "address": "n1:1", "state": "ready", "zone": null, "version": "berth-node/0.1.0",
                "planEpoch": 1, "answered": true, "load": null, "shardsLed": null, "suspectedSince": null,
            })
        );
        assert_eq!(view["members"][2], silent);
        assert_eq!(
            (&view["members"][3]["id"], &view["members"][3]["address"], view["members"].as_array().unwrap().len()),
            (&Value::Null, &json!("seed:1"), 4)
        );
        assert_eq!(view["system"]["owner"], "0000000000000002");
        let nobody = json_of(&Gathered::default().cluster());
        assert_eq!(nobody, json!({"cluster": null, "planEpoch": 0, "members": [], "system": null, "findings": []}));
    }

    #[test]
    fn the_owner_of_the_highest_term_wins_and_only_who_says_so_owns() {
        let moved = gathered(vec![
            report(1, vec![replica(0, true, 3, 90)]),
            report(2, vec![replica(0, true, 4, 80), replica(1, false, 6, 5)]),
            report(3, vec![replica(0, false, 4, 95), replica(1, false, 5, 7)]),
        ]);
        let replicas = ["0000000000000001", "0000000000000002", "0000000000000003"];
        assert_eq!(
            json_of(&moved.shards(3)),
            json!({"shards": [
                shown(0, json!({"owner": replicas[1], "replicas": replicas, "term": 4, "appliedIndex": 80})),
                shown(1, json!({"owner": null, "replicas": replicas, "term": 6, "appliedIndex": 7})),
                shown(2, json!({"owner": null, "replicas": [], "term": null, "appliedIndex": null})),
            ]})
        );
    }

    /// A shard without a move.
    fn shown(shard: u16, group: Value) -> Value {
        let mut all = json!({"shard": shard, "learners": [], "joint": false, "planned": null, "move": null});
        all.as_object_mut().unwrap().extend(group.as_object().unwrap().clone());
        all
    }

    #[test]
    fn a_move_is_shown_as_its_owner_tells_it_and_the_wish_of_the_newest_plan() {
        let (one, two, four) = (NodeId(1), NodeId(2), NodeId(4));
        let wish = |owner| Some(Placement { owner, replicas: vec![one, two, four] });
        let movement = |matched| Movement {
            step: "catch-up".to_owned(),
            target: four,
            from_micros: 1_767_225_600_250_000,
            matched,
            last: 90,
        };
        let owner = ReplicaReport {
            learners: vec![four],
            is_joint: true,
            planned: wish(one),
            movement: Some(movement(70)),
            ..replica(0, true, 4, 80)
        };
        // A former owner that has not noticed its replacement yet.
        let former = ReplicaReport { planned: wish(two), movement: Some(movement(10)), ..replica(0, true, 3, 90) };
        let gathered = gathered(vec![report(1, vec![former]), report(2, vec![owner])]);
        let ids = ["0000000000000001", "0000000000000002", "0000000000000003", "0000000000000004"];
        let shard = shown(
            0,
            json!({
                "owner": ids[1], "replicas": ids[..3], "term": 4, "appliedIndex": 80, "learners": [ids[3]], "joint": true,
                "planned": {"owner": ids[0], "replicas": [ids[0], ids[1], ids[3]]},
                "move": {
                    "step": "catch-up", "target": ids[3], "since": "2026-01-01T00:00:00.250Z", "matchedIndex": 70, "lastIndex": 90,
                },
            }),
        );
        assert_eq!(json_of(&gathered.shards(1)), json!({"shards": [shard]}));
    }

    #[test]
    fn what_is_shown_reads_back_as_it_was() {
        let planned = Some(Placement { owner: NodeId(u64::MAX), replicas: vec![NodeId(u64::MAX), NodeId(0)] });
        let owner = ReplicaReport { planned, ..replica(u16::MAX, true, 4, 80) };
        let sightings = vec![sighting(3, 6, NodeState::Leaving, Some(1_767_225_600_250_000))];
        let known = NodeReport { sightings, ..report(2, vec![owner, replica(0, true, 1, 2)]) };
        let gathered = Gathered { reports: vec![known], silent: vec!["seed:1".to_owned()], ..Gathered::default() };
        let (cluster, shards) = (gathered.cluster(), gathered.shards(2));
        assert_eq!(serde_json::from_value::<ClusterView>(json_of(&cluster)).unwrap(), cluster);
        assert_eq!(serde_json::from_value::<ShardsView>(json_of(&shards)).unwrap(), shards);
        let garbled = json_of(&cluster).to_string().replace("0000000000000003", "three");
        assert!(serde_json::from_str::<ClusterView>(&garbled).is_err());
    }

    #[test]
    fn a_replica_that_knows_no_voters_does_not_hide_those_that_others_know() {
        let fresh = ReplicaReport { voters: vec![], ..replica(0, false, 9, 0) };
        let view = gathered(vec![report(1, vec![fresh]), report(2, vec![replica(0, false, 3, 4)])]).shards(1);
        assert_eq!(view.shards[0].group.replicas.len(), 3);
    }

    #[test]
    fn an_entity_is_explained_down_to_its_owner_and_queue() {
        let key = EntityKey::new("cart", "alice").unwrap();
        let shard = key.shard(SHARDS).0;
        let moved =
            |step: &str, ended_micros| Some(LastMovement { step: step.to_owned(), target: NodeId(2), ended_micros });
        let owner = ReplicaReport {
            queued: 12,
            last_movement: moved("remove-voter", 1_000_000),
            ..replica(shard, true, 4, 80)
        };
        let former = ReplicaReport { last_movement: moved("hand-off", 2_000_000), ..replica(shard, false, 4, 80) };
        let reports =
            vec![report(1, vec![former]), report(2, vec![owner]), report(3, vec![replica(shard, false, 4, 80)])];
        let view = json_of(&gathered(reports).explain(&key, SHARDS));
        assert_eq!((&view["kind"], &view["id"], &view["shard"]), (&json!("cart"), &json!("alice"), &json!(shard)));
        assert_eq!((&view["hash"], &view["queue"]), (&json!(format!("{:016x}", key.hash64())), &json!(12)));
        assert_eq!(view["owner"], json!("0000000000000002"));
        let last = json!({"step": "hand-off", "target": "0000000000000002", "ended": "1970-01-01T00:00:02.000Z"});
        assert_eq!(view["lastMove"], last, "whoever took it");
        assert_eq!(view["addresses"], json!(["n1:1", "n2:1", "n3:1"]));
        let why = view["why"].as_str().unwrap();
        assert!(why.contains("epoch 3") && why.contains("0000000000000002 owns it since term 4"), "{why}");
        let nowhere = Gathered::default().explain(&key, SHARDS);
        assert!(nowhere.why.contains("no node that answered"), "{}", nowhere.why);
        assert_eq!((nowhere.queue, nowhere.placed.group.owner), (None, None));
    }

    proptest! {
        /// The order in which nodes answer does not change the views.
        #[test]
        fn the_order_of_reports_does_not_matter(
            terms in prop::collection::vec((any::<bool>(), 0_u64..4, 0_u64..4), 1..5),
            turn in 0_usize..5,
        ) {
            let reports: Vec<_> = terms.iter().enumerate().map(|(node, (owns, term, applied))| {
                report(node as u64, vec![replica(0, *owns, *term, *applied)])
            }).collect();
            let mut turned = reports.clone();
            turned.rotate_left(turn % reports.len());
            let (one, other) = (gathered(reports), gathered(turned));
            prop_assert_eq!(one.cluster(), other.cluster());
            prop_assert_eq!(one.shards(1), other.shards(1));
            prop_assert_eq!(one.hashes(1), other.hashes(1));
            let key = EntityKey::new("cart", "a").unwrap();
            prop_assert_eq!(one.explain(&key, 1), other.explain(&key, 1));
        }
    }
}

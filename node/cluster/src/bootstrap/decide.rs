//! Decides the next step of a node without a cluster, and whether it accepts a record. Pure: the shell sends requests and
//! carries out decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use berth_shared::ids::{ClusterId, NodeId};
use berth_shared::planted::{self, Bug};
use berth_shared::views::report::Member;

use super::{InitRecord, Settings, Status, shards};
use crate::identity::Identity;
use crate::plan::MEMBERS_MAX;

/// Result of asking one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Seen {
    Answered(Status),
    /// The reason why there is no answer.
    Silent(String),
}

/// Input of a decision.
#[derive(Clone, Copy, Debug)]
pub(super) struct View<'a> {
    pub(super) own: &'a Identity,
    pub(super) settings: Settings,
    /// Current addresses of the seeds.
    pub(super) seeds: &'a [String],
    /// Seeds that are names without any address so far, each with the reason.
    pub(super) unresolved: &'a [(String, String)],
    /// True if `seeds` can never change, because none of them is a name.
    pub(super) is_fixed: bool,
    /// Addresses given with `--init --members`; `None` without `--init`.
    pub(super) init: Option<&'a [String]>,
    /// Answers of one round, by the address asked. This node's own address is not included.
    pub(super) seen: &'a BTreeMap<String, Seen>,
    /// True if the fresh nodes and the addresses of the seeds have been the same for a while.
    pub(super) is_settled: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Wait(Vec<Obstacle>),
    /// Accept a new record with these members and a new cluster id, in place of any accepted one.
    FoundCluster {
        members: Vec<Member>,
        /// `None` if no member is configured for a number.
        shards: Option<u16>,
    },
    /// Ask these addresses to accept this node's record.
    Propose {
        to: Vec<String>,
        force: bool,
        /// Everything that prevents the record from being complete.
        obstacles: Vec<Obstacle>,
    },
    /// The accepted record is complete, or its cluster is in use.
    JoinAsMember(InitRecord),
    /// A cluster exists that was founded without this node.
    JoinLater(ClusterId),
    /// `--init` is not allowed.
    Refuse(Obstacle),
}

/// Reason why a node has not joined a cluster yet. Displays as one clause of a log line for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    Unresolved { seed: String, reason: String },
    Silent { address: String, reason: String },
    TooFewFresh { fresh: usize, expect: u16 },
    NotASeed { address: String },
    AwaitsProposal { node: NodeId, address: String },
    Settling { fresh: usize, seeds: usize },
    NotAccepted { member: Member },
    AcceptedOther { member: Member, cluster: ClusterId },
    Gone { member: Member, by: NodeId },
    Settings { address: String, ours: Settings, theirs: Settings },
    SeveralShardCounts { first: (String, u16), second: (String, u16) },
    SeveralClusters { first: (String, ClusterId), second: (String, ClusterId) },
    CopiedDirectory { node: NodeId, addresses: [String; 2] },
    Forgotten { cluster: ClusterId },
    ClusterExists { address: String, cluster: ClusterId },
}

pub(super) fn decide(view: &View<'_>) -> Decision {
    if let Some(decision) = join(view) {
        return decision;
    }
    if let Some(obstacle) = copied(view) {
        return Decision::Wait(vec![obstacle]);
    }
    match (&view.own.accepted, view.init) {
        (Some(record), None) => pursue(view, record, false),
        (accepted, Some(addresses)) => match named(view, addresses) {
            Err(obstacles) => Decision::Wait(obstacles),
            Ok(members) => match accepted {
                // Completes the record of an earlier start with the same `--init`.
                Some(record) if record.members == members && agrees(view, record) => pursue(view, record, true),
                _ => found_with(view, members),
            },
        },
        (None, None) => found(view),
    }
}

/// Decides whether a node accepts `record`. The error is the reason for the refusal.
pub(super) fn may_accept(
    own: &Identity,
    settings: Settings,
    record: &InitRecord,
    force: bool,
) -> Result<(), &'static str> {
    let is_sound = record.members.is_sorted_by(|a, b| a.node < b.node) && record.members.len() <= MEMBERS_MAX;
    match &own.accepted {
        _ if own.cluster.is_some() => Err("this node has joined a cluster"),
        Some(accepted) if accepted == record => Ok(()),
        Some(_) if !force => Err("this node has accepted another record"),
        _ if !is_sound || !record.names(own.node) => Err("the record does not name this node"),
        _ if !settings.allow(Some(record.shards), record.replicas) => {
            Err("this node is configured for another number of shards or replicas")
        }
        _ if record.members.len() < usize::from(settings.expect) && !force => {
            Err("the record has fewer members than cluster.expect says")
        }
        _ => Ok(()),
    }
}

/// Joins a cluster that is seen to exist.
fn join(view: &View<'_>) -> Option<Decision> {
    let own = view.own;
    let joined: Vec<(&String, &Status, ClusterId)> = answered(view.seen)
        .filter_map(|(address, status)| status.cluster.map(|cluster| (address, status, cluster)))
        .collect();
    if let Some(addresses) = view.init {
        let (address, _, cluster) = joined.first()?;
        let accepted = own.accepted.as_ref();
        let carried_out = accepted.filter(|record| record.cluster == *cluster && are_at(&record.members, addresses));
        return Some(match carried_out {
            Some(record) => Decision::JoinAsMember(record.clone()),
            None => Decision::Refuse(Obstacle::ClusterExists { address: (*address).clone(), cluster: *cluster }),
        });
    }
    if let Some(record) = &own.accepted
        && joined.iter().any(|(_, _, cluster)| *cluster == record.cluster)
    {
        return Some(Decision::JoinAsMember(record.clone()));
    }
    // This node must have accepted a record that names it, or the record would not be complete.
    let naming_us = joined.iter().find_map(|(_, status, cluster)| {
        let record = status.accepted.as_ref()?;
        (record.cluster == *cluster && record.names(own.node)).then_some(record)
    });
    match naming_us {
        Some(record) if own.accepted.is_some() => return Some(Decision::JoinAsMember(record.clone())),
        Some(record) => return Some(Decision::Wait(vec![Obstacle::Forgotten { cluster: record.cluster }])),
        None => {}
    }
    // If a member of the record is in another cluster, the record can never be completed, and this node is as free as a fresh
    // one. See the module documentation.
    let is_void = |record: &InitRecord| joined.iter().any(|(_, status, _)| record.names(status.node));
    if own.accepted.as_ref().is_some_and(|record| !is_void(record)) {
        return None;
    }
    let knows_shards = joined.iter().find(|(_, status, _)| status.settings.shards.is_some());
    let (address, status, cluster) = *knows_shards.or(joined.first())?;
    if let Some((second_address, _, second)) = joined.iter().find(|(_, _, other)| *other != cluster) {
        let (first, second) = ((address.clone(), cluster), ((*second_address).clone(), *second));
        return Some(Decision::Wait(vec![Obstacle::SeveralClusters { first, second }]));
    }
    // The plan decides the number of replicas, which may be about to rise, so only founders must agree on it.
    let (ours, theirs) = (view.settings, Settings { replicas: view.settings.replicas, ..status.settings });
    if !ours.allow(theirs.shards, theirs.replicas) {
        return Some(Decision::Wait(vec![Obstacle::Settings { address: address.clone(), ours, theirs }]));
    }
    Some(Decision::JoinLater(cluster))
}

/// Decides for a fresh node that sees no cluster to join.
fn found(view: &View<'_>) -> Decision {
    let own = view.own;
    if planted::is(Bug::TwoClusters) {
        return found_with(view, vec![us(view)]);
    }
    // A seed may be another name of this node's own address.
    let is_us = |(address, status): (&String, &Status)| status.node == own.node && view.seeds.contains(address);
    if !view.seeds.contains(&own.address) && !answered(view.seen).any(is_us) {
        let silent = view.seen.iter().filter_map(|(address, seen)| match seen {
            Seen::Silent(reason) => Some(silent(address, reason)),
            Seen::Answered(_) => None,
        });
        let not_a_seed = Obstacle::NotASeed { address: own.address.clone() };
        return Decision::Wait(std::iter::once(not_a_seed).chain(unresolved(view)).chain(silent).collect());
    }
    let mut obstacles: Vec<Obstacle> = unresolved(view).collect();
    let mut fresh = BTreeSet::from([us(view)]);
    for address in view.seeds.iter().filter(|address| **address != own.address) {
        match view.seen.get(address) {
            Some(Seen::Answered(status)) => match (differing(view, address, status, true), &status.accepted) {
                (Some(obstacle), _) => obstacles.push(obstacle),
                // That node proposes its record to this one as soon as it sees it.
                (None, Some(record)) if record.names(own.node) => {
                    obstacles.push(Obstacle::AwaitsProposal { node: status.node, address: address.clone() });
                    return Decision::Wait(obstacles);
                }
                (None, Some(record)) => {
                    let member = Member { node: status.node, address: address.clone() };
                    obstacles.push(Obstacle::AcceptedOther { member, cluster: record.cluster });
                }
                (None, None) => _ = fresh.insert(member(status)),
            },
            Some(Seen::Silent(reason)) => obstacles.push(silent(address, reason)),
            None => {}
        }
    }
    let enough = fresh.len() >= usize::from(view.settings.expect);
    match fresh.first() {
        _ if !enough => {
            obstacles.insert(0, Obstacle::TooFewFresh { fresh: fresh.len(), expect: view.settings.expect });
            Decision::Wait(obstacles)
        }
        Some(first) if first.node != own.node => {
            obstacles.insert(0, Obstacle::AwaitsProposal { node: first.node, address: first.address.clone() });
            Decision::Wait(obstacles)
        }
        // Nodes with different views would propose different records. If all seeds are fresh there is only one view, unless DNS
        // is about to list more of them.
        _ if (fresh.len() < view.seeds.len() || !view.is_fixed) && !view.is_settled => {
            obstacles.insert(0, Obstacle::Settling { fresh: fresh.len(), seeds: view.seeds.len() });
            Decision::Wait(obstacles)
        }
        // Takes all fresh nodes, not only `expect`, because larger records overlap more.
        _ => found_with(view, fresh.into_iter().take(MEMBERS_MAX).collect()),
    }
}

fn found_with(view: &View<'_>, members: Vec<Member>) -> Decision {
    match shards::configured(&members, view.seen) {
        Ok(shards) => Decision::FoundCluster { members, shards: view.settings.shards.or(shards) },
        Err(obstacle) => Decision::Wait(vec![obstacle]),
    }
}

/// The nodes at the addresses given by the operator, or the obstacles.
fn named(view: &View<'_>, addresses: &[String]) -> Result<Vec<Member>, Vec<Obstacle>> {
    let mut members = BTreeSet::from([us(view)]);
    let mut obstacles = Vec::new();
    for address in addresses.iter().filter(|address| **address != view.own.address) {
        match view.seen.get(address) {
            Some(Seen::Answered(status)) => match differing(view, address, status, false) {
                Some(obstacle) => obstacles.push(obstacle),
                None => _ = members.insert(member(status)),
            },
            Some(Seen::Silent(reason)) => obstacles.push(silent(address, reason)),
            None => obstacles.push(silent(address, "it was not asked yet")),
        }
    }
    if obstacles.is_empty() { Ok(members.into_iter().collect()) } else { Err(obstacles) }
}

/// Works towards completing the accepted record.
fn pursue(view: &View<'_>, record: &InitRecord, force: bool) -> Decision {
    let (mut to, mut obstacles) = (Vec::new(), Vec::new());
    for member in others(view, record) {
        // The member's address may have changed since the record was made.
        let is_here = |address: &String| matches!(view.seen.get(address), Some(Seen::Answered(status)) if status.node == member.node);
        let elsewhere = || view.seen.keys().find(|address| is_here(address));
        let address = Some(&member.address).filter(|address| is_here(address)).or_else(elsewhere);
        let address = address.unwrap_or(&member.address);
        match view.seen.get(address) {
            Some(Seen::Answered(status)) if status.node != member.node => {
                obstacles.push(Obstacle::Gone { member: member.clone(), by: status.node });
            }
            Some(Seen::Answered(status)) => match &status.accepted {
                Some(accepted) if accepted == record => {}
                Some(accepted) if !force => {
                    let (member, cluster) = (member.clone(), accepted.cluster);
                    obstacles.push(Obstacle::AcceptedOther { member, cluster });
                }
                _ => match differing(view, address, status, false) {
                    Some(obstacle) => obstacles.push(obstacle),
                    None => {
                        to.push(address.clone());
                        obstacles.push(Obstacle::NotAccepted { member: member.clone() });
                    }
                },
            },
            Some(Seen::Silent(reason)) => obstacles.push(silent(address, reason)),
            None => obstacles.push(silent(address, "it was not asked yet")),
        }
    }
    match (to.is_empty(), obstacles.is_empty()) {
        (true, true) => Decision::JoinAsMember(record.clone()),
        (true, false) => Decision::Wait(obstacles),
        (false, _) => Decision::Propose { to, force, obstacles },
    }
}

/// Detects one data directory on two machines: an acceptance by one is unknown to the other.
fn copied(view: &View<'_>) -> Option<Obstacle> {
    let own = view.own;
    let mut addresses = BTreeMap::from([(own.node, &own.address)]);
    for (_, status) in answered(view.seen) {
        let known = *addresses.entry(status.node).or_insert(&status.address);
        if *known != status.address {
            let addresses = [known.clone(), status.address.clone()];
            return Some(Obstacle::CopiedDirectory { node: status.node, addresses });
        }
    }
    None
}

pub(super) fn answered(seen: &BTreeMap<String, Seen>) -> impl Iterator<Item = (&String, &Status)> {
    seen.iter().filter_map(|(address, seen)| match seen {
        Seen::Answered(status) => Some((address, status)),
        Seen::Silent(_) => None,
    })
}

fn others<'a>(view: &View<'_>, record: &'a InitRecord) -> impl Iterator<Item = &'a Member> + use<'a> {
    let own = view.own.node;
    record.members.iter().filter(move |member| member.node != own)
}

/// True if `members` are exactly the nodes at `addresses`.
pub(super) fn are_at(members: &[Member], addresses: &[String]) -> bool {
    let set = |addresses: &mut dyn Iterator<Item = &String>| addresses.cloned().collect::<BTreeSet<_>>();
    set(&mut members.iter().map(|member| &member.address)) == set(&mut addresses.iter())
}

fn us(view: &View<'_>) -> Member {
    Member { node: view.own.node, address: view.own.address.clone() }
}

fn member(status: &Status) -> Member {
    Member { node: status.node, address: status.address.clone() }
}

fn silent(address: &str, reason: &str) -> Obstacle {
    Obstacle::Silent { address: address.to_owned(), reason: reason.to_owned() }
}

fn unresolved(view: &View<'_>) -> impl Iterator<Item = Obstacle> {
    view.unresolved.iter().map(|(seed, reason)| Obstacle::Unresolved { seed: seed.clone(), reason: reason.clone() })
}

fn agrees(view: &View<'_>, record: &InitRecord) -> bool {
    view.settings.allow(Some(record.shards), record.replicas)
}

/// Compares settings. `expect` matters in a first deployment only.
fn differing(view: &View<'_>, address: &str, status: &Status, is_first: bool) -> Option<Obstacle> {
    let (ours, theirs) = (view.settings, status.settings);
    let differ = !ours.allow(theirs.shards, theirs.replicas);
    (differ || (is_first && ours.expect != theirs.expect)).then(|| Obstacle::Settings {
        address: address.to_owned(),
        ours,
        theirs,
    })
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unresolved { seed, reason } => write!(f, "the seed {seed} does not resolve: {reason}"),
            Self::Silent { address, reason } => write!(f, "{address} does not answer ({reason})"),
            Self::TooFewFresh { expect: Settings::NEVER, .. } => f.write_str(
                "cluster.expect is missing or does not fit cluster.seeds, so this node only joins an existing cluster. To found \
                 one, set it to the number of nodes that start",
            ),
            Self::TooFewFresh { fresh, expect } => {
                write!(f, "{fresh} of the {expect} fresh nodes that cluster.expect asks for are here")
            }
            Self::NotASeed { address } => {
                write!(
                    f,
                    "no seed has offered a cluster to join, and this node cannot form one because its address {address} is not in \
                     cluster.seeds"
                )
            }
            Self::AwaitsProposal { node, address } => write!(f, "node {node} at {address} is about to propose"),
            Self::Settling { fresh, seeds } => {
                write!(f, "{fresh} of {seeds} seeds are up, which is enough; waiting briefly for the rest")
            }
            Self::NotAccepted { member: Member { node, address } } => {
                write!(f, "node {node} at {address} has not accepted the record yet")
            }
            Self::AcceptedOther { member: Member { node, address }, cluster } => write!(
                f,
                "node {node} at {address} has accepted the record of another cluster, {cluster}: start with empty data \
                 directories, or with --init"
            ),
            Self::Gone { member: Member { node, address }, by } => write!(
                f,
                "the cluster cannot form: its founding member {node} was replaced by node {by} at {address}. Run one node \
                 with --init, or restart all with empty data directories"
            ),
            Self::Settings { address, ours, theirs } => write_differences(f, address, *ours, *theirs),
            Self::SeveralShardCounts { first, second } => write!(
                f,
                "cluster.shards is {} at {} and {} at {}: give all nodes the same number, or none",
                first.1, first.0, second.1, second.0
            ),
            Self::SeveralClusters { first, second } => write!(
                f,
                "the seeds belong to different clusters: {} to {}, {} to {}",
                first.0, first.1, second.0, second.1
            ),
            Self::CopiedDirectory { node, addresses: [one, other] } => write!(
                f,
                "{one} and {other} both say that they are node {node}: one data directory is a copy of the other"
            ),
            Self::Forgotten { cluster } => write!(
                f,
                "this node is a founding member of cluster {cluster}, but its data directory is an old copy from before the \
                 cluster formed. Start with an empty data directory"
            ),
            Self::ClusterExists { address, cluster } => write!(f, "{address} is part of cluster {cluster}"),
        }
    }
}

fn write_differences(f: &mut fmt::Formatter<'_>, address: &str, ours: Settings, theirs: Settings) -> fmt::Result {
    write!(f, "{address} is configured differently:")?;
    let (our_shards, their_shards) = ours.shards.zip(theirs.shards).unwrap_or_default();
    let rows = [
        ("cluster.shards", our_shards, their_shards),
        ("cluster.replicas", ours.replicas, theirs.replicas),
        ("cluster.expect", ours.expect, theirs.expect),
    ];
    let shown = |number: u16| if number == Settings::NEVER { "invalid".to_owned() } else { number.to_string() };
    let mut rows = rows.iter().filter(|(_, ours, theirs)| ours != theirs).peekable();
    while let Some((key, ours, theirs)) = rows.next() {
        let end = if rows.peek().is_some() { "," } else { "" };
        write!(f, " {key} is {} there and {} here{end}", shown(*theirs), shown(*ours))?;
    }
    if our_shards != their_shards {
        f.write_str(". Splits do not change cluster.shards, and a node that joins does not need it")?;
    }
    Ok(())
}

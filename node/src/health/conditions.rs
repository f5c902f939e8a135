//! The condition of this node, and what its peers have last said of theirs. It only remembers: [`super::poll`] exchanges the
//! conditions, and [`crate::lifecycle::comparing`] acts on them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use berth_shared::ids::NodeId;
use berth_shared::protocol::results::Results;
use berth_shared::seam::BootInstant;
use berth_shared::views::finding::{Code, Finding};
use parking_lot::Mutex;

use super::results::{Rating, Reports};
use super::strain::THROTTLED_FROM;
use crate::transport::poll::{Cause, Condition};

/// Time for which a peer's condition is remembered. It covers two rounds of polls.
pub(crate) const REMEMBERED_FOR: Duration = Duration::from_secs(12);

#[derive(Debug, Default)]
pub(crate) struct Conditions(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    own: Condition,
    reports: Reports,
    /// The peers that are polled every second.
    watched: BTreeSet<NodeId>,
    /// Each with the time of its arrival. Bounded by the nodes that were heard within [`REMEMBERED_FOR`].
    peers: BTreeMap<NodeId, (BootInstant, Condition)>,
}

impl Conditions {
    pub(crate) fn own(&self) -> Condition {
        self.0.lock().own.clone()
    }

    pub(crate) fn watched(&self) -> BTreeSet<NodeId> {
        self.0.lock().watched.clone()
    }

    pub(crate) fn publish(&self, own: Condition, watched: BTreeSet<NodeId>, now: BootInstant) {
        let mut known = self.0.lock();
        (known.own, known.watched) = (own, watched);
        known.peers.retain(|_, (at, _)| now.since(*at) < REMEMBERED_FOR);
    }

    pub(crate) fn hear(&self, node: NodeId, condition: Condition, now: BootInstant) {
        self.0.lock().peers.insert(node, (now, condition));
    }

    pub(crate) fn hear_results(&self, results: Results, now: BootInstant) {
        self.0.lock().reports.hear(results, now);
    }

    /// How well this node serves, as the gateways see it.
    pub(crate) fn rating(&self, now: BootInstant) -> Rating {
        self.0.lock().reports.rating(now)
    }

    /// The conditions that have arrived within `age`.
    pub(crate) fn peers(&self, age: Duration, now: BootInstant) -> BTreeMap<NodeId, Condition> {
        let known = self.0.lock();
        let recent = known.peers.iter().filter(|(_, (at, _))| now.since(*at) < age);
        recent.map(|(node, (_, condition))| (*node, condition.clone())).collect()
    }

    /// True if this node or `peer` is so busy that the time of an answer says nothing about the link between them.
    pub(crate) fn is_either_strained(&self, peer: Option<NodeId>) -> bool {
        let is_strained = |condition: &Condition| condition.lateness >= THROTTLED_FROM;
        let known = self.0.lock();

        is_strained(&known.own)
            || peer.and_then(|peer| known.peers.get(&peer)).is_some_and(|(_, said)| is_strained(said))
    }

    /// True if each of two peers has said that it cannot connect to the other. After a restart of one, the other alone may say so
    /// until its next poll.
    pub(crate) fn are_apart(&self, one: NodeId, other: NodeId) -> bool {
        let known = self.0.lock();
        let misses =
            |from: NodeId, to: NodeId| known.peers.get(&from).is_some_and(|(_, said)| said.unreached.contains(&to));

        misses(one, other) && misses(other, one)
    }

    /// Nobody can ask an unreachable node for its findings, so its peers report it too.
    pub(crate) fn findings(&self, address_of: impl Fn(NodeId) -> Option<String>) -> Vec<Finding> {
        let (own, unreachable) = {
            let known = self.0.lock();
            let is_unreachable = |said: &Condition| said.gives_way == Some(Cause::Unreachable);
            let peers = known.peers.iter().filter(|(_, (_, said))| is_unreachable(said));
            (known.own.gives_way, peers.map(|(node, _)| *node).collect::<Vec<_>>())
        };

        let of_peer = |node: NodeId| {
            let name = address_of(node).map_or_else(|| format!("node {node}"), |at| format!("the node at {at}"));
            format!("{name} {}", explained(Cause::Unreachable))
        };
        let own = own.map(|cause| format!("it {}", explained(cause)));
        own.into_iter()
            .chain(unreachable.into_iter().map(of_peer))
            .map(|text| Code::NodeGivesWay.finding(text))
            .collect()
    }
}

/// The predicate of a sentence about a node that gives way.
pub(crate) fn explained(cause: Cause) -> &'static str {
    match cause {
        Cause::Unreachable => {
            "is unreachable: it can call other nodes, but they cannot connect to its peer port, so it leaves its shards to \
             them. Check firewalls and network policies, or replace the node"
        }
        Cause::Slow => {
            "is slow: far more of its requests were late or failed than at other nodes, although it did no more work, so it \
             leaves its shards to them for a while. Check its disk, its network, and its limits on processor time and open files"
        }
    }
}

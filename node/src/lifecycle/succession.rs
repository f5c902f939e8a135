//! Decides when a node that an operator removes gives up its votes, although no other node takes them. Pure.
//!
//! That is right only if the operator has meant the cluster to have fewer nodes than replicas. If enough others were there at any
//! time of the drain, and one has since failed, the node keeps its votes until that one is back or replaced. It also
//! keeps them while another node is too full to store writes, because the remaining voters could then commit nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use berth_shared::ids::NodeId;
use berth_shared::seam::BootInstant;
use berth_shared::views::report::NodeState;

use crate::cluster::membership::Members;
use crate::cluster::plan::Plan;

/// What becomes of a node's votes where no other node takes them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Votes {
    #[default]
    Kept,
    /// A node that could have taken them has failed.
    KeptAfterFailure,
    /// A node that stays has no room for writes.
    KeptBesideFullNode,
    GivenUp,
}

/// The state of one removal.
#[derive(Debug)]
pub(super) struct Succession {
    node: NodeId,
    wait: Duration,
    /// The other nodes that were there during the drain, and have not left on purpose. By address, because a node that has lost its
    /// disk returns under another id.
    others: BTreeMap<String, NodeId>,
    /// When they were last enough, or else when the drain began.
    enough_at: BootInstant,
}

impl Succession {
    pub(super) fn new(node: NodeId, wait: Duration, now: BootInstant) -> Self {
        Self { node, wait, others: BTreeMap::new(), enough_at: now }
    }

    pub(super) fn look(&mut self, plan: &Plan, members: &Members, now: BootInstant) -> Votes {
        self.others.extend(plan.members().iter().map(|member| (member.address.clone(), member.node)));
        let staying = members.iter().filter(|member| member.stays());
        self.others.extend(staying.map(|member| (member.facts.address.clone(), member.node)));
        let leaves = |node| members.get(node).is_some_and(|member| member.facts.state == NodeState::Leaving);
        self.others.retain(|_, node| *node != self.node && !leaves(*node));

        let is_full = |node| members.get(node).and_then(|it| it.facts.full.as_ref()).is_some_and(|full| full.is_paused);
        let replicas = usize::from(plan.replicas);
        if self.others.values().collect::<BTreeSet<_>>().len() >= replicas {
            self.enough_at = now;
            let is_short = plan.members().len() < replicas && !has_newcomer(plan, members);
            if is_short { Votes::KeptAfterFailure } else { Votes::Kept }
        } else if self.others.values().any(|node| is_full(*node)) {
            Votes::KeptBesideFullNode
        } else if now.since(self.enough_at) >= self.wait {
            Votes::GivenUp
        } else {
            Votes::Kept
        }
    }

    /// The number of other nodes that were there during the drain, and have failed.
    pub(super) fn failed(&self, members: &Members) -> usize {
        let is_heard = |node: NodeId| members.get(node).is_some_and(|member| member.suspected.is_none());
        self.others.values().filter(|node| !is_heard(**node)).collect::<BTreeSet<_>>().len()
    }
}

/// The number of new nodes that a drain needs, if `staying` others run and `failed` ones have failed during it. A majority is
/// enough only while the cluster is meant to have fewer nodes than replicas, and new nodes end that.
pub(super) fn nodes_needed(plan: &Plan, staying: usize, failed: usize) -> usize {
    let replicas = usize::from(plan.replicas);
    let least = plan.majority().max(staying);
    (if least + failed >= replicas { replicas } else { least }).saturating_sub(staying)
}

/// True if a node is there that the next plan will add.
pub(super) fn has_newcomer(plan: &Plan, members: &Members) -> bool {
    members.iter().any(|member| member.stays() && !plan.names(member.node))
}

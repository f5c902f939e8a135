//! The stages of a running node, and the state that it announces in each.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use berth_shared::views::report::NodeState;

use super::readiness;
use super::standing::Standing;
use crate::cluster::plan::Plan;
use crate::health::disk_faults::Fault;

/// Progress of a node through its lifecycle.
#[derive(Clone, Debug, Default)]
pub(crate) enum Stage {
    /// Looking for its cluster.
    #[default]
    Alone,
    /// Part of a cluster. It does not know the plan yet, or has not yet started the groups that it founds.
    Joined(Arc<Standing>),
    /// Hosts shards and accepts more.
    Hosting(Arc<Standing>),
    /// Shutting down, with the state that the node has announced last.
    Stopping(Arc<Standing>, NodeState),
}

impl Stage {
    /// The state that the node announces. It is not `Ready` while it cannot run the deployed kinds.
    pub(crate) fn state(&self) -> NodeState {
        match (self.state_of_replicas(), self) {
            (NodeState::Ready, Self::Hosting(standing)) if standing.ability.obstacle().is_some() => {
                NodeState::Recovering
            }
            (state, _) => state,
        }
    }

    /// `Ready` means that the node has been integrated (see [`readiness`]), knows of no conflicts, can use its disk, and
    /// all its replicas serve, that of the system shard included.
    pub(crate) fn state_of_replicas(&self) -> NodeState {
        let standing = match self {
            Self::Alone | Self::Joined(_) => return NodeState::Joining,
            Self::Hosting(standing) => standing,
            Self::Stopping(_, state) => return *state,
        };
        let is_planned = |plan: Arc<Plan>| plan.members().iter().any(|member| member.node == standing.links.node);
        if standing.leaves.load(Ordering::Relaxed) {
            NodeState::Leaving
        } else if !standing.links.plans.newest().is_some_and(is_planned) {
            NodeState::Joining
        } else if standing.is_integrated.load(Ordering::Relaxed)
            && !standing.stops.load(Ordering::Relaxed)
            && standing.conflicts.len() == 0
            && !standing.faults.is_unusable()
            && !standing.faults.has(Fault::Repairing)
            && readiness::serves(standing)
        {
            NodeState::Ready
        } else {
            NodeState::Recovering
        }
    }

    pub(crate) fn standing(&self) -> Option<&Arc<Standing>> {
        match self {
            Self::Alone => None,
            Self::Joined(standing) | Self::Hosting(standing) | Self::Stopping(standing, _) => Some(standing),
        }
    }
}

//! The status document, in which a node tells gateways and other nodes all that operators see of it.
//!
//! The document is JSON. A reader ignores the fields that it does not know, and takes the default for those that are missing. So a
//! new figure is one more field of [`Status`], and needs neither a request nor a cluster version. It must have a default that
//! means "not told". A new variant of an enum does need a version, because older readers would refuse the whole document.
//!
//! Only the table of replicas is not JSON, because it would not fit into a frame with the largest number of shards. It follows
//! the document in postcard's encoding, so [`ReplicaReport`] cannot gain fields.

mod collector;
mod cursors;
pub mod previous_release;
#[cfg(test)]
mod tests;

use std::ops::BitOr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::cluster_version::{ClusterVersion, VersionReport};
use crate::progress::Progress;
use crate::protocol::peer::{self, CallError, NotSent, Role};
use crate::views::balance_view::BalanceView;
use crate::views::capacity_view::CapacityReport;
use crate::views::finding::Finding;
use crate::views::machine_view::MachineReport;
use crate::views::region_view::RegionReport;
use crate::views::report::{NodeReport, ReplicaReport};
use crate::views::split_view::SplitReport;
pub use collector::{Collected, Source, collect, collect_reports};
pub use cursors::Cursors;

/// The position of `Status` in [`Request`](super::message::Request).
const GATEWAY_REQUEST: u8 = 48;
/// Its position among the requests between nodes, which this crate does not know.
const NODE_REQUEST: u8 = 40;

/// What a node says at one moment. The fields of the [`Parts`] that were not asked for may be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    pub report: Option<NodeReport>,
    /// The node's findings about itself.
    pub findings: Vec<Finding>,
    pub version: Option<VersionReport>,
    pub splits: Option<SplitReport>,
    /// The node's long work.
    pub progress: Vec<Progress>,
    /// Only the planner has it.
    pub balance: Option<BalanceView>,
    pub regions: Option<RegionReport>,
    pub machines: Option<MachineReport>,
    pub capacity: Option<CapacityReport>,
    pub cursors: Option<Cursors>,
}

/// A set of parts of a [`Status`]. A node ignores the parts that it does not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parts(u32);

impl Parts {
    /// `report`, without what the node knows of other nodes.
    pub const BRIEF_REPORT: Self = Self(1);
    /// `report` with the members and sightings, which grow with the cluster.
    pub const WHOLE_REPORT: Self = Self(1 | 1 << 1);
    /// `regions` and `machines`, which also grow with the cluster.
    pub const LOCATIONS: Self = Self(1 << 2);
    /// `capacity`, for which the node measures its shards.
    pub const CAPACITY: Self = Self(1 << 3);
    /// All other fields. A new figure belongs here, unless it is expensive.
    pub const HEALTH: Self = Self(1 << 4);
    /// `cursors`, for which the node reads its consumer groups.
    pub const CURSORS: Self = Self(1 << 5);

    pub fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}

impl BitOr for Parts {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl Status {
    /// Encodes the answer to a request for the status, which is the same for gateways and nodes.
    pub fn encode(mut self) -> Option<Bytes> {
        let replicas = self.report.as_mut().map_or_default(|report| std::mem::take(&mut report.replicas));
        peer::encode(&(serde_json::to_string(&self).ok()?, replicas)).ok()
    }

    pub fn decode(answer: &[u8]) -> Option<Self> {
        let (document, replicas): (&str, Vec<ReplicaReport>) = peer::decode(answer).ok()?;
        let mut status: Self = serde_json::from_str(document).ok()?;
        if let Some(report) = &mut status.report {
            report.replicas = replicas;
        }
        Some(status)
    }
}

/// Asks one node for its status, on behalf of a program with this role. `call` sends a request to the node. `version` is that of
/// the connection, or `None` while there is none.
pub async fn ask<F: Future<Output = Result<Bytes, CallError>>>(
    role: Role,
    version: Option<ClusterVersion>,
    parts: Parts,
    call: impl Fn(Bytes) -> F,
) -> Result<Status, CallError> {
    if version < Some(ClusterVersion::STATUS_DOCUMENT) {
        return previous_release::ask(role, parts, call).await;
    }

    let answer = call(request(role, parts).ok_or(CallError::NotSent(NotSent::TooLong))?).await?;
    Ok(Status::decode(&answer).unwrap_or_else(|| {
        tracing::warn!("cannot decode a node's status");
        Status::default()
    }))
}

/// Encodes the request for the status, as a program with this role sends it.
pub fn request(role: Role, parts: Parts) -> Option<Bytes> {
    let position = if role == Role::Node { NODE_REQUEST } else { GATEWAY_REQUEST };
    peer::encode(&(position, parts)).ok()
}

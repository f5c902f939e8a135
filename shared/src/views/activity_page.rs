//! The recent decisions of all nodes, as a gateway gives them to the console and to `berth logs`. Plain values.

use serde::{Deserialize, Serialize};

use super::activity_view::{BusyRoot, Call, Report};

/// The path on a gateway's admin port.
pub const PATH: &str = "/v1/activity";
/// The path of [`Busiest`].
pub const BUSIEST_PATH: &str = "/v1/activity/busiest";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Page {
    /// The oldest first.
    pub decisions: Vec<Decision>,
    /// The parameter `after` of a request for later decisions.
    pub cursor: String,
    /// True if decisions since the request's `after` may be missing, because there were too many.
    pub has_gap: bool,
    /// False if some node keeps only the decisions that have failed, were slow, or have logged.
    pub keeps_all: bool,
    /// The nodes whose decisions are missing, each with the reason.
    pub unanswered: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// The address of the node that has decided.
    pub node: String,
    #[serde(flatten)]
    pub report: Report,
    /// Set if the report is about an HTTP call of the entity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub call: Option<Call>,
}

/// The families with the most decisions within the last minute, the busiest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Busiest {
    pub roots: Vec<BusyRoot>,
}

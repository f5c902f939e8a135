//! The JSON of the kind `berth-consumer`, as far as the client uses it.

use serde::{Deserialize, Serialize};

pub(super) const KIND: &str = "berth-consumer";

/// The body of `sync`.
#[derive(Debug, Serialize)]
pub(super) struct Request<'a> {
    pub(super) member: &'a str,
    pub(super) filter: Filter<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) from: Option<&'a str>,
    pub(super) reports: Vec<Report>,
    pub(super) leave: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct Filter<'a> {
    pub(super) kinds: &'a [String],
    pub(super) prefix: &'a str,
    pub(super) view: &'a str,
}

/// A member's progress in one of its partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    pub partition: u16,
    pub epoch: u64,
    /// The cursor of the last page that was processed.
    pub cursor: Option<String>,
    /// No event has waited since before this time, in RFC 3339.
    pub up_to: Option<String>,
    /// True while the member waits for events.
    pub caught_up: bool,
    /// Gives up the partition.
    pub release: bool,
}

/// The response to `sync`.
#[derive(Debug, Deserialize)]
pub(super) struct Synced {
    pub(super) reply: Reply,
    /// May be missing, or newer than the reply, if a gateway has repeated the command.
    pub(super) state: Option<State>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Reply {
    pub(super) held: Vec<Held>,
    pub(super) members: usize,
    pub(super) lag_millis: u64,
    pub(super) partition_lag_millis: Vec<u64>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
pub(super) struct Held {
    pub(super) partition: u16,
    pub(super) epoch: u64,
    pub(super) surplus: bool,
}

#[derive(Debug, Deserialize)]
pub(super) struct State {
    pub(super) from: Option<String>,
    pub(super) partitions: Vec<Partition>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Partition {
    pub(super) cursor: Option<String>,
    pub(super) epoch: u64,
}

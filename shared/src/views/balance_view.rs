//! The load of the nodes as the planner sees it, and the shards that it has shifted because of load. Plain values.
//!
//! A change of any type here is a change of the wire, as in [`crate::protocol::message`].

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::NodeId;
use crate::views::shown;

/// `balance` in `/v1/cluster`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BalanceView {
    /// What keeps shards from shifting, for people. It completes "No shard shifts while …".
    pub paused: Option<String>,
    /// Ascending by id. Empty while paused, and until the planner has measured one interval.
    pub nodes: Vec<NodeLoadView>,
    /// Ascending by shard.
    pub shifts: Vec<ShiftView>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeLoadView {
    #[serde(with = "shown::id")]
    pub id: NodeId,
    /// Its load in the last interval.
    pub percent_of_mean: PercentOfMean,
    /// True if it has been too busy for `cluster.balance_after`, and no shift has been found that helps.
    pub hot: bool,
}

/// The latest shift of a shard that is not where counting alone would place it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ShiftView {
    pub shard: u16,
    /// The node that was hot.
    #[serde(with = "shown::id")]
    pub from: NodeId,
    #[serde(with = "shown::id")]
    pub to: NodeId,
    /// True if the replica of `from` has moved, and false for a hand-off.
    pub copied: bool,
    /// The load that `from` had.
    pub percent_of_mean: PercentOfMean,
    /// RFC 3339; null if it cannot be printed.
    pub since: Option<String>,
}

/// A node's processor use per weight, relative to that of its region. Displays as part of a sentence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PercentOfMean(pub u16);

impl ShiftView {
    /// Says what has moved and why, with the nodes as `name` calls them.
    pub fn describe(&self, name: impl Fn(NodeId) -> String) -> String {
        let (from, to, load) = (name(self.from), name(self.to), self.percent_of_mean);
        match self.copied {
            true => format!("{from} had {load}, so its replica moved to {to}"),
            false => format!("{from} had {load}, so {to} became the owner"),
        }
    }
}

impl fmt::Display for PercentOfMean {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:02} times the mean load", self.0 / 100, self.0 % 100)
    }
}

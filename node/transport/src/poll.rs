//! What nodes regularly tell each other about themselves, and what a node on an older disk asks about shards. These types are part
//! of the format in [`crate::wire`].

use std::time::Duration;

use berth_shared::ids::{LogId, NodeId, Term};
use serde::{Deserialize, Serialize};

use crate::wire::JournalProgress;

/// The request and the answer of a poll. They are alike, so a link that works in one direction informs both ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Greeting {
    pub progress: JournalProgress,
    /// The generation of the sender's journal; see [`Mark::generation`].
    pub generation: u64,
    /// What the sender has noted of the receiver's journal.
    pub mark: Option<Mark>,
    pub condition: Condition,
}

/// How far another node's journal has come, and in which of its starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    pub start: u64,
    pub reached: u64,
    /// Rises whenever the node has learned that its journal has gone back. Counts of different generations say nothing about
    /// each other. The files of releases before 0.5.0 lack it.
    #[serde(default)]
    pub generation: u64,
}

/// How well a node can serve.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// True if it is ready, and nothing speaks against giving it shards.
    pub is_fit: bool,
    /// True if many of its requests are late, refused or unanswered.
    pub is_behind: bool,
    /// Its recent use of the processor, in thousandths of a core.
    pub millicores: u32,
    /// How late its timers usually wake. If they are late, so are its answers, whatever the link.
    pub lateness: Duration,
    /// The other voters of its shards to which it has no connection; ascending.
    pub unreached: Vec<NodeId>,
    pub gives_way: Option<Cause>,
}

/// Why a node leaves its shards to others, although its disk works.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// It can call other nodes, but they cannot call it.
    Unreachable,
    /// Its results are much worse than those of the others, although it does no more work.
    Slow,
}

/// How far one replica has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub term: Term,
    /// The last entry of its log, or its vote floor if that is higher.
    pub last: Option<LogId>,
    /// The voters that it knows; during a change, those of both sets.
    pub voters: Vec<NodeId>,
    pub is_joint: bool,
    /// True if it owns the shard under a lease.
    pub serves: bool,
    /// True if it is on an older disk itself, and still waits.
    pub is_held: bool,
}

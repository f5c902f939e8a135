//! The record of the users of feeds, queries and consumer groups, and of the writes that they must see. Plain values. Times are
//! in nanoseconds since the start of the run, and keys are `kind/id`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::Consistency;
use crate::plan::derived::Reader;

#[derive(Clone, Debug, Default)]
pub struct Derived {
    /// Every version of every ticket and gauge, in order. Each has one writer, which repeats a write until it is acknowledged,
    /// so this is their whole history, including what retention and erasure remove from the cluster.
    pub changes: BTreeMap<String, Vec<Change>>,
    pub readings: Vec<Reading>,
    pub queries: Vec<Query>,
    pub totals: Vec<Totals>,
    pub live: Vec<LiveQuery>,
    pub syncs: Vec<Sync>,
    /// Key and version of the events that members of the consumer group have processed.
    pub delivered: BTreeSet<(String, u64)>,
    /// Requests that got no result.
    pub failures: Vec<Failure>,
    /// The indexes of all replicas, once the cluster is at rest.
    pub replicas: Vec<ReplicaIndex>,
    /// True if some nodes have run without the feed and the indexes.
    pub was_off: bool,
    /// True if a recovery has lost tickets' events, which former members may still have.
    pub has_lost_events: bool,
    /// True if a recovery has kept entries that were not known to be committed. Their readers are told of a change too.
    pub has_doubtful_entries: bool,
    /// When all writes had ended and the event logs had been read.
    pub finished: u64,
}

/// One version of an entity.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// Type and data of its event.
    pub name: String,
    pub data: Value,
    /// Null after a deletion.
    pub state: Value,
    /// The client that wrote it, if only one can have.
    pub writer: Option<usize>,
    /// The version did not exist before this time.
    pub invoked: u64,
    pub acknowledged: u64,
}

/// What one reader has received from the feed.
#[derive(Clone, Debug)]
pub struct Reading {
    pub reader: Reader,
    /// The stored cursor of each partition; empty before its first page.
    pub cursors: Vec<String>,
    /// The answers whose cursor the reader has stored.
    pub pages: Vec<Page>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Page {
    pub partition: usize,
    pub invoked: u64,
    pub completed: u64,
    pub items: Vec<Item>,
    pub is_caught_up: bool,
    /// The `time` of `history-changed`, in microseconds since 1970. The reader has dropped what it had from after that time, and
    /// continued with `resume`.
    pub changed_after: Option<u64>,
    /// Read before a recovery that loses the newest events.
    pub precedes_loss: bool,
}

/// An event in the feed.
#[derive(Clone, Debug, PartialEq)]
pub struct Item {
    pub key: String,
    pub version: u64,
    /// In microseconds since 1970.
    pub time: u64,
    pub name: String,
    pub data: Value,
}

/// The entities that a query or totals select, and who asks when.
#[derive(Clone, Debug, PartialEq)]
pub struct Selection {
    pub client: usize,
    pub kind: &'static str,
    pub team: Option<String>,
    /// Lower bound of the rank.
    pub rank_min: u64,
    pub consistency: Consistency,
    pub invoked: u64,
    pub completed: u64,
}

/// A query with all of its pages.
#[derive(Clone, Debug, PartialEq)]
pub struct Query {
    pub selection: Selection,
    pub order: Order,
    pub is_descending: bool,
    pub pages: Vec<Vec<Row>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    Rank,
    Updated,
}

/// An entity in the answer to a query.
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    pub id: String,
    pub version: u64,
    pub fields: Value,
    /// Null unless it was asked for.
    pub state: Value,
}

/// Totals by team.
#[derive(Clone, Debug, PartialEq)]
pub struct Totals {
    pub selection: Selection,
    pub teams: Vec<TeamTotal>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TeamTotal {
    pub team: String,
    pub count: u64,
    /// The sum of [`crate::ticket::weight`], which shows the entities that were counted.
    pub weights: u64,
}

/// One query in the watch at one gateway.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LiveQuery {
    pub path: String,
    pub gateway: usize,
    pub messages: usize,
    /// The latest result; `None` while the query is stale or refused.
    pub shown: Option<Value>,
    /// The answer to the same query after all writes.
    pub fresh: Option<Value>,
}

/// One `sync` of a member of the consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sync {
    pub reports: Vec<Position>,
    /// The group's version and partitions afterwards, if the command was answered.
    pub answer: Option<(u64, Vec<Position>)>,
}

/// The cursor of one of a group's partitions, under an epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    pub partition: usize,
    pub epoch: u64,
    pub cursor: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub invoked: u64,
    /// `None` if there was no response.
    pub status: Option<u16>,
    /// The code of the problem document.
    pub code: String,
    /// The request and the response.
    pub what: String,
}

/// The content of one index on one node, in all shards that the node hosts.
#[derive(Clone, Debug, PartialEq)]
pub struct ReplicaIndex {
    /// Names the node and the index.
    pub name: String,
    pub kind: &'static str,
    /// Ids of the entities that belong to those shards.
    pub hosted: Vec<String>,
    pub rows: Result<Vec<Row>, String>,
}

impl Change {
    pub fn is_erasure(&self) -> bool {
        self.name == super::TOMBSTONE && self.data["erased"] == true
    }
}

impl LiveQuery {
    pub fn agrees(&self) -> bool {
        self.fresh.is_some() && self.shown == self.fresh
    }
}

impl Reading {
    pub fn new(reader: Reader) -> Self {
        Self { reader, cursors: vec![String::new(); reader.partitions], pages: Vec::new() }
    }
}

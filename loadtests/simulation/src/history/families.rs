//! What the users of families have sent and seen. Plain values. Times are in nanoseconds since the start, and keys are `kind/id`.

use std::collections::BTreeMap;

use serde_json::Value;

use super::Violation;
use crate::family::{Job, Work};

#[derive(Clone, Debug, Default)]
pub struct Families {
    /// A command's number is its place here, counted from 1.
    pub commands: Vec<Command>,
    /// The events of every entity that a command names, read at the end. Organizations that were erased are left out.
    pub logs: BTreeMap<String, Vec<Work>>,
    pub sightings: Vec<Sighting>,
    pub closings: Vec<Closing>,
    /// The scripts of firms, each with the name of what has happened in it.
    pub episodes: Vec<Result<&'static str, Violation>>,
    /// The partitions of a reader of the feed. Empty in a cluster without one.
    pub partitions: Vec<Partition>,
    /// When the cluster last lost data. Commands that began earlier may be gone, although they were acknowledged.
    pub lost_at: u64,
    /// Responses that break the contract, and requests that were never answered.
    pub failures: Vec<String>,
}

/// A command with all its attempts, which share one idempotency key.
#[derive(Clone, Debug)]
pub struct Command {
    pub key: String,
    /// The principal of an end user, or `None` for a server.
    pub user: Option<&'static str>,
    pub job: Job,
    pub invoked: u64,
    pub completed: u64,
    pub outcome: Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Accepted,
    /// The job's rejecter has rejected it.
    Rejected,
    /// No rule allows it, or the entity's parent is missing.
    Refused,
    Unknown,
}

/// An end user has been shown what a command wrote to a desk.
#[derive(Clone, Debug)]
pub struct Sighting {
    pub user: &'static str,
    pub number: u64,
    pub way: Way,
    /// The rule must have held at this time or later. It is 0 unless the request was linearizable and answered at once.
    pub not_before: u64,
    pub at: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    Read,
    Query,
    LongPoll,
    Stream,
    Watch,
    LiveQuery,
    Frame,
}

/// An organization that was founded with its descendants in one command, and then erased.
#[derive(Clone, Debug)]
pub struct Closing {
    pub keys: Vec<String>,
    /// When its founding began.
    pub invoked: u64,
    /// Those that a server could still read after the erasure was acknowledged.
    pub readable: Vec<String>,
}

/// A partition of the feed, as a connector keeps it: the events and the cursor are stored together.
#[derive(Clone, Debug, Default)]
pub struct Partition {
    pub cursor: String,
    pub items: Vec<Item>,
}

#[derive(Clone, Debug)]
pub struct Item {
    pub key: String,
    /// In microseconds since 1970.
    pub time: u64,
    pub data: Value,
}

impl Families {
    pub fn command(&self, number: u64) -> Option<&Command> {
        self.commands.get(usize::try_from(number).ok()?.checked_sub(1)?)
    }

    /// The erased entities for which the reader of the feed does not end with exactly one erasure, with what it has.
    pub fn unswept(&self) -> Vec<(&String, Vec<&Value>)> {
        let closings = self.closings.iter().filter(|it| it.invoked >= self.lost_at && !self.partitions.is_empty());
        let is_swept =
            |fed: &[&Value]| fed.iter().position(|data| data["erased"] == true).is_some_and(|at| at + 1 == fed.len());
        closings.flat_map(|it| &it.keys).map(|key| (key, self.fed(key))).filter(|(_, fed)| !is_swept(fed)).collect()
    }

    /// The data of an entity's events, as the reader of the feed has them.
    pub fn fed(&self, key: &str) -> Vec<&Value> {
        let items = self.partitions.iter().flat_map(|partition| &partition.items);
        items.filter(|item| item.key == key).map(|item| &item.data).collect()
    }
}

impl Command {
    /// The entities that it writes if it is accepted.
    pub fn writes(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.key).chain(&self.job.runs)
    }

    /// The id of its family's root.
    pub fn org(&self) -> &str {
        self.key.split('/').nth(1).unwrap_or_default()
    }
}

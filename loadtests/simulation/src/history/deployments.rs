//! What clients have seen of a scripted kind that is deployed again and again.

use std::collections::BTreeMap;

use serde::Deserialize;

#[derive(Clone, Debug, Default)]
pub struct Deployments {
    /// The deployments that a gateway has accepted, in order.
    pub releases: Vec<Release>,
    pub commands: Vec<Command>,
    /// For each answered query, the state versions of its entities, and the number that it calls unreadable.
    pub queries: Vec<(Vec<u64>, u64)>,
    /// By id.
    pub tallies: BTreeMap<String, Tally>,
    /// The numbers of the shards' deployments at the end.
    pub numbers: Vec<u64>,
    /// Answers that no fault explains, and things that did not happen in time.
    pub failures: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Release {
    pub number: u64,
    pub state_version: u64,
    /// True if the answer said that all shards have it.
    pub is_complete: bool,
}

/// An applied command.
#[derive(Clone, Debug)]
pub struct Command {
    pub id: String,
    /// The last release that was complete before it was sent.
    pub known: u64,
    pub decided_by: u64,
}

/// An entity at the end.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// As its owner and then some replicas show it.
    pub states: Vec<State>,
    pub migration_events: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct State {
    pub shape: u64,
    pub total: usize,
    pub migrations: Vec<u64>,
}

//! What the users of a [`ward`](crate::ward) have sent and got. Plain values. Times of requests are in nanoseconds since the start.

use std::collections::BTreeMap;

use crate::ward::{Job, Work};

#[derive(Clone, Debug, Default)]
pub struct Wards {
    /// A command's number is its place here, counted from 1.
    pub commands: Vec<Command>,
    /// The events of every entity that a command names, by id. Each has its time in microseconds, which orders the commands.
    pub logs: BTreeMap<String, Vec<(u64, Work)>>,
    /// The deployments after the first that raised the state version, and those that changed an index.
    pub migrations: usize,
    pub rebuilds: usize,
    /// Responses that break the contract, and requests that were never answered.
    pub failures: Vec<String>,
}

/// A command with all its attempts, which share one idempotency key.
#[derive(Clone, Debug)]
pub struct Command {
    pub id: String,
    pub job: Job,
    pub invoked: u64,
    pub completed: u64,
    /// `None` if it was accepted.
    pub rejection: Option<Rejection>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    pub code: String,
    /// Empty unless a kind has rejected the command.
    pub detail: String,
}

//! Connects a command of a socket with the code that serves all commands. That gets the permit which the command has had since
//! its arrival, and tells the outcome before any wait with `until`. A batch uses it only to learn the outcome.

use std::sync::Arc;

use berth_shared::ids::Version;
use parking_lot::Mutex;

use crate::admission::Permit;
use crate::operations::Executed;
use crate::operations::problem::Problem;

/// An extension of the command's request. Cheap to clone; clones share their state.
#[derive(Clone, Debug)]
pub(in crate::api) struct Ticket(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    permit: Option<Permit>,
    outcome: Option<Stored>,
}

/// An outcome that is stored under the command's idempotency key, so that no retry can apply the command later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stored {
    Accepted(Version),
    Refused,
}

impl Ticket {
    pub(super) fn new(permit: Permit) -> Self {
        Self(Arc::new(Mutex::new(State { permit: Some(permit), outcome: None })))
    }

    /// For a command that takes its permit like any other.
    pub(in crate::api) fn without_permit() -> Self {
        Self(Arc::new(Mutex::new(State { permit: None, outcome: None })))
    }

    pub(in crate::api) fn is_stored(&self) -> bool {
        self.outcome().is_some()
    }

    pub(in crate::api) fn take_permit(&self) -> Option<Permit> {
        self.0.lock().permit.take()
    }

    pub(in crate::api) fn note(&self, result: &Result<Executed, Problem>) {
        self.0.lock().outcome = match result {
            Ok(executed) => Some(Stored::Accepted(executed.version)),
            Err(problem) => problem.is_stored().then_some(Stored::Refused),
        };
    }

    pub(super) fn outcome(&self) -> Option<Stored> {
        self.0.lock().outcome
    }
}

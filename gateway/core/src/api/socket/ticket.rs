//! Connects a command of a socket or a batch with the code that serves all commands. That gets the command's place in its chain, and
//! the permit which a socket's command has had since its arrival. It tells the outcome before any wait with `until`.

use std::sync::Arc;

use berth_shared::ids::Version;
use parking_lot::Mutex;

use crate::admission::Permit;
use crate::forward::chain::{End, Place};
use crate::operations::Executed;
use crate::operations::problem::Problem;

/// An extension of the command's request. Cheap to clone; clones share their state.
#[derive(Clone, Debug)]
pub(in crate::api) struct Ticket {
    state: Arc<Mutex<State>>,
    place: Option<Place>,
}

#[derive(Debug)]
struct State {
    permit: Option<Permit>,
    outcome: Option<Stored>,
    is_unknown: bool,
}

/// An outcome that is stored under the command's idempotency key, so that no retry can apply the command later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stored {
    Accepted(Version),
    Refused,
}

impl Ticket {
    /// Without a `permit`, the command takes one like any other.
    pub(in crate::api) fn new(permit: Option<Permit>, place: Option<Place>) -> Self {
        Self { state: Arc::new(Mutex::new(State { permit, outcome: None, is_unknown: false })), place }
    }

    pub(in crate::api) fn place(&self) -> Option<&Place> {
        self.place.as_ref()
    }

    pub(in crate::api) fn take_permit(&self) -> Option<Permit> {
        self.state.lock().permit.take()
    }

    pub(in crate::api) fn note(&self, result: &Result<Executed, Problem>) {
        let mut state = self.state.lock();
        state.is_unknown = result.as_ref().is_err_and(Problem::is_unknown_outcome);
        state.outcome = match result {
            Ok(executed) => Some(Stored::Accepted(executed.version)),
            Err(problem) => problem.is_stored().then_some(Stored::Refused),
        };
    }

    pub(super) fn outcome(&self) -> Option<Stored> {
        self.state.lock().outcome
    }

    /// Waits for the end of the previous command. True if this one has not run because of that, whatever its own answer says.
    pub(in crate::api) async fn is_held(&self) -> bool {
        let Some(place) = &self.place else { return false };
        place.turn().await != End::Passed && !self.state.lock().is_unknown
    }

    /// The end of a command that has its answer. A client may repeat one whose outcome is not stored, so none may overtake that.
    pub(in crate::api) fn end(&self) -> End {
        let rejection_passes = self.place.as_ref().is_none_or(|place| place.rules.rejection_passes);
        let state = self.state.lock();
        match state.outcome {
            Some(Stored::Accepted(_)) => End::Passed,
            Some(Stored::Refused) if rejection_passes => End::Passed,
            None if state.is_unknown => End::Unknown,
            _ => End::Failed,
        }
    }
}

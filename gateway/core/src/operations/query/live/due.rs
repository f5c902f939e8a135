//! Says when a live query must run again, and numbers its runs.

use parking_lot::Mutex;
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(super) struct Due {
    state: Mutex<State>,
    /// Only the query's own task waits for it.
    raised: Notify,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    #[default]
    None,
    /// A change may have been missed. That concerns all queries of a kind at once, and few of their answers.
    Low,
    /// A row in the query's range has changed, or a client waits for its first answer.
    High,
}

/// A run that has begun.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Round {
    pub(super) number: u64,
    /// True if a new subscriber waits for the result, even if it is unchanged.
    pub(super) is_awaited: bool,
}

#[derive(Debug, Default)]
struct State {
    urgency: Urgency,
    begun: u64,
    is_awaited: bool,
}

impl Due {
    pub(super) fn raise(&self, urgency: Urgency) {
        let mut state = self.state.lock();
        if state.urgency < urgency {
            state.urgency = urgency;
            self.raised.notify_one();
        }
    }

    /// Asks for a run for a new subscriber. Runs with a higher number than the result begin after this call.
    pub(super) fn ask(&self) -> u64 {
        let mut state = self.state.lock();
        (state.urgency, state.is_awaited) = (Urgency::High, true);
        self.raised.notify_one();
        state.begun
    }

    pub(super) async fn reaches(&self, urgency: Urgency) {
        while self.state.lock().urgency < urgency {
            self.raised.notified().await;
        }
    }

    /// Begins a run, which settles everything that was raised so far.
    pub(super) fn begin(&self) -> Round {
        let mut state = self.state.lock();
        let round = Round { number: state.begun + 1, is_awaited: state.is_awaited };
        *state = State { begun: round.number, ..State::default() };
        round
    }
}

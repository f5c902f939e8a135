//! One executor's part in the replication rounds: it says whether the queued commands wait for the next round.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::{Call, Pacer};
use crate::executor::queue::CommandQueue;
use crate::executor::queued::Queued;
use crate::executor::scripts::turns::Turns;

/// This many commands are worth a batch of their own, and deciding them only when the round is due would delay it.
const BATCH_COMMANDS_ENOUGH: usize = 64;

pub(in crate::executor) struct Waiter {
    pacer: Option<Arc<Pacer>>,
    state: State,
}

enum State {
    Free,
    Waiting(oneshot::Receiver<Call>),
    /// The round waits for this executor.
    Called {
        _call: Call,
    },
}

impl Waiter {
    pub(in crate::executor) fn new(pacer: Option<Arc<Pacer>>) -> Self {
        Self { pacer, state: State::Free }
    }

    /// True if the executor must leave its queue alone until it is [called](Self::called). `may_propose` is false while it
    /// could not add a batch to a round.
    pub(in crate::executor) fn waits(&mut self, may_propose: bool, queue: &CommandQueue, turns: &Turns) -> bool {
        let Some(pacer) = self.pacer.as_ref().filter(|_| may_propose && !queue.is_empty()) else {
            self.state = State::Free;
            return false;
        };
        if matches!(self.state, State::Called { .. }) {
            return false;
        }

        // The workers of scripts would idle while the executor waits. So only the proposals of their results wait.
        let mut queued = queue.upcoming(BATCH_COMMANDS_ENOUGH).filter_map(Queued::command);
        let mut has_scripts = || turns.len() > 0 || queued.any(|command| command.kind.script().is_some());
        if queue.len() >= BATCH_COMMANDS_ENOUGH || has_scripts() {
            self.state = State::Free;
        } else if matches!(self.state, State::Free) {
            self.state = pacer.join().map_or(State::Free, State::Waiting);
        }
        matches!(self.state, State::Waiting(_))
    }

    /// Returns when the round is due, or the node has ended its rounds. It is safe to cancel.
    pub(in crate::executor) async fn called(&mut self) {
        if let State::Waiting(call) = &mut self.state {
            self.state = call.await.map_or(State::Free, |call| State::Called { _call: call });
        }
    }
}

//! One executor's part in the pacing: it says whether the queued commands wait, for the next round or for a batch in flight.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use berth_shared::seam::{BootInstant, Seams};

use super::{Call, Pacer};
use crate::executor::basis::Basis;
use crate::executor::queue::CommandQueue;
use crate::executor::queued::Queued;
use crate::executor::scripts::turns::Turns;

/// This many commands are worth a batch of their own, and deciding them only when the round is due would delay it.
const BATCH_COMMANDS_ENOUGH: usize = 64;
/// Commands wait at most this long for a batch in flight, which may be waiting for a slow disk.
const WAIT_MAX: Duration = Duration::from_millis(250);

pub(in crate::executor) struct Waiter {
    pacer: Option<Arc<Pacer>>,
    state: State,
}

enum State {
    Free,
    ForRound(oneshot::Receiver<Call>),
    ForBatch {
        until: BootInstant,
    },
    /// The wait is over. With a call, the round waits for this executor.
    Due {
        _call: Option<Call>,
    },
}

impl Waiter {
    pub(in crate::executor) fn new(pacer: Option<Arc<Pacer>>) -> Self {
        Self { pacer, state: State::Free }
    }

    /// True if the executor must leave its queue alone until a batch ends or the wait has [ended](Self::ended). `may_propose` is
    /// false while it could not propose a batch anyway.
    pub(in crate::executor) fn waits(
        &mut self,
        may_propose: bool,
        basis: &Basis,
        queue: &CommandQueue,
        turns: &Turns,
    ) -> bool {
        let Some(pacer) = self.pacer.as_ref().filter(|_| may_propose && !queue.is_empty()) else {
            self.state = State::Free;
            return false;
        };
        if matches!(self.state, State::Due { .. }) {
            return false;
        }

        // The workers of scripts would idle while the executor waits. So only the proposals of their results wait.
        let mut queued = queue.upcoming(BATCH_COMMANDS_ENOUGH).filter_map(Queued::command);
        let mut has_scripts = || turns.len() > 0 || queued.any(|command| command.kind.script().is_some());
        if queue.len() >= BATCH_COMMANDS_ENOUGH || has_scripts() {
            self.state = State::Free;
            return false;
        }
        if matches!(self.state, State::ForRound(_)) {
            return true;
        }

        if let Some(call) = pacer.join() {
            self.state = State::ForRound(call);
        } else if basis.speculation.in_flight_len() == 0 || !pacer.load.is_busy(&basis.seams) {
            self.state = State::Free;
        } else if matches!(self.state, State::Free) {
            self.state = State::ForBatch { until: basis.seams.clock.now() + WAIT_MAX };
        }
        !matches!(self.state, State::Free)
    }

    /// Returns when the round is due, the node has ended its rounds, or a batch has taken too long. It is safe to cancel.
    pub(in crate::executor) async fn ended(&mut self, seams: &Seams) {
        match &mut self.state {
            State::ForRound(call) => {
                self.state = call.await.map_or(State::Free, |call| State::Due { _call: Some(call) });
            }
            State::ForBatch { until } => {
                seams.spawner.sleep(until.since(seams.clock.now())).await;
                self.state = State::Due { _call: None };
            }
            State::Free | State::Due { .. } => {}
        }
    }
}

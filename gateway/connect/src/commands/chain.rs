//! Sends commands that must keep their order in ordered batches, so that they commit together. Berth stops such a batch at its first
//! failure, so no number is passed before its rejection is recorded.
//!
//! A batch gets one attempt. If that brings no outcome, its first command is sent alone, until Berth answers.

use berth_client::{Client, Error};
use berth_shared::telemetry::TraceContext;
use tokio::sync::Semaphore;

use super::order::{Order, Outcome, Pause};

/// Limits on a batch. That on its bytes leaves room for the framing.
const COMMANDS_MAX: usize = 100;
const BYTES_MAX: usize = 512 * 1024;
/// A chain begins with one command, and so again after each failure. Each success makes the next batch this many times as long.
const GROWTH: usize = 8;

/// A command, and the trace that it continues.
pub(super) type Traced<'a> = (&'a Order, Option<TraceContext<'a>>);

/// The state of one chain of commands.
pub(super) struct Chain<'a> {
    client: &'a Client,
    /// Has a permit for each command, and at least [`COMMANDS_MAX`].
    in_flight: &'a Semaphore,
    length: usize,
    /// False once a gateway or a proxy has refused a batch as such.
    takes_batches: bool,
    /// The number of the next commands that were in a batch with an unknown result.
    doubted: usize,
}

impl<'a> Chain<'a> {
    pub(super) fn new(client: &'a Client, in_flight: &'a Semaphore) -> Self {
        Self { client, in_flight, length: 1, takes_batches: true, doubted: 0 }
    }

    /// The number of the next commands that may have been applied.
    pub(super) fn doubted(&self) -> usize {
        self.doubted
    }

    /// Sends the first of the chain's `next` commands, and returns the outcomes of one at least. Only the last can be a failure.
    pub(super) async fn send(&mut self, next: &[Traced<'_>], pause: &Pause<'_>) -> Vec<Outcome> {
        let batch = self.batch_of(next);
        let mut outcomes = if batch.len() > 1 { self.attempt(batch).await } else { Vec::new() };

        if let (None, Some((order, trace))) = (outcomes.first(), next.first()) {
            let _permit = self.in_flight.acquire().await;
            let outcome = order.send(self.client, *trace, pause).await;
            outcomes.push(self.take(outcome));
        }

        let is_whole = outcomes.len() == batch.len() && outcomes.last().is_some_and(Outcome::passes);
        self.length = if is_whole && self.takes_batches { COMMANDS_MAX.min(self.length * GROWTH) } else { 1 };
        outcomes
    }

    fn batch_of<'b>(&self, next: &'b [Traced<'b>]) -> &'b [Traced<'b>] {
        let mut bytes = 0;
        let fits = |(order, _): &&Traced<'_>| {
            bytes += order.command.parts().into_iter().map(str::len).sum::<usize>();
            bytes <= BYTES_MAX
        };
        let count = next.iter().take(self.length).take_while(fits).count();
        &next[..count.max(1).min(next.len())]
    }

    /// Returns the outcomes up to the first failure, or those before the first command that must be sent again.
    async fn attempt(&mut self, batch: &[Traced<'_>]) -> Vec<Outcome> {
        let _permits = self.in_flight.acquire_many(batch.len() as u32).await;
        let requests = batch.iter().map(|(order, trace)| order.request(self.client, *trace)).collect();
        let results = match self.client.session().attempt_in_order(requests).await {
            Ok(results) => results,
            Err(error) => {
                if matches!(error, Error::UnknownOutcome { .. }) {
                    self.doubted = self.doubted.max(batch.len());
                }
                self.takes_batches = error.is_outage();
                return Vec::new();
            }
        };

        let last_unknown = results.iter().rposition(|result| matches!(result, Err(Error::UnknownOutcome { .. })));
        let mut outcomes = Vec::new();
        for ((order, _), result) in batch.iter().zip(results) {
            let Ok(outcome) = order.outcome_of(result, false) else { break };
            let passes = outcome.passes();
            outcomes.push(self.take(outcome));
            if !passes {
                break;
            }
        }

        self.doubted = self.doubted.max(last_unknown.map_or(0, |last| (last + 1).saturating_sub(outcomes.len())));
        outcomes
    }

    /// Takes the outcome of the next command. If that was in a lost batch, it may have run there, together with higher numbers.
    fn take(&mut self, outcome: Outcome) -> Outcome {
        let Some(doubted) = self.doubted.checked_sub(1) else { return outcome };
        self.doubted = doubted;

        match outcome {
            Outcome::Passed => Outcome::Repeated,
            Outcome::Stopped { cause, is_about_credential, unknown, .. } => {
                Outcome::Stopped { cause, may_have_applied: true, is_about_credential, unknown }
            }
            outcome => outcome,
        }
    }
}

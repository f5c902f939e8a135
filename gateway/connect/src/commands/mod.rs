//! Sends records of the form `{kind, id, command, body}` to Berth as commands, each with one effect.
//!
//! A family's commands run in order, and many families are served in parallel. That order is what makes sequence numbers safe:
//! Berth tells only the outcome of a sender's highest number, so a rejection must be recorded before the next number runs.
//!
//! `command` parses a record, `order` sends one command until its outcome is known, and `chain` sends several at once. `sink` is the sink
//! of flows, and [`send`] serves callers that record failures themselves. Those may let siblings run concurrently (`schedule`).

mod chain;
mod command;
mod order;
mod schedule;
mod sink;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use berth_client::Client;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::Semaphore;

use chain::Chain;
pub(crate) use command::Command;
use order::Pause;
pub(crate) use order::{Once, Order, Outcome};
use schedule::Schedule;
pub(crate) use schedule::Scope;
pub(crate) use sink::sink;

/// Limit on unanswered commands, per sink and per call of [`send`].
const IN_FLIGHT_MAX: usize = 256;
/// Limit on the chains of one family. A gateway runs no more at once, and the family's other users need room below its limit.
const FAMILY_IN_FLIGHT_MAX: usize = 64;
/// The pause of [`send`] after the client has given up. The client has its own pauses before that.
const PAUSE: Duration = Duration::from_secs(1);

/// What became of an order.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::enum_variant_names, reason = "`NotSent` is the plainest name")]
pub(crate) enum Sent {
    Applied,
    /// It had arrived before, and was applied.
    Repeated,
    /// A later order had arrived before. Either this one was applied, or its failure was reported before that.
    Passed,
    /// Berth refuses this command, now or when it first arrived.
    Failed(String),
    /// An order that it waits for has failed or stopped.
    NotSent,
    /// No command like this one can succeed until somebody acts, for example because the credential lacks a role.
    Stopped {
        cause: String,
        /// True if an earlier attempt of this call has an unknown outcome.
        may_have_applied: bool,
    },
}

/// Sends the orders, and returns what became of each. A failure holds back the orders that wait for it, and the caller must
/// record it before it sends them. Outages are retried for ever; the future may be dropped at any time.
pub(crate) async fn send(client: &Client, orders: &[Order], scope: Scope) -> Vec<Sent> {
    let logged = AtomicU32::new(0);
    let pause = |attempt: u32, cause: String| {
        // An outage hits all commands in flight, and is logged once per round.
        if logged.fetch_max(attempt + 1, Ordering::Relaxed) <= attempt {
            tracing::warn!(cause, "Berth has not taken a command; trying again");
        }
        tokio::time::sleep(PAUSE).boxed()
    };
    let turns: HashMap<_, _> =
        orders.iter().map(|order| (order.command.family(), Semaphore::new(FAMILY_IN_FLIGHT_MAX))).collect();
    let in_flight = Semaphore::new(IN_FLIGHT_MAX);
    let pause = &pause;
    let turns = &turns;
    let in_flight = &in_flight;
    let send_places = |places: Vec<usize>| async move {
        let _turn = turns[&orders[places[0]].command.family()].acquire().await;
        let sent = send_chain(Chain::new(client, in_flight), orders, &places, pause).await;
        (places, sent)
    };

    let mut sent = vec![Sent::NotSent; orders.len()];
    let mut schedule = Schedule::new(&scope.predecessors(orders));
    let mut running = FuturesUnordered::new();
    loop {
        while running.len() < IN_FLIGHT_MAX
            && let Some(place) = schedule.take()
        {
            running.push(send_places(schedule.chain_from(place)));
        }

        let Some((places, results)) = running.next().await else { return sent };
        places.iter().zip(results).for_each(|(place, result)| sent[*place] = result);
        if let Some(last) = places.last().filter(|last| sent[**last].is_success()) {
            schedule.succeeded(*last);
        }
    }
}

/// Sends the orders at these `places` until one fails. Those behind it get no result, unless they may have been applied.
async fn send_chain(mut chain: Chain<'_>, orders: &[Order], places: &[usize], pause: &Pause<'_>) -> Vec<Sent> {
    let orders: Vec<_> = places.iter().map(|place| (&orders[*place], None)).collect();
    let mut sent = Vec::with_capacity(orders.len());
    while sent.len() < orders.len() && sent.last().is_none_or(Sent::is_success) {
        let outcomes = chain.send(&orders[sent.len()..], pause).await;
        sent.extend(outcomes.into_iter().map(Sent::from));
    }

    if let Some(stopped @ Sent::Stopped { .. }) = sent.last().cloned() {
        sent.extend(std::iter::repeat_n(stopped, chain.doubted()));
    }
    sent
}

/// The places of each family's orders. The longest queues come first, because they decide when the last order is done.
fn queues(orders: &[Order]) -> Vec<Vec<usize>> {
    let (mut queues, mut numbers) = (Vec::<Vec<usize>>::new(), HashMap::with_capacity(orders.len()));
    for (place, order) in orders.iter().enumerate() {
        let number = *numbers.entry(order.command.family()).or_insert_with(|| {
            queues.push(Vec::new());
            queues.len() - 1
        });
        queues[number].push(place);
    }
    queues.sort_by_key(|queue| std::cmp::Reverse(queue.len()));
    queues
}

impl Sent {
    fn is_success(&self) -> bool {
        matches!(self, Self::Applied | Self::Repeated | Self::Passed)
    }
}

impl From<Outcome> for Sent {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Applied => Self::Applied,
            Outcome::Repeated | Outcome::Changed | Outcome::Unused => Self::Repeated,
            Outcome::Passed => Self::Passed,
            Outcome::Failed(cause) => Self::Failed(cause),
            Outcome::Stopped { cause, may_have_applied, .. } => Self::Stopped { cause, may_have_applied },
        }
    }
}

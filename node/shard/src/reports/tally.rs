//! Counts reports by kind and command, and shows the counts as metrics.

use std::collections::BTreeMap;

use berth_shared::problem::Code;
use berth_shared::telemetry::{self, Distribution, Metrics};
use berth_shared::views::activity_view::{Cause, Outcome};
use hashbrown::HashMap;

use super::MIGRATION;
use super::closed::Closed;
use crate::kinds::penalties::{DELETION, ERASURE};

/// They are few, because each is a series for every command of every kind.
const BOUNDS_MICROS: [u64; 8] = [1000, 4000, 10_000, 25_000, 100_000, 250_000, 1_000_000, 5_000_000];

/// A kind and a command. Their number is bounded by those that were ever declared.
type Labels = (&'static str, &'static str);

#[derive(Debug, Default)]
pub(super) struct Tally {
    totals: HashMap<Labels, Totals>,
    failures: BTreeMap<Labels, u64>,
}

#[derive(Debug, Default)]
struct Totals {
    outcomes: [u64; Outcome::ALL.len()],
    buckets: [u64; BOUNDS_MICROS.len() + 1],
    micros: u64,
}

impl Tally {
    pub(super) fn add(&mut self, report: &Closed<'_>) {
        let totals = self.totals.entry((report.kind, report.command)).or_default();
        totals.outcomes[report.outcome as usize] += 1;
        // A flood of quick refusals would make an overload look like low latency.
        if !matches!(report.outcome, Outcome::Refused | Outcome::Replayed) {
            let micros = report.times.total_micros();
            totals.buckets[BOUNDS_MICROS.partition_point(|bound| *bound < micros)] += 1;
            totals.micros += micros;
        }

        if report.is_error() && report.reason == Some(Code::Internal.as_str()) && report.cause != Cause::Run {
            *self.failures.entry((report.kind, action_of(report))).or_default() += 1;
        }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        for (labels, theirs) in &other.totals {
            let totals = self.totals.entry(*labels).or_default();
            totals.outcomes.iter_mut().zip(theirs.outcomes).for_each(|(sum, count)| *sum += count);
            totals.buckets.iter_mut().zip(theirs.buckets).for_each(|(sum, count)| *sum += count);
            totals.micros += theirs.micros;
        }
        for (labels, count) in &other.failures {
            *self.failures.entry(*labels).or_default() += count;
        }
    }
}

/// The name of a command in the metrics of scripts, which an alert combines with the count of failures.
fn action_of(report: &Closed<'_>) -> &'static str {
    match report.command {
        _ if report.cause == Cause::Timer => "timer",
        MIGRATION => "migrate",
        DELETION | ERASURE => "delete",
        name if name.starts_with('(') => "other",
        name => name,
    }
}

/// `sum` returns the tally of the whole node.
pub(super) fn observe(
    page: &Metrics,
    sum: impl Fn() -> Tally + Clone + Send + Sync + 'static,
) -> Result<(), telemetry::Error> {
    let read = sum.clone();
    page.observed_counters(
        "berth_node_decisions_total",
        "Commands, runs, messages, answers and timers that have ended at this node.",
        Box::new(move |report| {
            for ((kind, command), totals) in read().totals {
                for (outcome, count) in Outcome::ALL.into_iter().zip(totals.outcomes) {
                    // Failures are shown from zero on, because a rate misses the count with which a series begins.
                    if count > 0 || outcome == Outcome::Failed {
                        report(&[("kind", kind), ("command", command), ("outcome", outcome.as_str())], count as f64);
                    }
                }
            }
        }),
    );

    let read = sum.clone();
    page.observed_counters(
        "berth_node_command_failures_total",
        "Commands, messages and timers for which a kind's code has failed, in either language. Rejections do not count.",
        Box::new(move |report| {
            for ((kind, command), count) in read().failures {
                report(&[("kind", kind), ("command", command)], count as f64);
            }
        }),
    );

    page.observed_histogram(
        "berth_node_decision_seconds",
        "Time from the arrival of a command at its owner until its answer. Refusals and replays do not count.",
        &BOUNDS_MICROS.map(seconds),
        Box::new(move || {
            let distribution = |((kind, command), totals): (Labels, Totals)| Distribution {
                labels: vec![("kind", kind), ("command", command)],
                counts: totals.buckets.to_vec(),
                sum: seconds(totals.micros),
            };
            sum().totals.into_iter().map(distribution).collect()
        }),
    )
}

fn seconds(micros: u64) -> f64 {
    micros as f64 / 1e6
}

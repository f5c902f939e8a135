//! Counts how the requests of all protocols end, including those whose clients leave, and finds out whether too many fail.

use std::collections::VecDeque;
use std::time::Duration;

use berth_shared::seam::BootInstant;
use berth_shared::telemetry::{self, Counter};
use berth_shared::views::finding::{Code, Finding};
use parking_lot::Mutex;

use crate::traffic::Outcome;

/// A client that leaves sooner has lost interest, as when a user opens another page.
pub(crate) const PATIENCE_MIN: Duration = Duration::from_millis(250);
/// Findings are about this much of the past.
const WINDOW: Duration = Duration::from_secs(30);
const MARK_INTERVAL: Duration = Duration::from_secs(1);
/// Fewer bad requests make no finding, however few requests there are.
const COUNT_MIN: u64 = 3;
/// The shares beyond which there is a finding, as in the alerts.
const FAILED_PERCENT_MAX: u64 = 1;
const OVERLOADED_PERCENT_MAX: u64 = 5;

#[derive(Debug)]
pub(crate) struct Outcomes {
    answered: Counter,
    overloaded: Counter,
    failed: Counter,
    abandoned: Counter,
    /// The totals before recent bad requests, oldest first and at most one per [`MARK_INTERVAL`]. So good requests take no lock.
    marks: Mutex<VecDeque<(BootInstant, Totals)>>,
}

#[derive(Clone, Copy, Debug)]
struct Totals {
    all: u64,
    overloaded: u64,
    /// Includes the abandoned requests.
    failed: u64,
}

impl Outcomes {
    pub(crate) fn new(registry: &telemetry::Metrics) -> Self {
        let help = "Requests of all protocols that were answered, overloaded, failed, or abandoned by their clients while they hung.";
        let counter = |outcome| registry.counter("berth_gateway_outcomes_total", help, &[("outcome", outcome)]);
        let [answered, overloaded, failed, abandoned] = ["answered", "overloaded", "failed", "abandoned"].map(counter);
        Self { answered, overloaded, failed, abandoned, marks: Mutex::default() }
    }

    pub(crate) fn count(&self, outcome: Outcome, now: BootInstant) {
        match outcome {
            Outcome::Answered => self.answered.increment(),
            Outcome::Overloaded => self.count_bad(&self.overloaded, now),
            Outcome::Failed => self.count_bad(&self.failed, now),
        }
    }

    /// Counts a request whose client has left, and had not asked to wait for anything.
    pub(crate) fn count_abandoned(&self, started: BootInstant, now: BootInstant) {
        if now.since(started) >= PATIENCE_MIN {
            self.count_bad(&self.abandoned, now);
        }
    }

    /// Judges the requests since the first bad one within [`WINDOW`].
    pub(crate) fn findings(&self, now: BootInstant) -> Vec<Finding> {
        let first = self.marks.lock().iter().find(|(at, _)| now.since(*at) < WINDOW).copied();
        let (Some((_, before)), totals) = (first, self.totals()) else { return Vec::new() };
        let all = totals.all - before.all;
        let judge = |code: Code, count: u64, percent_max: u64, fate: &str| {
            (count >= COUNT_MIN && count * 100 > all * percent_max)
                .then(|| code.finding(format!("{count} of this gateway's last {all} requests {fate}")))
        };
        let (failed, overloaded) = (totals.failed - before.failed, totals.overloaded - before.overloaded);
        let failed =
            judge(Code::RequestsFail, failed, FAILED_PERCENT_MAX, "failed, or hung until their clients gave up");
        let overloaded = judge(Code::RequestsRefused, overloaded, OVERLOADED_PERCENT_MAX, "were refused as overload");
        failed.into_iter().chain(overloaded).collect()
    }

    fn count_bad(&self, counter: &Counter, now: BootInstant) {
        let mut marks = self.marks.lock();
        if marks.back().is_none_or(|(at, _)| now.since(*at) >= MARK_INTERVAL) {
            marks.retain(|(at, _)| now.since(*at) < WINDOW);
            marks.push_back((now, self.totals()));
        }
        counter.increment();
    }

    fn totals(&self) -> Totals {
        let (overloaded, failed) = (self.overloaded.value(), self.failed.value() + self.abandoned.value());
        Totals { all: self.answered.value() + overloaded + failed, overloaded, failed }
    }
}

/// Calls a function if it is dropped before [`Self::finish`]. A request's future is dropped when its client leaves.
pub(crate) struct IfAbandoned<F: FnOnce()>(Option<F>);

impl<F: FnOnce()> IfAbandoned<F> {
    pub(crate) fn new(then: F) -> Self {
        Self(Some(then))
    }

    pub(crate) fn finish(mut self) {
        self.0 = None;
    }
}

impl<F: FnOnce()> Drop for IfAbandoned<F> {
    fn drop(&mut self) {
        if let Some(then) = self.0.take() {
            then();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: BootInstant = BootInstant(0);

    fn codes(outcomes: &Outcomes, now: BootInstant) -> Vec<String> {
        outcomes.findings(now).into_iter().map(|finding| finding.code).collect()
    }

    #[test]
    fn failures_count_by_share_and_age() {
        let outcomes = Outcomes::new(&telemetry::Metrics::new(&[]).unwrap());
        (0..3).for_each(|_| outcomes.count(Outcome::Failed, START));
        (0..296).for_each(|_| outcomes.count(Outcome::Answered, START));
        assert_eq!(codes(&outcomes, START), ["requests-fail"]);
        assert!(codes(&outcomes, START + WINDOW).is_empty());
        outcomes.count(Outcome::Answered, START);
        assert!(codes(&outcomes, START).is_empty());
    }

    #[test]
    fn clients_that_leave_at_once_do_not_count() {
        let outcomes = Outcomes::new(&telemetry::Metrics::new(&[]).unwrap());
        (0..3).for_each(|_| outcomes.count_abandoned(START, START + PATIENCE_MIN / 2));
        assert!(codes(&outcomes, START + PATIENCE_MIN).is_empty());
        (0..3).for_each(|_| outcomes.count_abandoned(START, START + PATIENCE_MIN));
        assert_eq!(codes(&outcomes, START + PATIENCE_MIN), ["requests-fail"]);
    }
}

//! Liveness: a dead cluster would keep all other promises. So a share of all requests must succeed, and all after the healing.

use crate::history::{History, Operation, Outcome, Violation};

const PROMISE: &str = "progress";
/// Percentage of all requests that must succeed.
const SUCCESSES_PERCENT_MIN: usize = 20;
/// Fewer operations than this prove nothing.
const OPERATIONS_MIN: usize = 100;
/// The same over regions. A request takes up to 300 ms there, so three clients may not reach more in the time after the faults.
const STRETCHED_OPERATIONS_MIN: usize = 50;
/// The same in the short plans with damage, a ward or sessions, whose few clients may wait for a quorum most of the time.
const SHORT_OPERATIONS_MIN: usize = 20;

pub(super) fn check(history: &History) -> Vec<Violation> {
    let mut violations = Vec::new();
    let total = history.operations.len();
    let successes = history.operations.iter().filter(|operation| succeeded(operation)).count();
    let least = if history.is_short || !history.wards.commands.is_empty() {
        SHORT_OPERATIONS_MIN
    } else if history.observed.sites.is_empty() {
        OPERATIONS_MIN
    } else {
        STRETCHED_OPERATIONS_MIN
    };
    if total < least || successes * 100 < total * SUCCESSES_PERCENT_MIN {
        let what = format!("only {successes} of {total} requests were answered as asked");
        violations.push(Violation::new(PROMISE, what));
    }
    let quiet = history.operations.iter().filter(|operation| operation.invoked >= history.healed);
    if quiet.clone().count() == 0 {
        violations.push(Violation::new(PROMISE, "nobody asked for anything once everything was mended"));
    }
    let failed = quiet.filter(|operation| !succeeded(operation) && !is_passed_and_unknown(history, operation));
    violations
        .extend(failed.map(|operation| Violation::new(PROMISE, format!("everything is mended, and {operation:?}"))));
    let nonsense = history.operations.iter().filter(|operation| matches!(operation.outcome, Outcome::Nonsense { .. }));
    violations.extend(nonsense.map(|operation| Violation::new("contract", format!("{operation:?}"))));
    violations
}

/// True for a repeated sequence number that a higher one has passed, if its outcome is unknown. That is the right answer when a
/// hand-off cuts the gateway's first attempt short, because the outcome of that number is no longer kept (rule G2).
fn is_passed_and_unknown(history: &History, repeat: &Operation) -> bool {
    let passes = |other: &Operation| {
        (other.client, &other.entity) == (repeat.client, &repeat.entity)
            && other.sequence > repeat.sequence
            && other.completed <= repeat.invoked
    };
    matches!(&repeat.outcome, Outcome::Unknown { why } if why == "504")
        && repeat.sequence.is_some()
        && history.operations.iter().any(passes)
}

pub(crate) fn succeeded(operation: &Operation) -> bool {
    match operation.outcome {
        Outcome::Applied { .. }
        | Outcome::Rejected { .. }
        | Outcome::State { .. }
        | Outcome::Absent
        | Outcome::Deleted => true,
        Outcome::NotApplied { .. } | Outcome::Unknown { .. } | Outcome::Nonsense { .. } => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::samples::{acknowledged, history, write};

    fn many(count: u64, healed: u64) -> History {
        let operations = (0..count).map(|number| acknowledged(number + 1, 10, number..number + 1));
        History { healed, ..history(operations, []) }
    }

    #[test]
    fn a_cluster_that_does_little_is_noticed() {
        assert_eq!(check(&many(200, 100)), []);
        assert_eq!(check(&many(50, 10)).len(), 1);
        let mut dead = many(150, 100);
        let refused = |number| write(1, number..number + 1, Outcome::NotApplied { status: 503 });
        dead.operations.splice(0..0, (0..1000).map(|_| refused(5)));
        assert_eq!(check(&dead).len(), 1);
    }

    #[test]
    fn a_failure_after_everything_was_mended_is_noticed() {
        let mut history = many(200, 100);
        history.operations[150].outcome = Outcome::Unknown { why: "504".into() };
        assert_eq!(check(&history).len(), 1);
        history.operations[50].outcome = Outcome::Unknown { why: "504".into() };
        assert_eq!(check(&history).len(), 1, "before, it may fail");
        assert_eq!(check(&many(200, 1000)).len(), 1, "and silence proves nothing");
    }

    #[test]
    fn only_a_number_that_was_passed_may_stay_unknown() {
        let unknown = |sequence| {
            let mut history = many(200, 100);
            history.operations[140].sequence = Some(62);
            history.operations[150].sequence = sequence;
            history.operations[150].outcome = Outcome::Unknown { why: "504".into() };
            check(&history).len()
        };
        assert_eq!([Some(56), Some(62), Some(63), None].map(unknown), [0, 1, 1, 1]);
    }

    #[test]
    fn answers_outside_of_the_contract_are_noticed() {
        let mut history = many(200, 100);
        history.operations[50].outcome = Outcome::Nonsense { answer: "500".into() };
        assert_eq!(check(&history).len(), 1);
    }
}

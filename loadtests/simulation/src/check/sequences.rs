//! An entity decides each sequence number of a sender once, whether it accepts or rejects the command, and never a lower one. It
//! refuses a number as passed only after a higher one. Numbered writes are also subject to all other checks.

use std::collections::BTreeMap;

use crate::history::{Entity, History, Operation, Outcome, Violation};

pub(crate) const ONCE: &str = "a sequence number is decided once";

pub(super) fn check(history: &History) -> Vec<Violation> {
    let mut violations = Vec::new();
    // A client sends one request at a time, so its operations are in order.
    let mut highest: BTreeMap<(usize, &Entity), u64> = BTreeMap::new();
    for operation in &history.operations {
        let Some(number) = operation.sequence else { continue };
        let (Outcome::Applied { replayed, .. } | Outcome::Rejected { replayed, .. }) = operation.outcome else {
            continue;
        };
        let before = highest.insert((operation.client, &operation.entity), number);
        if let Some(before) = before.filter(|before| number < *before || (number == *before && !replayed)) {
            violations.push(Violation::new(ONCE, format!("number {before} was decided before {operation:?}")));
        }
    }
    let is_passed = |refused: &Operation| {
        let mut earlier = history.of(&refused.entity).filter(|other| other.invoked < refused.invoked);
        let may_have_run = |other: &Operation| !matches!(other.outcome, Outcome::NotApplied { .. });
        earlier.any(|other| other.client == refused.client && other.sequence > refused.sequence && may_have_run(other))
    };
    let wrong = history.passed.iter().filter(|refused| !is_passed(refused));
    violations.extend(wrong.map(|refused| Violation::new(ONCE, format!("no higher number came before {refused:?}"))));
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::samples::{history, write};

    fn numbered(number: u64, at: u64, replayed: bool) -> Operation {
        let outcome = Outcome::Rejected { reason: "no".into(), replayed };
        Operation { key: None, sequence: Some(number), ..write(1, at..at + 1, outcome) }
    }

    #[test]
    fn a_second_decision_is_noticed() {
        let violations = |second: Operation| check(&history([numbered(5, 0, false), second], [])).len();
        assert_eq!([numbered(5, 2, true), numbered(6, 2, false)].map(violations), [0, 0]);
        assert_eq!([numbered(5, 2, false), numbered(4, 2, false), numbered(4, 2, true)].map(violations), [1, 1, 1]);
        assert_eq!(violations(Operation { client: 1, ..numbered(5, 2, false) }), 0);
    }

    #[test]
    fn a_number_that_is_wrongly_refused_is_noticed() {
        let violations =
            |refused| check(&History { passed: vec![refused], ..history([numbered(5, 1, false)], []) }).len();
        assert_eq!([numbered(4, 3, true), numbered(5, 3, true), numbered(4, 0, true)].map(violations), [0, 1, 1]);
    }
}

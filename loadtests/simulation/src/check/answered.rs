//! Requests for feeds, queries and groups fail only in the ways that their manual pages name for an outage, and not at all once the
//! faults are healed.

use crate::history::derived::Failure;
use crate::history::{History, Violation};

/// Codes of nodes that run without the feed and the indexes.
const OFF: [&str; 3] = ["no-feed", "no-index", "unknown-kind"];

pub(super) fn check(history: &History) -> Vec<Violation> {
    let derived = &history.derived;
    let is_outage = |failure: &Failure| {
        matches!(failure.status, None | Some(409 | 429 | 503 | 504))
            || (derived.was_off && OFF.contains(&&*failure.code))
    };
    let wrong = derived.failures.iter().find(|failure| !is_outage(failure));
    let late = derived.failures.iter().find(|failure| failure.invoked >= history.healed);
    let wrong = wrong.map(|failure| Violation::new("contract", format!("{failure:?}")));
    let late = late.map(|failure| Violation::new("progress", format!("everything is mended, and {failure:?}")));
    wrong.into_iter().chain(late).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn violations(invoked: u64, status: u16, code: &str, was_off: bool) -> usize {
        let mut history = History { healed: 10, ..History::default() };
        history.derived.failures.push(Failure {
            invoked,
            status: Some(status),
            code: code.into(),
            what: String::new(),
        });
        history.derived.was_off = was_off;
        check(&history).len()
    }

    #[test]
    fn only_outages_excuse_a_failure() {
        assert_eq!((violations(5, 503, "building", false), violations(5, 400, "no-feed", true)), (0, 0));
        assert_eq!((violations(15, 503, "building", false), violations(5, 400, "no-feed", false)), (1, 1));
        assert_eq!((violations(5, 500, "internal", true), violations(5, 200, "", true)), (1, 1));
    }
}

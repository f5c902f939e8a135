//! A consumer group's cursor moves only by a report under the partition's current epoch, and never passes an event that no member
//! has processed.

use crate::history::derived::{Derived, Position, Sync};
use crate::history::{History, Violation};
use crate::ticket::TICKET;

pub(crate) const FENCED: &str = "an old epoch moves no cursor";
const DELIVERED: &str = "a group gets every event";

pub(super) fn check(history: &History) -> Vec<Violation> {
    let derived = &history.derived;
    if derived.syncs.is_empty() {
        return Vec::new();
    }
    unexplained_move(&derived.syncs).into_iter().chain(undelivered(derived)).collect()
}

fn unexplained_move(syncs: &[Sync]) -> Option<Violation> {
    let mut states: Vec<&(u64, Vec<Position>)> = syncs.iter().filter_map(|sync| sync.answer.as_ref()).collect();
    states.sort_by_key(|(version, _)| *version);
    for ((from, before), (to, after)) in states.iter().zip(states.iter().skip(1)) {
        for (_, moved) in before.iter().zip(after).filter(|(before, after)| before.cursor != after.cursor) {
            let explains = |sync: &Sync| {
                let is_between = sync.answer.as_ref().is_none_or(|(version, _)| from < version && version <= to);
                // Epochs only grow, so one below that of the earlier state was old throughout.
                let is_current = |report: &Position| report.epoch >= before[moved.partition].epoch;
                let reports =
                    |report: &Position| (report.partition, &report.cursor) == (moved.partition, &moved.cursor);
                is_between && sync.reports.iter().any(|report| reports(report) && is_current(report))
            };
            if !syncs.iter().any(explains) {
                let what = format!("no current report explains {moved:?} between the versions {from} and {to}");
                return Some(Violation::new(FENCED, what));
            }
        }
    }
    None
}

/// Events before an entity's last erasure may have been gone when the group reached them.
fn undelivered(derived: &Derived) -> Option<Violation> {
    for (key, changes) in derived.changes.iter().filter(|(key, _)| key.starts_with(TICKET)) {
        let first = changes.iter().rposition(crate::history::derived::Change::is_erasure).unwrap_or(0) as u64 + 1;
        let mut due = first..=changes.len() as u64;
        if let Some(version) = due.find(|version| !derived.delivered.contains(&(key.clone(), *version))) {
            return Some(Violation::new(DELIVERED, format!("no member has got version {version} of {key}")));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::history::derived::Change;

    fn position(epoch: u64, cursor: &str) -> Vec<Position> {
        vec![Position { partition: 0, epoch, cursor: cursor.into() }]
    }

    /// The partition is at epoch 2 and cursor `a`. Then comes a report of `b`, and the state shows `stored`.
    fn history(epoch: u64, stored: &str) -> History {
        let mut history = History::default();
        history.derived.syncs = vec![
            Sync { reports: Vec::new(), answer: Some((1, position(2, "a"))) },
            Sync { reports: position(epoch, "b"), answer: Some((2, position(2, stored))) },
        ];
        history
    }

    #[test]
    fn only_a_current_report_moves_the_cursor() {
        assert_eq!((check(&history(2, "b")), check(&history(1, "a"))), (vec![], vec![]));
        assert_eq!((check(&history(1, "b")).len(), check(&history(2, "c")).len()), (1, 1));
    }

    #[test]
    fn an_event_that_no_member_got_is_noticed() {
        let mut history = history(2, "b");
        let change = Change {
            name: String::new(),
            data: Value::Null,
            state: Value::Null,
            writer: None,
            invoked: 0,
            acknowledged: 0,
        };
        history.derived.changes.insert("ticket/a".into(), vec![change; 2]);
        history.derived.delivered.insert(("ticket/a".into(), 2));
        assert_eq!(check(&history)[0].promise, DELIVERED);
        history.derived.delivered.insert(("ticket/a".into(), 1));
        assert_eq!(check(&history), []);
    }
}

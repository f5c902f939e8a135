use serde_json::json;

use super::*;
use crate::history::wards::Rejection;
use crate::ward::{Change, Job, Step, Work};

const BOOK: Change = Change::Book { room: 0, start: 1 };
const FREE: Step = Step::RequireFree { room: 0, start: 1 };

/// Adds an accepted command that was sent after all others were answered.
fn accept(seen: &mut Wards, id: &str, steps: Vec<Step>, change: Change, answers: &[&str]) {
    let number = seen.commands.len() as u64 + 1;
    let job = Job { number, needs_booked: None, steps, change };
    let (invoked, completed) = (10 * number, 10 * number + 5);
    seen.commands.push(Command { id: id.to_owned(), job, invoked, completed, rejection: None });
    let work = Work { number, answers: answers.iter().map(|&answer| answer.to_owned()).collect(), change };
    seen.logs.entry(id.to_owned()).or_default().push((number, work));
}

/// A ward in which `w/p/1` has the slot.
fn booked() -> Wards {
    let mut seen = Wards::default();
    for id in ["w", "w/p"] {
        accept(&mut seen, id, vec![], Change::Keep, &[]);
    }
    accept(&mut seen, "w/p/1", vec![FREE], BOOK, &[""]);
    seen
}

#[test]
fn a_missed_row_is_noticed() {
    let mut seen = booked();
    assert_eq!(replay(&seen), Ok(()));
    accept(&mut seen, "w/p/2", vec![FREE], BOOK, &[""]);
    assert!(replay(&seen).unwrap_err().contains("taken"));
}

#[test]
fn an_orphan_is_noticed() {
    let replay_with = |answer| {
        let mut seen = booked();
        accept(&mut seen, "w/p", vec![], Change::Delete, &[]);
        accept(&mut seen, "w", vec![Step::Visits { patient: "w/p".to_owned() }], Change::Keep, &[answer]);
        replay(&seen)
    };
    assert_eq!(replay_with(""), Ok(()));
    assert!(replay_with("w/p/1@0:1:1").is_err());
}

#[test]
fn writes_of_a_rejected_try_are_noticed() {
    let cancel = Job { number: 4, change: Change::Cancel, ..Job::default() };
    let steps = vec![Step::Run { id: "w/p/1".to_owned(), job: json!(cancel) }];
    let refusing = json!(Job { number: 4, steps, change: Change::Refuse, ..Job::default() });
    let mut seen = booked();
    accept(&mut seen, "w", vec![Step::TryRun { id: "w/p".to_owned(), job: refusing }], Change::Keep, &["refused"]);
    assert_eq!(replay(&seen), Ok(()));
    seen.logs.get_mut("w/p/1").unwrap().push((4, Work { number: 4, answers: vec![], change: Change::Cancel }));
    assert!(replay(&seen).is_err());
}

#[test]
fn a_rejection_needs_a_cause_during_its_request() {
    let replay_from = |invoked| {
        let mut seen = booked();
        accept(&mut seen, "w/p/1", vec![], Change::Cancel, &[]);
        let job = Job { number: 5, needs_booked: None, steps: vec![FREE], change: BOOK };
        let rejection = Some(Rejection { code: "taken".to_owned(), detail: "after [w/p/1@0:1:1]".to_owned() });
        seen.commands.push(Command { id: "w/p/2".to_owned(), job, invoked, completed: 50, rejection });
        replay(&seen)
    };
    assert_eq!(replay_from(44), Ok(()));
    assert!(replay_from(46).is_err(), "the cancellation was answered before");
}

//! Every note and every timer has one effect, not before its time, and notes without a time keep their order between two relays.
//! Times are those of the events, because the clocks of a run are wrong on purpose.

use std::collections::BTreeMap;

use berth_node::entity::Timestamp;

use crate::history::{Agenda, Event, History, Violation};
use crate::relay::Arrival;

const ONCE: &str = "every message has one effect";
const ORDERED: &str = "messages keep their order";
const NOT_EARLY: &str = "nothing is early";
const ENDED: &str = "nothing is lost or pending";
const AS_SET: &str = "timers ring as set";

pub(super) fn check(history: &History) -> Vec<Violation> {
    let agenda = &history.agenda;
    let mut violations = effects(agenda);
    violations.extend(order(&agenda.arrivals));
    violations.extend(agenda.reminders.iter().enumerate().filter_map(|(number, log)| reminder(number, log)));
    violations
}

fn effects(Agenda { notes, arrivals, .. }: &Agenda) -> Vec<Violation> {
    let mut violations = Vec::new();
    for note in notes {
        match arrivals.iter().filter(|arrival| arrival.note == *note).count() {
            0 => violations.push(Violation::new(ENDED, format!("{note:?} has not arrived"))),
            1 => {}
            count => violations.push(Violation::new(ONCE, format!("{note:?} has arrived {count} times"))),
        }
    }
    for Arrival { note, time } in arrivals {
        if !notes.contains(note) {
            violations.push(Violation::new(ONCE, format!("{note:?} was never sent")));
        }
        if note.at.is_some_and(|at| *time < at) {
            violations.push(Violation::new(NOT_EARLY, format!("{note:?} had its effect at {time:?}")));
        }
    }
    violations
}

fn order(arrivals: &[Arrival]) -> Option<Violation> {
    let mut last = BTreeMap::new();
    arrivals.iter().map(|arrival| arrival.note).filter(|note| note.at.is_none()).find_map(|note| {
        let later =
            last.insert((note.from, note.to, note.returns), note.number).filter(|before| *before > note.number)?;
        Some(Violation::new(ORDERED, format!("{note:?} has arrived after number {later}")))
    })
}

fn reminder(number: usize, log: &[Event]) -> Option<Violation> {
    let broken = |promise, what: &str| Some(Violation::new(promise, format!("reminder {number} {what}: {log:?}")));
    let mut due = None;
    for event in log {
        let time = |field: &str| event.data[field].as_str()?.parse::<Timestamp>().ok();
        due = match event.name.as_str() {
            "set" => time("dueAt"),
            "rang" if due.is_none() || due != time("dueAt") => return broken(AS_SET, "rang without being set so"),
            "rang" if time("rangAt") < due => return broken(NOT_EARLY, "rang before its time"),
            _ => None,
        };
    }
    if due.is_some() || log.is_empty() { broken(ENDED, "has not rung") } else { None }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::relay::Note;

    fn broken(agenda: Agenda) -> Vec<&'static str> {
        check(&History { agenda, ..History::default() }).iter().map(|violation| violation.promise).collect()
    }

    #[test]
    fn each_wrong_arrival_breaks_its_promise() {
        let note = |number| Note {
            number,
            from: 0,
            to: 1,
            at: (number == 0).then(|| Timestamp::from_micros(5)),
            ..Note::default()
        };
        let arriving = |numbers: &[usize], micros| {
            let time = Timestamp::from_micros(micros);
            let arrivals = numbers.iter().map(|number| Arrival { note: note(*number), time }).collect();
            broken(Agenda { notes: (0..3).map(note).collect(), arrivals, reminders: Vec::new() })
        };
        assert!(arriving(&[1, 2, 0], 5).is_empty(), "one that waits for its time is overtaken");
        assert_eq!(arriving(&[1, 2, 0], 4), [NOT_EARLY]);
        assert_eq!(arriving(&[2, 1, 0], 5), [ORDERED]);
        assert_eq!(arriving(&[1, 2], 5), [ENDED]);
        assert_eq!(arriving(&[1, 2, 0, 0], 5), [ONCE]);
        assert_eq!(arriving(&[1, 2, 0, 3], 5), [ONCE]);
    }

    #[test]
    fn each_wrong_ring_breaks_its_promise() {
        let ringing = |names: &[&str], micros| {
            let data = json!({ "dueAt": Timestamp::from_micros(5), "rangAt": Timestamp::from_micros(micros) });
            let log = names.iter().map(|name| Event { version: 0, name: (*name).to_owned(), data: data.clone() });
            broken(Agenda { reminders: vec![log.collect()], ..Agenda::default() })
        };
        assert!(ringing(&["set", "rang", "set", "cancelled"], 5).is_empty());
        assert_eq!(ringing(&["set", "rang"], 4), [NOT_EARLY]);
        assert_eq!(ringing(&["set"], 5), [ENDED]);
        assert_eq!(ringing(&["set", "rang", "rang"], 5), [AS_SET]);
        assert_eq!(ringing(&["set", "cancelled", "rang"], 5), [AS_SET]);
    }
}

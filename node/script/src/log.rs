//! What scripts write with `console`, the limit on how much of it reaches a node's log, and the last lines for the console.

use std::collections::VecDeque;
use std::time::{Duration, Instant, SystemTime};

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tracing::level_filters::LevelFilter;

use berth_node_entity::script::{Function, Invocation, Output};

use crate::natives::now;

/// Limit on the lines that the scripts of a node log per second.
const LINES_MAX: u32 = 20;
const LINE_BYTES_MAX: usize = 2 * 1024;
/// Limit on the lines that a node keeps for the console.
const KEPT_MAX: usize = 200;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Line {
    pub(crate) sort: Sort,
    pub(crate) text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Sort {
    Info,
    Warning,
    /// Berth's own warning about a likely mistake, in development.
    Advice,
    /// Output of a program of tests, which has no limit.
    Printed,
}

#[derive(Debug, Default)]
pub(crate) struct Log {
    since: Option<Instant>,
    /// Those of the second that began at `since`.
    lines: u32,
    /// Invariant: their times rise, and none is later than `last_micros`.
    kept: VecDeque<Output>,
    last_micros: u64,
}

impl Log {
    /// Returns the line if a worker should send it. The first one beyond the limit is sent too, so that the node notices.
    pub(crate) fn admit(&mut self, mut line: Line) -> Option<Line> {
        if line.sort == Sort::Printed {
            return Some(line);
        }
        line.text.truncate(line.text.floor_char_boundary(LINE_BYTES_MAX));
        (line.sort == Sort::Advice || self.count() <= LINES_MAX + 1).then_some(line)
    }

    /// `running` is the invocation that has written the line.
    pub(crate) fn write(&mut self, Line { sort, mut text }: Line, mut running: Option<&Invocation<'_>>) {
        match sort {
            Sort::Printed => return println!("{text}"),
            // `berth check` and `berth deploy` have no log.
            Sort::Advice if LevelFilter::current() == LevelFilter::OFF => eprintln!("warning: {text}"),
            Sort::Advice => tracing::warn!("{text}"),
            // As a field, so that its line breaks cannot pass for further entries of the log.
            Sort::Info | Sort::Warning => match self.count() {
                ..=LINES_MAX if sort == Sort::Warning => tracing::warn!(text, "a script says"),
                ..=LINES_MAX => tracing::info!(text, "a script says"),
                lines if lines == LINES_MAX + 1 => {
                    text = format!("scripts log more than {LINES_MAX} lines a second; the rest is dropped");
                    running = None;
                    tracing::warn!("{text}");
                }
                _ => return,
            },
        }
        #[expect(clippy::disallowed_methods, reason = "only the console reads it, and scripts have no seams")]
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        self.last_micros = (self.last_micros + 1).max(now.as_micros() as u64);
        if self.kept.len() == KEPT_MAX {
            self.kept.pop_front();
        }
        let is_warning = sort != Sort::Info || self.lines > LINES_MAX;
        let author = running.map(author).unwrap_or_default();
        self.kept.push_back(Output { time_micros: self.last_micros, is_warning, text, ..author });
    }

    pub(crate) fn after(&self, time_micros: u64) -> Vec<Output> {
        self.kept.iter().filter(|line| line.time_micros > time_micros).cloned().collect()
    }

    pub(crate) fn forget(&mut self, kind: &str, id: &str) {
        self.kept.retain(|line| !line.may_quote(kind, id));
    }

    /// Counts a line, and returns its number in the present second.
    fn count(&mut self) -> u32 {
        let now = now();
        if self.since.is_none_or(|since| now.duration_since(since) >= Duration::from_secs(1)) {
            (self.since, self.lines) = (Some(now), 0);
        }
        self.lines = self.lines.saturating_add(1);
        self.lines
    }
}

/// The input of a decision begins with its body, its command, its time and its id.
pub(crate) fn author(invocation: &Invocation<'_>) -> Output {
    let input = Some(invocation.input).filter(|_| invocation.function == Function::Decide);
    let input: Vec<&RawValue> = input.and_then(|input| serde_json::from_str(input).ok()).unwrap_or_default();
    let text = |place: usize| serde_json::from_str::<String>(input.get(place)?.get()).ok();
    let action = text(1).unwrap_or_else(|| format!("{:?}", invocation.function).to_lowercase());
    Output { kind: invocation.kind.to_owned(), id: text(3), action, ..Output::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kept_lines_are_bounded_and_leave_with_their_entity() {
        let mut log = Log::default();
        let mut write = |function, input| {
            let invocation = Invocation { kind: "seat", function, state: "", input, seed: 0 };
            log.write(Line { sort: Sort::Advice, text: String::new() }, Some(&invocation));
        };
        (0..2 * KEPT_MAX).for_each(|_| write(Function::Decide, r#"[{},"hold",0,"a",0]"#));
        write(Function::Due, "null");
        write(Function::Decide, r#"[{},"buy",0,"b",0]"#);
        let all = log.after(0);
        assert_eq!((all.len(), &*all[KEPT_MAX - 2].action), (KEPT_MAX, "due"));
        assert_eq!(log.after(all[KEPT_MAX - 3].time_micros), all[KEPT_MAX - 2..]);
        log.forget("seat", "a");
        let left: Vec<_> = log.after(0).into_iter().map(|line| (line.id, line.action)).collect();
        assert_eq!(left, [(Some("b".to_owned()), "buy".to_owned())]);
    }

    #[test]
    fn lines_leave_with_an_ancestor() {
        let mut log = Log::default();
        for (kind, id) in [
            ("hall.seat", "a/1"),
            ("hall.seat.hold", "a/1/2"),
            ("hall.seat", "ab/1"),
            ("hall", "a/1"),
            ("halls.seat", "a/1"),
        ] {
            let input = format!(r#"[{{}},"hold",0,"{id}",0]"#);
            let invocation = Invocation { kind, function: Function::Decide, state: "", input: &input, seed: 0 };
            log.write(Line { sort: Sort::Advice, text: String::new() }, Some(&invocation));
        }
        let left = |log: &Log| {
            log.after(0).iter().map(|line| format!("{}/{}", line.kind, line.id.as_ref().unwrap())).collect::<Vec<_>>()
        };
        // A root whose id has a slash has no descendants.
        log.forget("hall", "a/1");
        assert_eq!(left(&log), ["hall.seat/a/1", "hall.seat.hold/a/1/2", "hall.seat/ab/1", "halls.seat/a/1"]);
        log.forget("hall", "a");
        assert_eq!(left(&log), ["hall.seat/ab/1", "halls.seat/a/1"]);
    }
}

//! Keeps scripts that pass their limits from taking all of a node's time. Pure: the caller passes the time, in microseconds.

use std::collections::VecDeque;

/// How long commands are refused.
const PENALTY_MICROS: u64 = 5 * 1_000_000;
/// If a command passes a limit with this many entities within [`WINDOW_MICROS`], it is refused for all entities.
const ENTITIES_MAX: usize = 3;
const WINDOW_MICROS: u64 = 10 * 1_000_000;
/// Limit on the offences that a node remembers.
const OFFENCES_MAX: usize = 256;

/// One run of a script. A new deployment has other code, so it ends all penalties.
#[derive(Clone, Copy, Debug)]
pub struct Attempt<'a> {
    pub code: u128,
    pub kind: &'a str,
    pub id: &'a str,
    /// As in an [`Incident`](super::Incident).
    pub action: &'a str,
}

/// The reason why a script is not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Penalty {
    /// A script of this entity has passed a limit.
    Entity,
    /// This command has passed a limit with several entities.
    Command,
}

#[derive(Debug, Default)]
pub(super) struct Penalties(VecDeque<Offence>);

#[derive(Debug)]
struct Offence {
    time_micros: u64,
    code: u128,
    kind: String,
    id: String,
    action: String,
    stops_command: bool,
}

impl Penalties {
    pub(super) fn add(&mut self, attempt: Attempt<'_>, time_micros: u64) {
        let Attempt { code, kind, id, action } = attempt;
        let mut ids: Vec<&str> = self
            .of_kind(attempt)
            .filter(|known| known.action == action && known.is_within(WINDOW_MICROS, time_micros))
            .map(|known| known.id.as_str())
            .chain([id])
            .collect();
        ids.sort_unstable();
        ids.dedup();
        let stops_command = ids.len() >= ENTITIES_MAX;
        if self.0.len() == OFFENCES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(Offence {
            time_micros,
            code,
            kind: kind.into(),
            id: id.into(),
            action: action.into(),
            stops_command,
        });
    }

    pub(super) fn find(&mut self, attempt: Attempt<'_>, time_micros: u64) -> Option<Penalty> {
        while self.0.pop_front_if(|oldest| !oldest.is_within(WINDOW_MICROS, time_micros)).is_some() {}
        self.of_kind(attempt).filter(|known| known.is_within(PENALTY_MICROS, time_micros)).find_map(|known| {
            let is_stopped = known.stops_command && known.action == attempt.action;
            (known.id == attempt.id).then_some(Penalty::Entity).or(is_stopped.then_some(Penalty::Command))
        })
    }

    fn of_kind(&self, attempt: Attempt<'_>) -> impl Iterator<Item = &Offence> {
        self.0.iter().filter(move |known| known.code == attempt.code && known.kind == attempt.kind)
    }
}

impl Offence {
    /// In both directions, so that a clock that is set back does not prolong a penalty.
    fn is_within(&self, span_micros: u64, time_micros: u64) -> bool {
        self.time_micros.abs_diff(time_micros) < span_micros
    }
}

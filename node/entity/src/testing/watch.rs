//! The checks that random tests add to every change of an entity: the user's invariants, the replay of its history, and the end
//! of its timer.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use berth_types::event::is_tombstone;
use serde_json::Value;

use super::runner::{Effects, Error, Runner};
use crate::ambient::Ambient;
use crate::erased::{State, TIMER_INTERVAL_MIN, Verdict};
use crate::json::{has_same_content, shorten};
use crate::{Context, Timestamp};

/// Limit on each state that a failure shows.
const SHOWN_BYTES_MAX: usize = 2_000;
/// A timer counts as endless if it rings this often in a row for the same time. A few are fine, as for work in portions.
const RINGS_MAX: u32 = 200;

/// A named condition that must always be true of a `T`.
pub struct Invariant<T> {
    pub(super) name: String,
    check: Arc<Check<T>>,
}

/// An error is the text of an exception.
type Check<T> = dyn Fn(&T) -> Result<bool, String> + Send + Sync;

/// The checks of one entity.
#[derive(Clone)]
pub(super) struct Watch {
    invariants: Vec<Invariant<State>>,
    /// The fold of the first `folded` events. Unlike the runner's state, it has never been through JSON.
    replayed: Option<State>,
    folded: usize,
}

impl<T> Invariant<T> {
    pub fn new(name: &str, check: impl Fn(&T) -> Result<bool, String> + Send + Sync + 'static) -> Self {
        Self { name: name.to_owned(), check: Arc::new(check) }
    }

    /// Fails if the condition is false or panics. `show` describes the subject.
    pub(super) fn check(&self, subject: &T, show: impl FnOnce() -> String) -> Result<(), Error> {
        let checked = catch_unwind(AssertUnwindSafe(|| (self.check)(subject))).unwrap_or_else(|panic| {
            let message = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
            Err(message.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default())
        });
        let (rule, detail) = match checked {
            Ok(true) => return Ok(()),
            Ok(false) => ("does not hold", String::new()),
            Err(message) => ("cannot be checked", format!(": {message}")),
        };
        Err(Error::Broken { rule: format!("the invariant {:?} {rule}", self.name), detail: detail + &show() })
    }
}

impl<T> Clone for Invariant<T> {
    fn clone(&self) -> Self {
        Self { name: self.name.clone(), check: self.check.clone() }
    }
}

impl<T> std::fmt::Debug for Invariant<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Invariant({:?})", self.name)
    }
}

impl Watch {
    pub(super) fn new(invariants: Vec<Invariant<State>>) -> Self {
        Self { invariants, replayed: None, folded: 0 }
    }

    pub(super) fn forget_history(&mut self) {
        (self.replayed, self.folded) = (None, 0);
    }
}

impl Runner {
    /// Runs the checks, if the entity has any. `json` is its state.
    pub(super) fn check_watched(&mut self, json: &Value) -> Result<(), Error> {
        let Some(watch) = &mut self.watch else { return Ok(()) };
        let mut state = watch.replayed.take().unwrap_or_else(|| self.kind.initial());
        for event in &self.history[watch.folded..] {
            state =
                if is_tombstone(&event.event_type) { self.kind.initial() } else { self.kind.evolve(state, event)? };
        }
        let replayed: Value = serde_json::from_slice(&self.kind.state_json(&state)?).unwrap_or_default();
        (watch.replayed, watch.folded) = (Some(state), self.history.len());
        if replayed != *json && !has_same_content(&replayed, json) {
            let rule = "replaying the events gives another state".to_owned();
            let advice = "evolve may use only its arguments, and every field of the state must be in its JSON";
            let detail = format!("; {advice}\n     state: {}\n  replayed: {}", shown(json), shown(&replayed));
            return Err(Error::Broken { rule, detail });
        }
        let mut invariants = watch.invariants.iter().filter(|_| self.exists);
        invariants.try_for_each(|invariant| invariant.check(&self.state, || format!("\n  state: {}", shown(json))))
    }

    /// Runs the timer's command, and fails if the timer would go on ringing for ever.
    pub(super) fn ring_watched(&mut self, effects: &mut Effects) -> Result<(), Error> {
        let due = self.kind.due(&self.state)?.map(|(at, _)| at).filter(|at| *at <= self.now);
        self.ring(effects)?;
        if self.timer != self.expiry && due.is_some_and(|at| self.stays_due(at)) {
            let detail = format!(
                ": `due` still names the same time after {RINGS_MAX} events of its command; let them clear or move it"
            );
            return Err(Error::Broken { rule: "the timer rings for ever".to_owned(), detail });
        }
        Ok(())
    }

    /// Rings ahead on a copy of the state, because a search hardly ever takes that many such steps in a row.
    fn stays_due(&self, at: Timestamp) -> bool {
        let ring = |state: State, count: u32| {
            let (_, command) = self.kind.due(&state).ok()?.filter(|(due, _)| *due == at)?;
            let (now, version) = (self.now + TIMER_INTERVAL_MIN * count, self.version + u64::from(count) - 1);
            let context = Context { now, key: &self.key, version, principal: "" };
            let ambient = Ambient::new(self.decisions + u128::from(count));
            match ambient.around(|| self.kind.decide(&state, &command, &context)).ok()? {
                Verdict::Accepted(accepted) if !is_tombstone(&accepted.events.last()?.event_type) => {
                    Some(accepted.state)
                }
                _ => None,
            }
        };
        (1..=RINGS_MAX).try_fold(self.state.clone(), ring).is_some()
    }
}

pub(super) fn shown(json: &Value) -> String {
    shorten(json.to_string(), SHOWN_BYTES_MAX)
}

//! Finds the events that a replay must fold. A deletion voids all events before it, unless the next event undoes it. A slice of a
//! history may end between the two, so its events then wait in the state that is passed on. Pure.

use berth_types::event::{EventBody, SUMMARY, is_beginning, is_tombstone};

use super::ScriptKind;
use crate::erased::{Error, Kind, State};

/// A state, and the events that are still to be folded onto it.
#[derive(Clone)]
pub(super) struct Pending {
    /// The kind's initial state, which this stands for until a later event undoes the deletion.
    pub(super) initial: State,
    start: State,
    events: Vec<EventBody>,
}

impl Pending {
    /// Adds a slice to the result of the slices before it. Fails if it undoes a deletion whose earlier events are gone.
    pub(super) fn resume(kind: &ScriptKind, state: &State, slice: &[EventBody]) -> Result<Self, Error> {
        let fresh = || Self { initial: kind.initial(), start: state.clone(), events: Vec::new() };
        let mut pending = state.downcast::<Self>().cloned().unwrap_or_else(fresh);

        for event in slice {
            let (is_undoing, may_be_undone) = (event.event_type == SUMMARY, pending.may_be_undone());
            if is_undoing && !may_be_undone {
                let message = "a retention has removed some of its events, so they cannot be replayed".to_owned();
                return Err(Error::StateUnreadable { kind: kind.name(), message });
            }

            let is_final = !is_undoing && is_beginning(&event.event_type, &event.data);
            if is_final || (may_be_undone && !is_undoing) {
                pending.start = kind.initial();
                pending.events.clear();
            }
            if !is_final {
                pending.events.push(event.clone());
            }
        }
        Ok(pending)
    }

    pub(super) fn may_be_undone(&self) -> bool {
        self.events.last().is_some_and(|last| is_tombstone(&last.event_type))
    }

    pub(super) fn into_state(self) -> State {
        State::new(self)
    }

    pub(super) fn into_parts(self) -> (State, Vec<EventBody>) {
        (self.start, self.events)
    }
}

//! `reminder`: rings once, at the time to which it is set. An example of a timer: [`Entity::due`] reads it from the state, so an
//! event that changes the state also moves or cancels it. Clients wait for the event `rang` in the history.

use std::convert::Infallible;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Context, Decision, Due, Entity, Timestamp};

#[derive(Clone, Copy, Debug)]
pub struct Reminder;

/// A timer that rings once, at the time to which it is set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct State {
    /// When it will ring. Absent once it has rung or was cancelled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due_at: Option<Timestamp>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum Command {
    /// Sets the time, in place of any other. It rings at once if the time is over.
    Set {
        due_at: Timestamp,
    },
    /// Keeps it from ringing. If it is not set, nothing changes.
    Cancel,
    Ring,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase")]
pub enum Event {
    Set { due_at: Timestamp },
    Cancelled,
    Rang { due_at: Timestamp, rang_at: Timestamp },
}

impl Entity for Reminder {
    const KIND: &'static str = "reminder";
    const IS_BUILT_IN: bool = true;
    const INTERNAL: &'static [&'static str] = &["ring"];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, state: &State, command: &Command, context: &Context<'_>) -> Result<Decision<Event>, Infallible> {
        Ok(match (command, state.due_at) {
            (&Command::Set { due_at }, before) if before != Some(due_at) => Decision::event(Event::Set { due_at }),
            (Command::Cancel, Some(_)) => Decision::event(Event::Cancelled),
            (Command::Ring, Some(due_at)) => Decision::event(Event::Rang { due_at, rang_at: context.now }),
            _ => Decision::no_change(),
        })
    }

    fn evolve(state: &mut State, event: &Event) {
        state.due_at = match event {
            Event::Set { due_at } => Some(*due_at),
            Event::Cancelled | Event::Rang { .. } => None,
        };
    }

    fn due(state: &State) -> Option<Due<Command>> {
        // A client may name any time in the past.
        let at = |time: Timestamp| if time.is_plausible_as_due() { time } else { Timestamp::from_micros(0) };
        state.due_at.map(|time| Due::at(at(time), Command::Ring))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EntityKey, Registry};

    /// Decides a command at time 25, and folds its events.
    fn run(state: &mut State, command: &Command) -> Vec<Event> {
        let key = EntityKey::new("reminder", "tea").unwrap();
        let context = Context { now: Timestamp::from_micros(25), key: &key, version: 0, principal: "" };
        let (events, ()) = Reminder.decide(state, command, &context).unwrap().into_parts();
        for event in &events {
            Reminder::evolve(state, event);
        }
        events
    }

    #[test]
    fn it_rings_once_for_the_last_time_set() {
        let (mut state, [first, due_at, rang_at]) = (State::default(), [10, 20, 25].map(Timestamp::from_micros));
        run(&mut state, &Command::Set { due_at: first });
        run(&mut state, &Command::Set { due_at });
        assert_eq!(run(&mut state, &Command::Set { due_at }), []);
        let due = Reminder::due(&state).unwrap();
        assert_eq!(due.at, due_at);
        assert_eq!(run(&mut state, &due.command), [Event::Rang { due_at, rang_at }]);
        assert!(Reminder::due(&state).is_none());
    }

    #[test]
    fn a_cancelled_one_is_not_due() {
        let mut state = State { due_at: Some(Timestamp::from_micros(10)) };
        assert_eq!(run(&mut state, &Command::Cancel), [Event::Cancelled]);
        assert!(Reminder::due(&state).is_none());
        assert_eq!(run(&mut state, &Command::Cancel), []);
    }

    #[test]
    fn its_name_stays_free_for_other_programs() {
        assert!(Registry::shipped().get(Reminder::KIND).is_none());
    }
}

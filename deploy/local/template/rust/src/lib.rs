//! The project's kinds. A seat is held by one guest at a time, and the hold expires unless that guest buys it.

#[cfg(test)]
mod tests;

use std::time::Duration;

use berth_node::entity::{Context, Decision, Due, Entity, Registry, Timestamp, registry, rejection_codes};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const HOLD_TIME: Duration = Duration::from_secs(20);

/// All kinds that the programs serve. Add another with `.add(Seat)?.add(Other)`.
pub fn registry() -> Result<Registry, registry::Error> {
    Registry::new().add(Seat)
}

#[derive(Debug)]
pub struct Seat;

/// `Default` is the state before the first event.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct State {
    pub guest: Option<String>,
    pub held_until: Option<Timestamp>,
    pub sold: bool,
}

/// Each variant is a URL, such as `POST /v1/entities/seat/{id}/hold`. Its fields are the body.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum Command {
    Hold {
        #[schemars(length(min = 1, max = 100))]
        guest: String,
    },
    Buy {
        #[schemars(length(min = 1, max = 100))]
        guest: String,
    },
    Expire,
}

/// Events are stored for ever, so later releases must still read them.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase")]
pub enum Event {
    Held { guest: String, until: Timestamp },
    Sold,
    Expired,
}

#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error("the seat is already held or sold")]
    Taken,
    #[error("the guest does not hold the seat")]
    NotHeld,
}

rejection_codes!(Refusal { Taken => "taken", NotHeld => "not-held" });

impl Entity for Seat {
    const KIND: &'static str = "seat";
    const REJECTIONS: &'static [&'static str] = Refusal::CODES;
    /// Clients cannot send these commands.
    const INTERNAL: &'static [&'static str] = &["expire"];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Refusal;

    /// Checks a command against the state. Berth may call it again, so it uses no I/O, clock or randomness.
    fn decide(&self, state: &State, command: &Command, context: &Context<'_>) -> Result<Decision<Event>, Refusal> {
        // A timer can be late, so the time decides whether a hold still counts.
        let holder = state.guest.as_ref().filter(|_| state.held_until.is_some_and(|until| context.now < until));
        let event = match command {
            Command::Hold { .. } if state.sold || holder.is_some() => return Err(Refusal::Taken),
            Command::Hold { guest } => Event::Held { guest: guest.clone(), until: context.now + HOLD_TIME },
            Command::Buy { guest } if holder != Some(guest) => return Err(Refusal::NotHeld),
            Command::Buy { .. } => Event::Sold,
            Command::Expire => Event::Expired,
        };
        Ok(Decision::event(event))
    }

    /// Applies one event to the state.
    fn evolve(state: &mut State, event: &Event) {
        match event {
            Event::Held { guest, until } => (state.guest, state.held_until) = (Some(guest.clone()), Some(*until)),
            Event::Sold => (state.sold, state.held_until) = (true, None),
            Event::Expired => *state = State::default(),
        }
    }

    /// The timer follows from the state, so a purchase cancels it.
    fn due(state: &State) -> Option<Due<Command>> {
        state.held_until.map(|until| Due::at(until, Command::Expire))
    }
}

//! `seat`: one seat of one show, which a guest holds for some minutes. It is then bought, or a timer frees it.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use berth_node::entity::{Context, Decision, Due, Entity, Timestamp, rejection_codes};

/// Settings for `decide`, which are the same for all seats.
#[derive(Clone, Copy, Debug)]
pub struct Seat {
    /// How long a hold lasts.
    pub hold_minutes: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct State {
    pub held: Option<Hold>,
    pub sold_to: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Hold {
    pub guest: String,
    /// From this time on the seat is free again.
    pub until: Timestamp,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum Command {
    /// Holds the seat, or holds it longer for the same guest.
    Hold { guest: String },
    /// Sells the seat to the guest who holds it.
    Buy { guest: String },
    /// Gives the seat back. A seat that nobody holds is not changed.
    Release { guest: String },
    /// Frees the seat at the end of a hold. The timer runs it.
    Expire,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase")]
pub enum Event {
    /// Carries the end of the hold, so that folding needs neither clock nor settings.
    Held {
        guest: String,
        until: Timestamp,
    },
    Sold {
        guest: String,
    },
    Released,
    Expired,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Reply {
    pub held_until: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the seat is sold")]
    Sold,
    #[error("somebody else holds the seat until {0}")]
    HeldByAnother(Timestamp),
    #[error("the guest does not hold the seat, or not any more")]
    NotHeld,
}

impl Entity for Seat {
    const KIND: &'static str = "seat";
    const INTERNAL: &'static [&'static str] = &["expire"];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = Reply;
    type Rejection = Refusal;

    fn decide(
        &self,
        state: &State,
        command: &Command,
        context: &Context<'_>,
    ) -> Result<Decision<Event, Reply>, Refusal> {
        if state.sold_to.is_some() {
            return Err(Refusal::Sold);
        }
        // The timer may be late, so the end of the hold is checked here too.
        let hold = state.held.as_ref().filter(|hold| context.now < hold.until);
        let none = Reply { held_until: None };
        match (command, hold) {
            (Command::Hold { guest }, Some(hold)) if hold.guest != *guest => Err(Refusal::HeldByAnother(hold.until)),
            (Command::Hold { guest }, _) => {
                let until = context.now + Duration::from_mins(self.hold_minutes.into());
                let event = Event::Held { guest: guest.clone(), until };
                Ok(Decision::event(event).reply(Reply { held_until: Some(until) }))
            }
            (Command::Buy { guest }, Some(hold)) if hold.guest == *guest => {
                Ok(Decision::event(Event::Sold { guest: guest.clone() }).reply(none))
            }
            (Command::Buy { .. }, _) => Err(Refusal::NotHeld),
            (Command::Release { guest }, Some(hold)) if hold.guest != *guest => Err(Refusal::NotHeld),
            (Command::Release { .. }, Some(_)) => Ok(Decision::event(Event::Released).reply(none)),
            (Command::Expire, None) if state.held.is_some() => Ok(Decision::event(Event::Expired).reply(none)),
            (Command::Release { .. }, None) | (Command::Expire, _) => Ok(Decision::no_change().reply(none)),
        }
    }

    fn evolve(state: &mut State, event: &Event) {
        match event {
            Event::Held { guest, until } => state.held = Some(Hold { guest: guest.clone(), until: *until }),
            Event::Sold { guest } => *state = State { held: None, sold_to: Some(guest.clone()) },
            Event::Released | Event::Expired => state.held = None,
        }
    }

    fn due(state: &State) -> Option<Due<Command>> {
        state.held.as_ref().map(|hold| Due::at(hold.until, Command::Expire))
    }
}

rejection_codes!(Refusal { Sold => "sold", HeldByAnother => "held-by-another", NotHeld => "not-held" });

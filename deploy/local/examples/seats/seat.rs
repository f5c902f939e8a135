//! A seat that a guest holds for a while, and then buys or loses. Commands on one entity run one after another, so two guests
//! never get the same seat.

use std::time::Duration;

use berth_node::entity::{Context, Decision, Due, Entity, Timestamp, rejection_codes};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(crate) struct Seat;

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "status", rename_all = "kebab-case")]
pub(crate) enum State {
    #[default]
    Free,
    Held {
        guest: String,
        until: Timestamp,
    },
    Sold {
        guest: String,
    },
}

/// Guests name themselves here. A real shop would take `context.principal`, which comes from the caller's credential.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Command {
    /// Holds a free seat for some seconds.
    Hold {
        #[schemars(length(min = 1, max = 40))]
        guest: String,
        #[schemars(range(min = 1, max = 600))]
        seconds: u32,
    },
    /// Frees a seat that the guest holds.
    Release {
        guest: String,
    },
    /// Buys a seat that the guest holds.
    Buy {
        guest: String,
    },
    Expire,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Event {
    Held { guest: String, until: Timestamp },
    Released,
    Expired,
    Sold { guest: String },
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("the seat is already held or sold")]
    Taken,
    #[error("the guest does not hold the seat; the hold may have expired")]
    NotHeld,
}

rejection_codes!(Refusal { Taken => "taken", NotHeld => "not-held" });

impl Entity for Seat {
    const KIND: &'static str = "seat";
    const REJECTIONS: &'static [&'static str] = Refusal::CODES;
    const INTERNAL: &'static [&'static str] = &["expire"];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Refusal;

    fn decide(&self, state: &State, command: &Command, context: &Context<'_>) -> Result<Decision<Event>, Refusal> {
        // A timer can be late, for example during a failover, so the time decides whether a hold still counts.
        let holder = match state {
            State::Held { guest, until } if context.now < *until => Some(guest),
            _ => None,
        };
        Ok(Decision::event(match command {
            Command::Hold { .. } if holder.is_some() || matches!(state, State::Sold { .. }) => {
                return Err(Refusal::Taken);
            }
            Command::Hold { guest, seconds } => {
                Event::Held { guest: guest.clone(), until: context.now + Duration::from_secs((*seconds).into()) }
            }
            Command::Release { guest } | Command::Buy { guest } if holder != Some(guest) => {
                return Err(Refusal::NotHeld);
            }
            Command::Release { .. } => Event::Released,
            Command::Buy { guest } => Event::Sold { guest: guest.clone() },
            Command::Expire => Event::Expired,
        }))
    }

    fn evolve(state: &mut State, event: &Event) {
        *state = match event {
            Event::Held { guest, until } => State::Held { guest: guest.clone(), until: *until },
            Event::Sold { guest } => State::Sold { guest: guest.clone() },
            Event::Released | Event::Expired => State::Free,
        };
    }

    /// The timer follows from the state, so a purchase cancels it, and it survives restarts.
    fn due(state: &State) -> Option<Due<Command>> {
        match state {
            State::Held { until, .. } => Some(Due::at(*until, Command::Expire)),
            State::Free | State::Sold { .. } => None,
        }
    }
}

#[test]
fn a_hold_keeps_others_out_until_it_expires() {
    use berth_node::entity::testing::Scenario;

    let hold = |guest: &str| Command::Hold { guest: guest.into(), seconds: 60 };
    let buy = |guest: &str| Command::Buy { guest: guest.into() };
    Scenario::new(Seat)
        .when_command(hold("ann"))
        .when_command(hold("bob"))
        .then_rejected("taken")
        .when_command(buy("bob"))
        .then_rejected("not-held")
        .when_time_passes(Duration::from_secs(60))
        .then_events([Event::Expired])
        .when_command(buy("ann"))
        .then_rejected("not-held")
        .when_command(hold("bob"))
        .when_command(buy("bob"))
        .then_no_timer()
        .when_command(hold("ann"))
        .then_rejected("taken")
        .then_state(State::Sold { guest: "bob".into() });
}

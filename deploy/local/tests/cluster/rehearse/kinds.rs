//! Releases of the kind `counter`. The first writes the data, and reads it as the program `berth` does.

use std::convert::Infallible;
use std::marker::PhantomData;
use std::time::Duration;

use berth_node::entity::kinds::{Reminder, reminder};
use berth_node::entity::{
    Allow, Call, CallResult, Context, Decision, Due, Entity, Message, Outcome, Retention, Timestamp, Who,
};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub(super) const SAME: u8 = 0;
pub(super) const PANICS: u8 = 1;
pub(super) const GROWS: u8 = 2;
pub(super) const DOUBLES: u8 = 3;
/// Doubles and has a timer, with a new state version.
pub(super) const RAISED: u8 = 4;
/// The same, without `upcast_state`.
pub(super) const RAISED_ONLY: u8 = 5;
pub(super) const RINGS: u8 = 6;
pub(super) const SHOWS: u8 = 7;
pub(super) const EXPIRES: u8 = 8;

pub(super) struct Counter<const CHANGE: u8, C = Command, E = Event>(pub(super) PhantomData<(C, E)>);

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(super) struct State {
    value: i64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    padding: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(super) enum Command {
    /// Adds 1 so many times.
    Count {
        times: usize,
    },
    /// Adds to another counter tomorrow, and calls an endpoint that is not configured.
    Promise,
    Add {
        by: i64,
    },
    Kept {
        outcome: Outcome,
    },
    Called {
        result: CallResult,
    },
    Reset,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
#[expect(dead_code, reason = "it is only decoded")]
pub(super) enum OtherCommand {
    Add { by: i64, reason: String },
    Reset,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Event {
    Added { by: i64 },
    Reset,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(super) enum OtherEvent {
    Added { amount: i64 },
    Cleared,
}

/// Gives the kind another shape.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(super) enum WiderEvent {
    Added {
        by: i64,
        #[serde(default)]
        bonus: i64,
    },
    Reset,
}

impl Events for WiderEvent {
    fn amount(&self) -> Option<i64> {
        if let Self::Added { by, bonus } = self { Some(by + bonus) } else { None }
    }
}

pub(super) trait Commands: DeserializeOwned + JsonSchema + Send + Sync + 'static {
    const RESET: Self;
    /// Those that the counter of `berth` lacks, so that clients gain none.
    const INTERNAL: &'static [&'static str] = &[];
}

pub(super) trait Events: Serialize + DeserializeOwned + JsonSchema + Send + Sync + 'static {
    /// `None` resets the counter.
    fn amount(&self) -> Option<i64>;
}

impl Commands for Command {
    const INTERNAL: &'static [&'static str] = &["count", "promise", "kept", "called"];
    const RESET: Self = Self::Reset;
}

impl Commands for OtherCommand {
    const RESET: Self = Self::Reset;
}

impl Events for Event {
    fn amount(&self) -> Option<i64> {
        if let Self::Added { by } = self { Some(*by) } else { None }
    }
}

impl Events for OtherEvent {
    fn amount(&self) -> Option<i64> {
        if let Self::Added { amount } = self { Some(*amount) } else { None }
    }
}

/// The release that writes the data.
pub(super) struct Writer;

impl Entity for Writer {
    const KIND: &'static str = "counter";
    const RETENTION: Retention = Retention::Last(2500);
    const ENDPOINTS: &'static [&'static str] = &["bank"];
    const INTERNAL: &'static [&'static str] = &["called"];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, _: &State, command: &Command, context: &Context<'_>) -> Result<Decision<Event>, Infallible> {
        let message = Message::new("counter", "later", "add", json!({ "by": 424_242 })).answer("kept");
        let call = Call::get("bank", "/").within(Duration::from_hours(20)).answer("called", json!({}));
        Ok(match command {
            Command::Count { times } => Decision::events((0..*times).map(|_| Event::Added { by: 1 })),
            Command::Promise => Decision::event(Event::Added { by: 1 })
                .send(message.at(context.now + Duration::from_hours(24)))
                .call(call),
            Command::Add { by } => Decision::event(Event::Added { by: *by }),
            Command::Kept { outcome } => panic!("{outcome:?} is early"),
            Command::Called { result } => panic!("{result:?} is early"),
            Command::Reset => Decision::event(Event::Reset),
        })
    }

    fn evolve(state: &mut State, event: &Event) {
        Counter::<SAME>::evolve(state, event);
    }
}

impl<const CHANGE: u8, C: Commands, E: Events> Entity for Counter<CHANGE, C, E> {
    const KIND: &'static str = "counter";
    const STATE_VERSION: u32 = matches!(CHANGE, RAISED | RAISED_ONLY) as u32;
    const INTERNAL: &'static [&'static str] = C::INTERNAL;
    const ACCESS: &'static [Allow] = if CHANGE == SHOWS { &[Allow::read(Who::Anyone)] } else { &[] };
    const SHOWN_STATE: &'static [&'static str] = &["value"];
    const SHOWN_EVENTS: &'static [&'static str] = if CHANGE == SHOWS { &["reset"] } else { &[] };
    type State = State;
    type Command = C;
    type Event = E;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, _: &State, _: &C, _: &Context<'_>) -> Result<Decision<E>, Infallible> {
        panic!("a rehearsal decides nothing")
    }

    fn evolve(state: &mut State, event: &E) {
        let factor = if matches!(CHANGE, DOUBLES | RAISED | RAISED_ONLY) { 2 } else { 1 };
        state.value = event.amount().map_or(0, |amount| state.value + factor * amount);
        match (CHANGE, event.amount()) {
            (PANICS, Some(amount @ 1000..)) => panic!("{amount} is too much"),
            (GROWS, Some(1000..)) => state.padding = "x".repeat(1 << 20),
            _ => {}
        }
    }

    fn expires_at(_: &State) -> Option<Timestamp> {
        (CHANGE == EXPIRES).then(|| "2001-01-01T00:00:00Z".parse().unwrap())
    }

    fn due(state: &State) -> Option<Due<C>> {
        let rings = matches!(CHANGE, RINGS | RAISED) && state.value > 100_000;
        rings.then(|| Due::at("2200-01-01T00:00:00Z".parse().unwrap(), C::RESET))
    }

    fn upcast_state(_: u32, state: &Value) -> Option<State> {
        (CHANGE == RAISED).then(|| State { value: 2 * state["value"].as_i64().unwrap(), padding: String::new() })
    }
}

/// A `reminder` that rings in another year than 2200, or never for the year 0. Those in the past raise the state version.
pub(super) struct Moved<const YEAR: u16>;

impl<const YEAR: u16> Entity for Moved<YEAR> {
    const KIND: &'static str = "reminder";
    const STATE_VERSION: u32 = (YEAR < 2000) as u32;
    const INTERNAL: &'static [&'static str] = Reminder::INTERNAL;
    type State = reminder::State;
    type Command = reminder::Command;
    type Event = reminder::Event;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, _: &Self::State, _: &Self::Command, _: &Context<'_>) -> Result<Decision<Self::Event>, Infallible> {
        panic!("a rehearsal decides nothing")
    }

    fn evolve(state: &mut Self::State, event: &Self::Event) {
        Reminder::evolve(state, event);
    }

    fn due(state: &Self::State) -> Option<Due<Self::Command>> {
        let time = format!("{YEAR}-01-01T00:00:00Z");
        state.due_at.filter(|_| YEAR > 0).map(|_| Due::at(time.parse().unwrap(), reminder::Command::Ring))
    }
}

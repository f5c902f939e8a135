//! `permit`: the kind of the simulation that expires, and the promises about it.

use std::convert::Infallible;
use std::time::Duration;

use berth_node::entity::{Context, Decision, Entity, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub const KIND: &str = "permit";

pub(crate) const STAYS_EXPIRED: &str = "an entity that was seen expired stays so";
pub(crate) const ON_TIME: &str = "entities expire on time";

/// It replies with the microseconds that the former permit had left, or with nothing if there was none.
#[derive(Clone, Copy, Debug)]
pub struct Permit;

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Command {
    Issue { millis: u64 },
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Event {
    Issued { until: Timestamp },
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct State {
    until: Option<Timestamp>,
}

impl Entity for Permit {
    const KIND: &'static str = KIND;

    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = Option<u64>;
    type Rejection = Infallible;

    fn decide(
        &self,
        state: &State,
        Command::Issue { millis }: &Command,
        context: &Context<'_>,
    ) -> Result<Decision<Event, Option<u64>>, Infallible> {
        let left = state.until.map(|until| until.as_micros().saturating_sub(context.now.as_micros()));
        Ok(Decision::event(Event::Issued { until: context.now + Duration::from_millis(*millis) }).reply(left))
    }

    fn evolve(state: &mut State, Event::Issued { until }: &Event) {
        state.until = Some(*until);
    }

    fn expires_at(state: &State) -> Option<Timestamp> {
        state.until
    }
}

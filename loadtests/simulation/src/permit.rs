//! `permit`: the kind of the simulation that expires, and the promises about it.

use std::convert::Infallible;
use std::time::Duration;

use berth_node::entity::{CallResult, Context, Decision, Entity, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::payer::{Charge, Order};
use crate::provider::ENDPOINT;

pub const KIND: &str = "permit";

pub(crate) const STAYS_EXPIRED: &str = "an entity that was seen expired stays so";
pub(crate) const ON_TIME: &str = "entities expire on time";
pub(crate) const KEEPS_RESULTS: &str = "no expiry drops the result of a call";

/// It replies with the microseconds that the former permit had left, or with nothing if there was none. A permit that
/// waits for the result of a call has a microsecond left at least.
#[derive(Clone, Copy, Debug)]
pub struct Permit;

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Command {
    Issue { millis: u64, order: Option<Order> },
    Charged { charge: Charge, result: CallResult },
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Event {
    Issued { until: Timestamp, calls: u64 },
    Charged { charge: Charge, result: CallResult },
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct State {
    until: Option<Timestamp>,
    pending_calls: u64,
}

impl Entity for Permit {
    const KIND: &'static str = KIND;
    const ENDPOINTS: &'static [&'static str] = &[ENDPOINT];
    const INTERNAL: &'static [&'static str] = &["charged"];

    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = Option<u64>;
    type Rejection = Infallible;

    fn decide(
        &self,
        state: &State,
        command: &Command,
        context: &Context<'_>,
    ) -> Result<Decision<Event, Option<u64>>, Infallible> {
        let left = state.until.map(|until| until.as_micros().saturating_sub(context.now.as_micros()));
        let left = left.map(|micros| micros.max(state.pending_calls.min(1)));

        Ok(match command {
            Command::Issue { millis, order } => {
                let (until, calls) = (context.now + Duration::from_millis(*millis), order.is_some().into());
                let call = order.map(|order| Charge { order, decided: context.now }.call());
                call.into_iter().fold(Decision::event(Event::Issued { until, calls }).reply(left), Decision::call)
            }
            Command::Charged { charge, result } => {
                Decision::event(Event::Charged { charge: *charge, result: result.clone() }).reply(left)
            }
        })
    }

    fn evolve(state: &mut State, event: &Event) {
        match event {
            Event::Issued { until, calls } => {
                *state = State { until: Some(*until), pending_calls: state.pending_calls + calls };
            }
            Event::Charged { .. } => state.pending_calls = state.pending_calls.saturating_sub(1),
        }
    }

    fn expires_at(state: &State) -> Option<Timestamp> {
        state.until
    }
}

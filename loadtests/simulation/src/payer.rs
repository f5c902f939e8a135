//! `payer`: a kind of the simulation that calls the [`provider`](crate::provider), and keeps its calls and their results. It
//! refuses no result, so one that comes twice, or for a call that it has not made, shows in its state.

use std::convert::Infallible;
use std::time::Duration;

use berth_node::entity::{Call, CallResult, Context, Decision, Entity, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::provider::ENDPOINT;

#[derive(Clone, Copy, Debug)]
pub struct Payer;

/// A client's request for a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Order {
    /// Unique in a run.
    pub number: u64,
    pub within_millis: u64,
    pub fate: Fate,
}

/// What is known beforehand about the end of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Fate {
    /// It may get any result.
    Open,
    /// Its deadline is long after the run, so it must get a response.
    Answered,
    /// The provider always fails it, so it must end at its deadline.
    Expires,
    /// A recovery loses its commit.
    Lost,
}

/// The body of a call. It has the time of the decision, which tells apart two decisions of one order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Charge {
    pub order: Order,
    pub decided: Timestamp,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct State {
    pub charges: Vec<Charge>,
    pub results: Vec<(Charge, CallResult)>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Command {
    Pay { orders: Vec<Order> },
    Charged { charge: Charge, result: CallResult },
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Event {
    Charging { charges: Vec<Charge> },
    Charged { charge: Charge, result: CallResult },
}

impl Entity for Payer {
    const KIND: &'static str = "payer";
    const ENDPOINTS: &'static [&'static str] = &[ENDPOINT];
    const INTERNAL: &'static [&'static str] = &["charged"];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, _: &State, command: &Command, context: &Context<'_>) -> Result<Decision<Event>, Infallible> {
        Ok(match command {
            Command::Pay { orders } => {
                let charges: Vec<_> =
                    orders.iter().map(|order| Charge { order: *order, decided: context.now }).collect();
                let decision = Decision::event(Event::Charging { charges: charges.clone() });
                charges.iter().map(Charge::call).fold(decision, Decision::call)
            }
            Command::Charged { charge, result } => {
                Decision::event(Event::Charged { charge: *charge, result: result.clone() })
            }
        })
    }

    fn evolve(state: &mut State, event: &Event) {
        match event {
            Event::Charging { charges } => state.charges.extend(charges),
            Event::Charged { charge, result } => state.results.push((*charge, result.clone())),
        }
    }
}

impl Charge {
    pub fn deadline(&self) -> Timestamp {
        self.decided + Duration::from_millis(self.order.within_millis)
    }

    /// True for half of the calls that may get any result.
    pub fn is_at_most_once(&self) -> bool {
        self.order.fate == Fate::Open && self.order.number.is_multiple_of(2)
    }

    pub(crate) fn call(&self) -> Call {
        let call = Call::post(ENDPOINT, "/charges", json!(self))
            .within(Duration::from_millis(self.order.within_millis))
            .answer("charged", json!({ "charge": self }));
        if self.is_at_most_once() { call.at_most_once() } else { call }
    }
}

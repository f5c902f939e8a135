//! The mistakes. Each changes one thing about a kind of the shop, and takes the rest from it.

use std::collections::BTreeMap;
use std::time::Duration;

use berth_node::entity::{
    Allow, CallResult, Context, Decision, Due, Entity, Index, Outcome, Rejection, Timestamp, Unique,
};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::kinds::customer::{self, Customer};
use crate::kinds::order::{self, Order, Status};

/// A kind with a mistake. It is only rehearsed, so it rejects every command.
pub(crate) struct Faulty<M>(pub(crate) M);

type StateOf<M> = <<M as Mistake>::Kind as Entity>::State;
type EventOf<M> = <<M as Mistake>::Kind as Entity>::Event;

pub(crate) trait Mistake: Send + Sync + 'static {
    type Kind: Entity;
    type Command: DeserializeOwned + JsonSchema + Send + Sync + 'static;
    type Event: Serialize + DeserializeOwned + JsonSchema + Send + Sync + 'static;
    const SHOWN_STATE: &'static [&'static str] = Self::Kind::SHOWN_STATE;

    /// The event that the shop's own `evolve` gets.
    fn applied(event: &Self::Event) -> EventOf<Self> {
        serde_json::from_value(json!(event)).expect("the shop has this event")
    }

    fn due(_: &StateOf<Self>) -> Option<Due<Self::Command>> {
        None
    }
}

/// `card` becomes `token` in the event `placed`.
pub(crate) struct RenamedField;

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum EventWithToken {
    Placed { customer: String, token: String },
    Listed(BTreeMap<String, u8>),
    Reserved(u64),
    Moved { to: Status },
    Failed { to: Status, reason: String },
}

impl Mistake for RenamedField {
    type Kind = Order;
    type Command = order::Command;
    type Event = EventWithToken;

    fn applied(event: &EventWithToken) -> order::Event {
        match event {
            EventWithToken::Placed { customer, token } => {
                order::Event::Placed { customer: customer.clone(), card: token.clone() }
            }
            other => serde_json::from_value(json!(other)).expect("the shop has this event"),
        }
    }
}

/// The event `failed` is gone.
pub(crate) struct RemovedEvent;

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum EventWithoutFailed {
    Placed { customer: String, card: String },
    Listed(BTreeMap<String, u8>),
    Reserved(u64),
    Moved { to: Status },
}

impl Mistake for RemovedEvent {
    type Kind = Order;
    type Command = order::Command;
    type Event = EventWithoutFailed;
}

/// `evolve` rounds each price to five cents, and the state version stays.
pub(crate) struct Rounding;

impl Mistake for Rounding {
    type Kind = Order;
    type Command = order::Command;
    type Event = order::Event;

    fn applied(event: &order::Event) -> order::Event {
        if let order::Event::Reserved(cents) = event {
            order::Event::Reserved((cents + 2) / 5 * 5)
        } else {
            event.clone()
        }
    }
}

/// The message `refund`, which an order sends to itself for later, needs a new field.
pub(crate) struct MessageBody;

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
#[expect(dead_code, reason = "it is only decoded")]
pub(crate) enum CommandWithAttempt {
    Checkout { card: String, customer: Option<String> },
    Confirmed { outcome: Outcome },
    Listed { outcome: Outcome },
    Reserved { outcome: Outcome },
    Charged { result: CallResult },
    Inquired { result: CallResult },
    Refunded { result: CallResult },
    Refund { attempt: u32 },
}

impl Mistake for MessageBody {
    type Kind = Order;
    type Command = CommandWithAttempt;
    type Event = order::Event;
}

/// A customer who has not verified the address is called a day later, and the state version stays.
pub(crate) struct NewTimer;

impl Mistake for NewTimer {
    type Kind = Customer;
    type Command = customer::Command;
    type Event = customer::Event;

    fn due(customer: &customer::State) -> Option<Due<customer::Command>> {
        let customer = json!(customer);
        let mailed: Timestamp = customer["mailed"].as_str()?.parse().ok()?;
        (customer["status"] == "pending")
            .then(|| Due::at(mailed + Duration::from_hours(24), customer::Command::Confirm))
    }
}

/// Customers see the code that they should get only by mail.
pub(crate) struct ShownSecret;

impl Mistake for ShownSecret {
    type Kind = Customer;
    type Command = customer::Command;
    type Event = customer::Event;
    const SHOWN_STATE: &'static [&'static str] = &["status", "email", "code"];
}

#[derive(Debug, thiserror::Error)]
#[error("this release is only for rehearsals")]
pub(crate) struct NotServed;

impl Rejection for NotServed {
    fn code(&self) -> &'static str {
        "not-served"
    }
}

impl<M: Mistake> Entity for Faulty<M> {
    const KIND: &'static str = M::Kind::KIND;
    const STATE_VERSION: u32 = M::Kind::STATE_VERSION;
    const INTERNAL: &'static [&'static str] = M::Kind::INTERNAL;
    const INDEXES: &'static [Index] = M::Kind::INDEXES;
    const UNIQUE: &'static [Unique] = M::Kind::UNIQUE;
    const ACCESS: &'static [Allow] = M::Kind::ACCESS;
    const SHOWN_STATE: &'static [&'static str] = M::SHOWN_STATE;
    const SHOWN_EVENTS: &'static [&'static str] = M::Kind::SHOWN_EVENTS;
    const SHOWN_PAST: bool = M::Kind::SHOWN_PAST;
    type State = StateOf<M>;
    type Command = M::Command;
    type Event = M::Event;
    type Reply = ();
    type Rejection = NotServed;

    fn decide(&self, _: &Self::State, _: &M::Command, _: &Context<'_>) -> Result<Decision<M::Event>, NotServed> {
        Err(NotServed)
    }

    fn evolve(state: &mut Self::State, event: &M::Event) {
        M::Kind::evolve(state, &M::applied(event));
    }

    fn due(state: &Self::State) -> Option<Due<M::Command>> {
        M::due(state)
    }
}

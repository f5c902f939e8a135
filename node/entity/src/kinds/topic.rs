//! `topic`: passes on what is published to the entities that have subscribed. An example of publish and subscribe between
//! entities; clients follow its history instead. Events are kept, so very busy topics belong into a message broker.

use std::collections::BTreeMap;
use std::ops::Bound;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{Context, Decision, Entity, Message, Outcome, rejection_codes};

/// Limit on subscribers, because the state has at most 1 MiB.
pub const SUBSCRIBERS_MAX: usize = 10_000;
/// Subscribers to whom one record sends. The topic sends itself a message to go on. Pages do not shrink for large data, or a
/// small publication would overtake a large one.
const PAGE: usize = 500;

#[derive(Clone, Copy, Debug)]
pub struct Topic;

/// Passes on what is published to the entities that have subscribed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct State {
    /// The command that each subscriber, such as `cart/alice`, wants to be called with.
    pub subscribers: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum Command {
    /// Sends `data` to all subscribers.
    Publish {
        data: Value,
    },
    /// Has this command of the sender called with everything that is published from now on. Its fields are `topic` and `data`.
    Subscribe {
        command: String,
    },
    Unsubscribe {},
    /// Goes on after this subscriber.
    Forward {
        data: Value,
        after: String,
    },
    /// A subscriber's answer to a publication. One that was deleted or erased loses its subscription.
    Delivered {
        outcome: Outcome,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase")]
pub enum Event {
    Published {
        data: Value,
    },
    /// The subscribers after this one were sent the data published last.
    Forwarded {
        after: String,
    },
    Subscribed {
        subscriber: String,
        command: String,
    },
    Unsubscribed {
        subscriber: String,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("only entities can subscribe, by sending this command as a message")]
    NoEntity,
    #[error("the topic has reached its limit of subscribers")]
    Full,
}

impl Entity for Topic {
    const KIND: &'static str = "topic";
    const IS_BUILT_IN: bool = true;
    const REJECTIONS: &'static [&'static str] = Refusal::CODES;
    const INTERNAL: &'static [&'static str] = &["subscribe", "unsubscribe", "forward", "delivered"];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Refusal;

    fn decide(&self, state: &State, command: &Command, context: &Context<'_>) -> Result<Decision<Event>, Refusal> {
        let sender = || context.principal.strip_prefix("entity:").map(str::to_owned).ok_or(Refusal::NoEntity);
        match command {
            Command::Publish { data } => {
                let published = Decision::event(Event::Published { data: data.clone() });
                Ok(send_page(state, published, data, "", context))
            }
            Command::Forward { data, after } => {
                let forwarded = Decision::event(Event::Forwarded { after: after.clone() });
                Ok(send_page(state, forwarded, data, after, context))
            }
            Command::Subscribe { command } => {
                let subscriber = sender()?;
                match state.subscribers.get(&subscriber) {
                    Some(known) if known == command => Ok(Decision::no_change()),
                    None if state.subscribers.len() >= SUBSCRIBERS_MAX => Err(Refusal::Full),
                    _ => Ok(Decision::event(Event::Subscribed { subscriber, command: command.clone() })),
                }
            }
            Command::Delivered { outcome } if !is_gone(outcome) => Ok(Decision::no_change()),
            Command::Unsubscribe {} | Command::Delivered { .. } => {
                let subscriber = sender()?;
                let is_known = state.subscribers.contains_key(&subscriber);
                Ok(if is_known { Decision::event(Event::Unsubscribed { subscriber }) } else { Decision::no_change() })
            }
        }
    }

    fn evolve(state: &mut State, event: &Event) {
        match event {
            Event::Published { .. } | Event::Forwarded { .. } => {}
            Event::Subscribed { subscriber, command } => {
                state.subscribers.insert(subscriber.clone(), command.clone());
            }
            Event::Unsubscribed { subscriber } => drop(state.subscribers.remove(subscriber)),
        }
    }
}

fn is_gone(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Rejected(code) if code == "not-found")
}

/// Sends `data` to the next subscribers after this one.
fn send_page(
    state: &State,
    decision: Decision<Event>,
    data: &Value,
    after: &str,
    context: &Context<'_>,
) -> Decision<Event> {
    let topic = context.key.id();
    let following = || state.subscribers.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
    let body = json!({ "topic": topic, "data": data });
    let sent = following().take(PAGE).fold(decision, |decision, (subscriber, command)| {
        let (kind, id) = subscriber.split_once('/').unwrap_or_default();
        // Unchecked, or one subscriber that refuses the data would keep it from all. Without an answer, such a message
        // would be parked, and all later publications to that subscriber would wait behind it.
        decision.send(Message::new(kind, id, command, body.clone()).if_exists().unchecked().answer("delivered"))
    });
    match following().nth(PAGE - 1) {
        Some((last, _)) if following().nth(PAGE).is_some() => {
            sent.send(Message::new("topic", topic, "forward", json!({ "data": data, "after": last })))
        }
        _ => sent,
    }
}

rejection_codes!(Refusal { NoEntity => "no-entity", Full => "full" });

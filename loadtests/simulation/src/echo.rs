//! `echo`: a kind of the simulation whose replies are so long that each idempotency key takes a page of the store. Few commands
//! then stand for a busy entity.

use std::convert::Infallible;

use berth_node::entity::{Context, Decision, Entity};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The word that every reply repeats.
pub const SECRET: &str = "secret";

#[derive(Clone, Copy, Debug)]
pub struct Echo;

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct State {
    pub calls: u64,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Command {
    Call,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Event {
    Called,
}

impl Entity for Echo {
    const KIND: &'static str = "echo";
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = String;
    type Rejection = Infallible;

    fn decide(&self, _: &State, _: &Command, _: &Context<'_>) -> Result<Decision<Event, String>, Infallible> {
        Ok(Decision::event(Event::Called).reply(SECRET.repeat(350)))
    }

    fn evolve(state: &mut State, _: &Event) {
        state.calls += 1;
    }
}

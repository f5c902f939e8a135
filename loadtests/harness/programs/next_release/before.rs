//! `stock` in its first release: how many pieces of an article are there.

use std::convert::Infallible;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use berth_node::entity::{Context, Decision, Entity};

#[derive(Clone, Copy, Debug)]
pub struct Stock;

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct State {
    pub pieces: u64,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Command {
    Receive { pieces: u32 },
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Event {
    Received {
        pieces: u32,
    },
    /// Written by the next release. This one can fold it already, so that both may run side by side, and this one again later.
    Delivered {
        pieces: u32,
    },
}

impl Entity for Stock {
    const KIND: &'static str = "stock";
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, _state: &State, command: &Command, _context: &Context<'_>) -> Result<Decision<Event>, Infallible> {
        let Command::Receive { pieces } = command;
        Ok(Decision::event(Event::Received { pieces: *pieces }))
    }

    fn evolve(state: &mut State, event: &Event) {
        let (Event::Received { pieces } | Event::Delivered { pieces }) = event;
        state.pieces += u64::from(*pieces);
    }
}

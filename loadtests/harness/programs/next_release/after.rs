//! `stock` in its next release: it also knows how much came from whom.

use std::collections::BTreeMap;
use std::convert::Infallible;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use berth_node::entity::{Context, Decision, Entity};

#[derive(Clone, Copy, Debug)]
pub struct Stock;

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct State {
    pub pieces: u64,
    pub suppliers: BTreeMap<String, u64>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Command {
    Receive {
        pieces: u32,
        #[serde(default = "unknown")]
        supplier: String,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Event {
    Delivered { pieces: u32, supplier: String },
}

fn unknown() -> String {
    "unknown".to_owned()
}

impl Entity for Stock {
    const KIND: &'static str = "stock";
    /// Stored states of the first release have no suppliers. With another version they are folded anew from all events.
    const STATE_VERSION: u32 = 1;
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, _state: &State, command: &Command, _context: &Context<'_>) -> Result<Decision<Event>, Infallible> {
        let Command::Receive { pieces, supplier } = command;
        Ok(Decision::event(Event::Delivered { pieces: *pieces, supplier: supplier.clone() }))
    }

    fn evolve(state: &mut State, event: &Event) {
        let Event::Delivered { pieces, supplier } = event;
        state.pieces += u64::from(*pieces);
        *state.suppliers.entry(supplier.clone()).or_default() += u64::from(*pieces);
    }

    /// The first release wrote `received`.
    fn upcast(event_type: &str, data: &Value) -> Option<Event> {
        let pieces = u32::try_from(data.get("pieces")?.as_u64()?).ok()?;
        (event_type == "received").then(|| Event::Delivered { pieces, supplier: unknown() })
    }
}

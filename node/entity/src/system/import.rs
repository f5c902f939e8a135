//! `berth-import`: the ledger in which `berth-connect` notes the lines of a file that it has sent. Only that program interprets a
//! ledger, so that its layout can change without an update of the nodes.

use std::convert::Infallible;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Context, Decision, Entity, Retention};

/// The kind. Nodes add it by themselves if they keep a feed. Its state is the last stored ledger.
#[derive(Clone, Copy, Debug)]
pub struct Import;

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Command {
    /// Replaces the ledger. It always raises the version, by which an importer fences the previous one.
    Store { ledger: Value },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Event {
    Stored { ledger: Value },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Reply {
    /// The caller's name. Sequence numbers count per caller, so only the same one can finish an interrupted import.
    pub caller: String,
}

impl Entity for Import {
    const KIND: &'static str = "berth-import";
    const IS_BUILT_IN: bool = true;
    const RETENTION: Retention = Retention::Last(1);
    type State = Value;
    type Command = Command;
    type Event = Event;
    type Reply = Reply;
    type Rejection = Infallible;

    fn decide(
        &self,
        _state: &Value,
        Command::Store { ledger }: &Command,
        context: &Context<'_>,
    ) -> Result<Decision<Event, Reply>, Infallible> {
        let reply = Reply { caller: context.principal.to_owned() };
        Ok(Decision::event(Event::Stored { ledger: ledger.clone() }).reply(reply))
    }

    fn evolve(state: &mut Value, Event::Stored { ledger }: &Event) {
        state.clone_from(ledger);
    }
}

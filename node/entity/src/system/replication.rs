//! `berth-replication`: the record in which `berth-connect replicate` notes how much of another cluster has been merged into this
//! one. Only that program interprets a record, so that its layout can change without an update of the nodes.

use std::convert::Infallible;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Context, Decision, Entity, Retention};

/// The kind. Nodes add it by themselves if they have a replicated kind. Its state is the last stored record.
#[derive(Clone, Copy, Debug)]
pub struct Replication;

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Command {
    /// Replaces the record. It always raises the version, by which a connector notices that this cluster has lost data.
    Store { record: Value },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Event {
    Stored { record: Value },
}

impl Entity for Replication {
    const KIND: &'static str = "berth-replication";
    const IS_BUILT_IN: bool = true;
    const RETENTION: Retention = Retention::Last(1);
    type State = Value;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(
        &self,
        _state: &Value,
        Command::Store { record }: &Command,
        _context: &Context<'_>,
    ) -> Result<Decision<Event>, Infallible> {
        Ok(Decision::event(Event::Stored { record: record.clone() }))
    }

    fn evolve(state: &mut Value, Event::Stored { record }: &Event) {
        state.clone_from(record);
    }
}

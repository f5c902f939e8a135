//! Adapts a typed [`Replicated`] to [`Kind`]. The kind's own code runs only to decide a command and to make a view. Folding and
//! storing do without it, so it cannot make replicas or regions differ.

use std::fmt;

use bytes::Bytes;
use serde_json::{Value, json};
use smallvec::SmallVec;

use berth_types::event::{EventBody, REPLY_BYTES_MAX};
use berth_types::replicated::{self, CHANGED, Invalid, MERGED, Operation, Origin};
use berth_types::running;

use super::{Change, Fields, Replicated};
use crate::commands::{Commands, Rules, UnknownFields};
use crate::describe::{self, Description};
use crate::erased::{self, Accepted, Command, CommandError, Error, Kind, STATE_BYTES_MAX, State, Verdict, contain};
use crate::extract::{self, Paths};
use crate::json::shorten;
use crate::{Context, Retention, Timestamp, event, overflow};

pub(crate) struct Erased<R: Replicated> {
    kind: R,
    initial: State,
    description: Description,
    commands: Commands<R::Command>,
}

impl<R: Replicated> Erased<R> {
    pub(crate) fn new(kind: R) -> Result<Self, describe::Error> {
        let rules = Rules { kind: R::KIND, internal: R::INTERNAL };
        let (description, commands) = describe::replicated::<R>(rules)?;
        Ok(Self { kind, initial: State::of_replicated(replicated::State::default()), description, commands })
    }
}

impl<R: Replicated> Kind for Erased<R> {
    fn name(&self) -> &'static str {
        R::KIND
    }

    fn description(&self) -> &Bytes {
        &self.description.json
    }

    fn state_schema(&self) -> &Value {
        &self.description.state
    }

    fn state_version(&self) -> u32 {
        R::VIEW_VERSION
    }

    fn wraps_integers(&self) -> bool {
        !R::IS_BUILT_IN && overflow::wraps::<R>()
    }

    fn retention(&self) -> Retention {
        R::RETENTION
    }

    fn initial(&self) -> State {
        self.initial.clone()
    }

    fn decode(&self, command: &str, body: &[u8]) -> Result<Command, CommandError> {
        self.commands.decode(command, body, UnknownFields::Ignored)
    }

    fn decode_new(&self, command: &str, body: &[u8]) -> Result<Command, CommandError> {
        self.commands.decode(command, body, UnknownFields::Refused)
    }

    fn decide(&self, _state: &State, _command: &Command, _context: &Context<'_>) -> Result<Verdict, Error> {
        Err(Error::Change { kind: R::KIND, message: "there is no origin to stamp it with".to_owned() })
    }

    fn is_replicated(&self) -> bool {
        true
    }

    fn decide_as(
        &self,
        origin: Origin,
        state: &State,
        command: &Command,
        context: &Context<'_>,
    ) -> Result<Verdict, Error> {
        let (fields, command) = (fields(R::KIND, state)?, command.get::<R::Command>(R::KIND)?);
        let decide = || match self.kind.decide(fields, command, context) {
            Ok(change) => {
                let reply = erased::write(R::KIND, &change.reply)?;
                accept(R::KIND, state, change.reply(reply), origin, context.now).map(Verdict::Accepted)
            }
            Err(rejection) => erased::reject(R::KIND, &rejection).map(Verdict::Rejected),
        };
        running::within(context.key, || contain(R::KIND, "decide", decide))?
    }

    fn declared_command(&self, command: &str) -> Option<&'static str> {
        self.commands.declared(command)
    }

    fn is_internal(&self, command: &str) -> bool {
        R::INTERNAL.contains(&self.commands.without_alias(command))
    }

    fn deletable(&self, _state: &State) -> Result<bool, Error> {
        Ok(true)
    }

    fn due(&self, _state: &State) -> Result<Option<(Timestamp, Command)>, Error> {
        Ok(None)
    }

    fn evolve(&self, state: State, event: &EventBody) -> Result<State, Error> {
        let mut state = state.into_replicated().ok_or(Error::Foreign(R::KIND))?;
        state.fold(event).map_err(|error| unreadable(R::KIND, event, &error))?;
        Ok(State::of_replicated(state))
    }

    fn after_tombstone(&self, tombstone: &EventBody) -> Result<State, Error> {
        self.evolve(self.initial(), tombstone)
    }

    fn state_json(&self, state: &State) -> Result<Bytes, Error> {
        let fields = fields(R::KIND, state)?;
        let json = contain(R::KIND, "view", || erased::write_state(R::KIND, &R::view(fields)))??;
        erased::check_size(R::KIND, erased::VIEW, json.len(), STATE_BYTES_MAX)?;
        Ok(json)
    }

    fn stored_json(&self, state: &State) -> Result<Bytes, Error> {
        Ok(fields(R::KIND, state)?.0.to_json())
    }

    fn extract(&self, state: &State, paths: &Paths, values: &mut extract::Fields) -> Result<(), Error> {
        let fields = fields(R::KIND, state)?;
        let extracted = contain(R::KIND, "view", || paths.extract(&R::view(fields), values))?;
        extracted.map_err(|error| Error::Unwritable { kind: R::KIND, message: error.to_string() })
    }

    fn state_from_json(&self, json: &[u8]) -> Result<State, Error> {
        let state = replicated::State::from_json(json).map(State::of_replicated);
        state.map_err(|error| Error::StateUnreadable { kind: R::KIND, message: error.to_string() })
    }

    /// The stored form is the same for every version of the view.
    fn upcast_state(&self, _version: u32, json: &[u8]) -> Result<State, Error> {
        self.state_from_json(json)
    }
}

impl<R: Replicated> fmt::Debug for Erased<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Kind({})", R::KIND)
    }
}

/// The JSON Schemas of the events that every replicated kind has, by type.
pub(crate) fn event_schemas() -> Value {
    let named = |value: Value, description: &str| {
        let properties = json!({ "origin": { "type": "string" }, "time": { "type": "integer" }, "value": value });
        let stamped = json!({ "type": "object", "properties": properties, "required": ["origin", "time", "value"] });
        json!({ "type": "object", "description": description, "additionalProperties": { "type": "array", "items": stamped } })
    };
    let integers = |description: &str| json!({ "type": "object", "description": description, "additionalProperties": { "type": "integer" } });
    let merged = json!({
        "vector": integers("The new time of each origin that has written, in microseconds since 1970."),
        "fields": named(json!({}), "All values of each changed field. An empty list removes the field."),
        "sums": named(json!({ "type": "integer" }), "The origins' totals that have changed, for each sum."),
    });
    let mut changed = merged.clone();
    changed["added"] = integers("The amount that the command has added to each sum.");
    json!({
        CHANGED: { "type": "object", "description": "A command in this region has changed the entity.", "properties": changed },
        MERGED: { "type": "object", "description": "Changes have arrived from another region.", "properties": merged },
    })
}

/// Stamps a change, and checks its limits.
fn accept(
    kind: &'static str,
    state: &State,
    change: Change<Bytes>,
    origin: Origin,
    now: Timestamp,
) -> Result<Accepted, Error> {
    let Change { operations, messages, reply } = change;
    erased::check_size(kind, "the reply", reply.len(), REPLY_BYTES_MAX)?;
    let messages = erased::check_messages(kind, &messages, true)?;
    let operations: Result<Vec<_>, _> = operations.into_iter().collect();
    let mut operations = operations.map_err(|message| Error::Change { kind, message })?;
    let before = &fields(kind, state)?.0;
    let is_sum = |name: &String| before.sums().contains_key(name) && !before.fields().contains_key(name);
    if operations.iter().any(|operation| matches!(operation, Operation::Remove(name) if is_sum(name))) {
        let message = "a sum cannot be removed; add its negative, or delete the entity".to_owned();
        return Err(Error::Change { kind, message });
    }
    operations.extend((!messages.is_empty()).then_some(Operation::Touch));
    Ok(match before.change(origin, now.as_micros(), &operations)? {
        Some(step) => Accepted {
            events: step.events.into(),
            reply,
            state: State::of_replicated(step.state),
            calls: Vec::new(),
            messages,
        },
        None => Accepted { events: SmallVec::new(), reply, state: state.clone(), calls: Vec::new(), messages },
    })
}

fn fields<'a>(kind: &'static str, state: &'a State) -> Result<&'a Fields, Error> {
    state.fields().ok_or(Error::Foreign(kind))
}

pub(super) fn unreadable(kind: &'static str, event: &EventBody, error: &Invalid) -> Error {
    let event_type = shorten(String::from_utf8_lossy(&event.event_type).into_owned(), erased::DETAIL_BYTES_MAX);
    Error::EventUnreadable { kind, event_type, source: event::Error::Json(error.to_string()) }
}

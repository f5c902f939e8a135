//! Decides a command against a view of its entity: precondition, the kind's decision, limits. Pure.

use bytes::Bytes;
use smallvec::{SmallVec, smallvec};

use berth_node_entity::erased::{self, Accepted, State};
use berth_node_entity::{Context, Message, Timestamp};
use berth_node_storage::record::{EventBody, Outcome, Status};
use berth_shared::ids::Version;
use berth_shared::message::Precondition;

use crate::executor::command::{Action, Command};

/// Limit on the state of an entity, as JSON.
pub const STATE_BYTES_MAX: usize = erased::STATE_BYTES_MAX;

/// An entity as a decision sees it: as applied, or speculatively with the changes in flight.
#[derive(Clone, Debug)]
pub struct View {
    pub version: Version,
    pub deleted: bool,
    pub state: State,
    pub json: Option<Bytes>,
}

/// A decision that is not durable yet.
#[derive(Debug)]
pub struct Verdict {
    pub outcome: Outcome,
    pub events: SmallVec<[EventBody; 1]>,
    /// The state after the events; the unchanged state without events.
    pub state: State,
    /// True if the entity is deleted afterwards.
    pub deleted: bool,
    /// Empty for a refusal.
    pub json: Bytes,
    pub messages: Vec<Message>,
}

/// Decides `command`. An error is a failure of the kind's code, not an outcome: nothing is written.
pub fn decide(view: &View, command: &Command, time_micros: u64) -> Result<Verdict, erased::Error> {
    // Refusals do not return the state, so its JSON is not built.
    let same = |status, reply: Bytes, reason: Bytes| -> Result<Verdict, erased::Error> {
        let outcome = Outcome { status, reply, reason };
        let (state, deleted) = (view.state.clone(), view.deleted);
        let (events, json, messages) = (SmallVec::new(), Bytes::new(), Vec::new());
        Ok(Verdict { outcome, events, state, deleted, json, messages })
    };
    // Checked first: a failed precondition would hide that the entity never existed (RFC 9110, section 13.2.1).
    if matches!(command.action, Action::Delete | Action::Erase) && view.version == 0 {
        return same(Status::NotFound, "the entity has no events".into(), Bytes::new());
    }
    if let Some(detail) = unmet(&command.precondition, view) {
        return same(Status::VersionMismatch, detail.into(), Bytes::new());
    }
    if matches!(command.action, Action::Delete | Action::Erase)
        && !view.deleted
        && !command.kind.deletable(&view.state)?
    {
        let detail = "the entity waits for the answer of another one, and can be deleted afterwards";
        return same(Status::Rejected, detail.into(), Bytes::from_static(b"not-deletable"));
    }
    let run = match &command.action {
        Action::Run(run) => run,
        Action::Delete if !view.deleted => return delete(command, EventBody::tombstone()),
        Action::Erase => return delete(command, EventBody::erasure()),
        // The executor replaces `Wake` by the command that is due.
        Action::Delete | Action::PassTime(_) | Action::Wake => return unchanged(view, command),
    };
    let context = Context {
        now: Timestamp::from_micros(time_micros),
        key: &command.key,
        version: view.version,
        principal: &command.principal,
    };
    let Accepted { events, reply, state, messages } = match command.kind.decide(&view.state, run, &context) {
        Ok(erased::Verdict::Accepted(accepted)) => accepted,
        Ok(erased::Verdict::Rejected(rejected)) => {
            return same(Status::Rejected, rejected.detail.into(), Bytes::from_static(rejected.reason.as_bytes()));
        }
        Err(error @ erased::Error::TooLarge { .. }) => {
            return same(Status::TooLarge, error.to_string().into(), Bytes::new());
        }
        Err(error) => return Err(error),
    };
    let json = if events.is_empty() { view_json(view, command)? } else { command.kind.state_json(&state)? };
    if json.len() > STATE_BYTES_MAX {
        return same(Status::TooLarge, "the state would be larger than 1 MiB".into(), Bytes::new());
    }
    let outcome = Outcome { status: Status::Accepted, reply, reason: Bytes::new() };
    let deleted = view.deleted && events.is_empty();
    Ok(Verdict { outcome, events, state, deleted, json, messages })
}

/// Decides a tombstone. Later events start from the initial state.
fn delete(command: &Command, event: EventBody) -> Result<Verdict, erased::Error> {
    let state = command.kind.initial();
    let json = command.kind.state_json(&state)?;
    let events = smallvec![event];
    Ok(Verdict { outcome: Outcome::done(), events, state, deleted: true, json, messages: Vec::new() })
}

fn unchanged(view: &View, command: &Command) -> Result<Verdict, erased::Error> {
    let json = view_json(view, command)?;
    let (state, deleted) = (view.state.clone(), view.deleted);
    Ok(Verdict { outcome: Outcome::done(), events: SmallVec::new(), state, deleted, json, messages: Vec::new() })
}

fn view_json(view: &View, command: &Command) -> Result<Bytes, erased::Error> {
    view.json.clone().map_or_else(|| command.kind.state_json(&view.state), Ok)
}

/// Returns why the precondition fails.
fn unmet(precondition: &Precondition, view: &View) -> Option<&'static str> {
    let exists = view.version > 0 && !view.deleted;
    match precondition {
        Precondition::Versions(versions) if versions.contains(&view.version) && exists => None,
        Precondition::Versions(_) => Some("the entity is at another version"),
        Precondition::Exists if exists => None,
        Precondition::Exists => Some("the entity does not exist"),
        Precondition::Absent if !exists => None,
        Precondition::Absent => Some("the entity exists already"),
        Precondition::Except { must_exist: true, .. } if !exists => Some("the entity does not exist"),
        Precondition::Except { versions, .. } if exists && versions.contains(&view.version) => {
            Some("the entity is at a version that the condition excludes")
        }
        Precondition::None | Precondition::Except { .. } => None,
    }
}

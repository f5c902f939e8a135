//! Decides a command against a view of its entity: precondition, the kind's decision, limits. Pure.

use bytes::Bytes;
use smallvec::{SmallVec, smallvec};

use berth_node_entity::access::{FORBIDDEN_DETAIL, Standing};
use berth_node_entity::ambient::Ambient;
use berth_node_entity::erased::{self, Accepted, Rejected, State};
use berth_node_entity::family::{self, Life};
use berth_node_entity::uniqueness::WantedChanges;
use berth_node_entity::{Call, Context, Message, Timestamp};
use berth_node_storage::record::{EventBody, Outcome, Status, is_tombstone};
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::protocol::access::{FORBIDDEN, User};
use berth_shared::protocol::message::Precondition;
use berth_shared::replicated::Origin;

use crate::executor::command::{Action, Client, Command};
use crate::executor::family::kin::Relative;
use crate::executor::replicated;
use crate::state::agenda::Envelope;

/// Limit on the state of an entity, as JSON.
pub const STATE_BYTES_MAX: usize = erased::STATE_BYTES_MAX;

/// An entity as a decision sees it: as applied, or speculatively with the changes in flight.
#[derive(Clone, Debug)]
pub struct View {
    pub version: Version,
    pub deleted: bool,
    /// Where that makes no difference to its kind, an erased entity may count as deleted.
    pub life: Life,
    pub state: State,
    pub json: Option<Bytes>,
    /// False if the history cannot be folded. `state` is then the initial one, and only an erasure may be decided.
    pub is_readable: bool,
}

impl View {
    /// True if the entity has a state of its own.
    pub(super) fn exists(&self) -> bool {
        self.version > 0 && !self.deleted && self.is_readable
    }

    /// The entity after a verdict with events. `if_erased` is its life if they erase it.
    pub(super) fn after(version: Version, verdict: &Verdict, if_erased: Life) -> Self {
        let life = match verdict.deleted {
            true if verdict.erases() => if_erased,
            true => Life::Deleted,
            false => Life::Exists,
        };
        let (state, json) = (verdict.state.clone(), verdict.json.clone());
        Self { version, deleted: verdict.deleted, life, state, json, is_readable: true }
    }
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
    /// The JSON of `state`. `None` for a refusal, and where no answer has the state of a replicated kind.
    pub json: Option<Bytes>,
    pub messages: Vec<Message>,
    pub calls: Vec<Call>,
    pub(super) wanted: WantedChanges,
    /// The other entities of the family on which the decision rests, or which it changes.
    pub(super) relatives: Vec<Relative>,
    /// The entity whose `decide` has rejected the command, if one has.
    pub(super) refuser: Option<EntityKey>,
    /// The cause, if a removal is refused because a script's guard has failed.
    pub(super) guard_failure: Option<Box<erased::Error>>,
    /// True if the command is refused because its own entity would become too large.
    pub(super) overfills_entity: bool,
}

impl Verdict {
    pub(super) fn without_events(view: &View, outcome: Outcome) -> Self {
        let (state, deleted) = (view.state.clone(), view.deleted);
        let (events, messages, calls, wanted, relatives) = Default::default();
        Self {
            outcome,
            events,
            state,
            deleted,
            json: None,
            messages,
            calls,
            wanted,
            relatives,
            refuser: None,
            guard_failure: None,
            overfills_entity: false,
        }
    }

    /// `json` is the state after the decision.
    pub(super) fn accepted(view: &View, accepted: Accepted, json: Bytes, is_replicated: bool) -> Self {
        let Accepted { events, reply, state, calls, messages } = accepted;
        let outcome = Outcome { status: Status::Accepted, reply, reason: Bytes::new() };
        let deleted = events.last().map_or(view.deleted, |last| !is_replicated && is_tombstone(&last.event_type));
        let (wanted, relatives) = Default::default();
        Self {
            outcome,
            events,
            state,
            deleted,
            json: Some(json),
            calls,
            messages,
            wanted,
            relatives,
            refuser: None,
            guard_failure: None,
            overfills_entity: false,
        }
    }

    /// The state for the answer to `command`. Without an event, that of a script may still lack defaults.
    pub(super) fn served_json(&self, command: &Command) -> Option<Bytes> {
        let json = self.json.clone()?;
        let may_lack_defaults = self.events.is_empty() && command.wants_state && command.kind.script().is_some();
        if may_lack_defaults { command.kind.served_json(&self.state).ok() } else { Some(json) }
    }

    pub(super) fn erases(&self) -> bool {
        self.events.last().is_some_and(EventBody::is_erasure)
    }

    pub(super) fn rejected(view: &View, Rejected { reason, detail }: Rejected) -> Self {
        Self::refused(view, Status::Rejected, detail, reason)
    }

    pub(super) fn forbidden(view: &View) -> Self {
        Self::refused(view, Status::Rejected, FORBIDDEN_DETAIL, FORBIDDEN)
    }

    /// Refusals do not return the state, so its JSON is not built.
    pub(super) fn refused(view: &View, status: Status, detail: impl Into<Bytes>, reason: &'static str) -> Self {
        Self::without_events(view, Outcome { status, reply: detail.into(), reason: reason.into() })
    }
}

/// Decides `command`. `origin` stamps the values of a replicated kind. An error is a failure of the kind's code, not an outcome:
/// nothing is written.
pub fn decide(
    view: &View,
    command: &Command,
    time_micros: u64,
    origin: Option<Origin>,
) -> Result<Verdict, erased::Error> {
    if let Some(refusal) = refusal_before_kind(view, command)? {
        return Ok(refusal);
    }
    decide_admitted(view, command, time_micros, origin)
}

/// Decides a command that has passed its rules, its precondition and its guard.
pub(super) fn decide_admitted(
    view: &View,
    command: &Command,
    time_micros: u64,
    origin: Option<Origin>,
) -> Result<Verdict, erased::Error> {
    let verdict = match &command.action {
        Action::Run(own) => {
            let decided = with_context(view, command, time_micros, |context| match origin {
                Some(origin) => command.kind.decide_as(origin, &view.state, own, context),
                None => command.kind.decide(&view.state, own, context),
            });
            return conclude_run(view, command, decided, origin);
        }
        Action::Delete if !view.deleted => delete(view, command, EventBody::tombstone()),
        Action::Erase => delete(view, command, EventBody::erasure()),
        Action::Merge(theirs) => replicated::merge(view, command, theirs),
        Action::Migrate(replayed) if command.needs_migration(view) => {
            return migrate(view, command, replayed.as_ref().map(|replayed| &replayed.state));
        }
        // The executor replaces `Wake` by the command that is due, answers `Expire` and `CheckValue`, and refuses the last three.
        Action::Delete
        | Action::Expire
        | Action::Follow
        | Action::Migrate(_)
        | Action::PassTime(_)
        | Action::Undelete(_)
        | Action::Wake
        | Action::CheckValue
        | Action::Penalized(_)
        | Action::Unknown(_)
        | Action::Invalid { .. } => unchanged(view, command),
    };
    limits_as_refusals(view, verdict)
}

fn limits_as_refusals(view: &View, verdict: Result<Verdict, erased::Error>) -> Result<Verdict, erased::Error> {
    verdict.or_else(|error| {
        let reason = match &error {
            erased::Error::TooLarge { .. } => None,
            erased::Error::Refused(refusal) => refusal.reason(),
            _ => return Err(error),
        };

        let status = if reason.is_some() { Status::Rejected } else { Status::TooLarge };
        let refusal = Verdict::refused(view, status, error.to_string(), reason.unwrap_or_default());
        Ok(Verdict { overfills_entity: error.overfills_entity(), ..refusal })
    })
}

/// The refusal that needs none of the kind's code, if there is one. The entity has no family.
fn refusal_before_kind(view: &View, command: &Command) -> Result<Option<Verdict>, erased::Error> {
    // Before all that depends on the entity, so that a stranger learns nothing about it.
    if !is_allowed(view, command, |_| Ok::<_, erased::Error>(None))? {
        return Ok(Some(Verdict::forbidden(view)));
    }
    Ok(refusal_by_version(view, command, || family::retired_alone(&*command.kind, view.life)))
}

/// The refusal that follows from the entity's version. `retired` is asked if it is deleted.
pub(super) fn refusal_by_version(
    view: &View,
    command: &Command,
    retired: impl FnOnce() -> Option<Rejected>,
) -> Option<Verdict> {
    // Checked first: a failed precondition would hide that the entity never existed (RFC 9110, section 13.2.1).
    if view.version == 0 && matches!(command.action, Action::Delete | Action::Erase) {
        return Some(Verdict::refused(view, Status::NotFound, "the entity has no events", ""));
    }
    if let Some(detail) = unmet(&command.precondition, view) {
        return Some(Verdict::refused(view, Status::VersionMismatch, detail, ""));
    }
    let rejected = (view.deleted && command.is_run()).then(retired)??;
    Some(Verdict::rejected(view, rejected))
}

/// Applies the kind's access rules, if the caller needs one. `ancestor` returns the state of one that exists.
pub(super) fn is_allowed<E: From<erased::Error>>(
    view: &View,
    command: &Command,
    mut ancestor: impl FnMut(&EntityKey) -> Result<Option<Bytes>, E>,
) -> Result<bool, E> {
    let Some(Client { audience: Some(audience), claims, .. }) = &command.client else { return Ok(true) };
    let entity = Standing { key: &command.key, life: view.life };
    let state = |key: &EntityKey| match *key == command.key {
        true => view.exists().then(|| view_json(view, command)).transpose().map_err(E::from),
        false => ancestor(key),
    };
    audience.includes(User { principal: &command.principal, claims }, entity, state)
}

/// Runs `decide` with all that a kind may know about the command.
pub(super) fn with_context<T>(
    view: &View,
    command: &Command,
    time_micros: u64,
    decide: impl FnOnce(&Context<'_>) -> T,
) -> T {
    let context = context_of(view, command, time_micros);
    ambient_of(command).around(|| decide(&context))
}

pub(super) fn context_of<'a>(view: &View, command: &'a Command, time_micros: u64) -> Context<'a> {
    let now = Timestamp::from_micros(time_micros);
    Context { now, key: &command.key, version: view.version, principal: &command.principal }
}

pub(super) fn ambient_of(command: &Command) -> Ambient {
    let mut ambient = Ambient::new(command.request_id.0);
    if let Some(client) = &command.client {
        (ambient.claims, ambient.roles) = (client.claims.clone(), client.roles);
    }
    ambient.answer = command.envelope().and_then(Envelope::answer_details).map(Box::new);
    ambient
}

/// Turns what a kind has decided on one of its own commands into the verdict.
pub(super) fn conclude_run(
    view: &View,
    command: &Command,
    decided: Result<erased::Verdict, erased::Error>,
    origin: Option<Origin>,
) -> Result<Verdict, erased::Error> {
    limits_as_refusals(view, decided.and_then(|decided| verdict_of(view, command, decided, origin)))
}

fn verdict_of(
    view: &View,
    command: &Command,
    decided: erased::Verdict,
    origin: Option<Origin>,
) -> Result<Verdict, erased::Error> {
    let mut accepted = match decided {
        erased::Verdict::Accepted(accepted) => accepted,
        erased::Verdict::Rejected(rejected) => {
            return Ok(Verdict { refuser: Some(command.key.clone()), ..Verdict::rejected(view, rejected) });
        }
    };
    let json = family::settle(&*command.kind, view.life, &mut accepted, view.json.clone())?;
    Ok(Verdict::accepted(view, accepted, json, origin.is_some()))
}

/// Decides the event that gives a script's entity the state `replayed`, or else the result of its kind's `migrate`.
pub(super) fn migrate(view: &View, command: &Command, replayed: Option<&State>) -> Result<Verdict, erased::Error> {
    let script = command.kind.script().ok_or(erased::Error::Foreign(command.kind.name()))?;
    let Accepted { events, state, .. } = match replayed {
        Some(state) => script.migrated(&view.state, state.clone())?,
        None => script.migrate(&view.state)?,
    };
    let json = Some(command.kind.state_json(&state)?);
    Ok(Verdict { events, state, json, ..Verdict::without_events(view, Outcome::done()) })
}

/// Decides a tombstone. Later events start from the initial state, or from the next generation of a replicated one.
pub(super) fn delete(view: &View, command: &Command, event: EventBody) -> Result<Verdict, erased::Error> {
    if let Some(state) = view.state.replicated() {
        return Ok(replicated::verdict_of(if event.is_erasure() { state.erase()? } else { state.delete()? }));
    }
    let state = command.kind.initial();
    let json = Some(command.kind.state_json(&state)?);
    let events = smallvec![event];
    Ok(Verdict { events, state, deleted: true, json, ..Verdict::without_events(view, Outcome::done()) })
}

fn unchanged(view: &View, command: &Command) -> Result<Verdict, erased::Error> {
    Ok(Verdict { json: Some(view_json(view, command)?), ..Verdict::without_events(view, Outcome::done()) })
}

fn view_json(view: &View, command: &Command) -> Result<Bytes, erased::Error> {
    view.json.clone().map_or_else(|| command.kind.state_json(&view.state), Ok)
}

/// Returns why the precondition fails.
fn unmet(precondition: &Precondition, view: &View) -> Option<&'static str> {
    let exists = view.version > 0 && !view.deleted;
    match precondition {
        Precondition::Versions(versions) if versions.contains(&view.version) && exists => None,
        Precondition::Versions(_) if view.version == 0 => Some("the entity does not exist"),
        // The node converts tags before it submits a command.
        Precondition::Versions(_) | Precondition::Tagged(_) => Some("the entity is at another version"),
        Precondition::Exists if exists => None,
        Precondition::Exists => Some("the entity does not exist"),
        Precondition::Absent if !exists => None,
        Precondition::Absent => Some("the entity exists already"),
        Precondition::Except { must_exist: true, .. } if !exists => Some("the entity does not exist"),
        Precondition::Except { versions, .. } if exists && versions.contains(&view.version) => {
            Some("the entity is at a version that the condition excludes")
        }
        Precondition::New if view.version > 0 => {
            Some("an entity was already created with this idempotency key; use a new key")
        }
        Precondition::None | Precondition::New | Precondition::Except { .. } => None,
    }
}

//! Decides a command against a view of its entity: precondition, the kind's decision, limits. Pure.

use bytes::Bytes;
use smallvec::SmallVec;

use berth_node_entity::access::Standing;
use berth_node_entity::ambient::Ambient;
use berth_node_entity::erased::{self, Accepted, Rejected, State};
use berth_node_entity::{Context, Registry, Timestamp, family};
use berth_node_storage::record::{EventBody, Outcome, Status};
use berth_shared::key::EntityKey;
use berth_shared::planted::{self, Bug};
use berth_shared::protocol::access::User;
use berth_shared::protocol::message::Precondition;
use berth_shared::replicated::{self, MERGED, Origin, Step};

use super::command::{Action, Client, Command};
use super::verdict::{Verdict, View};
use crate::state::agenda::Envelope;

/// Limit on the state of an entity, as JSON.
pub const STATE_BYTES_MAX: usize = erased::STATE_BYTES_MAX;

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
        Action::Merge(theirs) => merge(view, command, theirs),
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

/// Turns a verdict into a refusal if it drops its entity from an index. If a decision asks for relatives, the driver checks that.
pub(super) fn within_indexes(
    registry: &Registry,
    view: &View,
    command: &Command,
    verdict: Verdict,
) -> Result<Verdict, erased::Error> {
    let indexes = registry.indexes(command.key.kind()).filter(|_| command.is_run());
    let checked = indexes.map_or(Ok(()), |it| it.check_write(command.key.id(), &view.state, &verdict.state));
    limits_as_refusals(view, checked.map(|()| verdict))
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
        return Ok(replicated_verdict(if event.is_erasure() { state.erase()? } else { state.delete()? }));
    }
    let state = command.kind.initial();
    let json = Some(command.kind.state_json(&state)?);
    let events = SmallVec::from([event]);
    Ok(Verdict { events, state, deleted: true, json, ..Verdict::without_events(view, Outcome::done()) })
}

/// Merges another region's state. The reply is `{"changed":true,"diverged":false}`.
fn merge(view: &View, command: &Command, theirs: &replicated::State) -> Result<Verdict, erased::Error> {
    let ours = view.state.replicated().ok_or(erased::Error::Foreign(command.kind.name()))?;
    let mut step =
        if planted::is(Bug::MergeIgnoresVectors) { ours.merge_ignoring_vectors(theirs) } else { ours.merge(theirs) }?;
    if planted::is(Bug::MergeAlwaysWrites) && step.is_none() && !ours.is_empty() {
        step = Some(Step {
            events: vec![EventBody { event_type: MERGED.into(), data: "{}".into() }],
            state: ours.clone(),
        });
    }

    let reply = format!(r#"{{"changed":{},"diverged":{}}}"#, step.is_some(), ours.has_diverged_from(theirs));
    let outcome = Outcome { reply: Bytes::from(reply), ..Outcome::done() };
    Ok(match step {
        Some(step) => Verdict { outcome, ..replicated_verdict(step) },
        None => Verdict::without_events(view, outcome),
    })
}

/// The verdict of a merge, a deletion or an erasure. It has no view, because making one would run the kind's code.
fn replicated_verdict(Step { events, state }: Step) -> Verdict {
    let (deleted, state) = (state.is_empty(), State::of_replicated(state));
    Verdict { events: events.into(), ..Verdict::new(Outcome::done(), state, deleted) }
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

//! Commands, deletions and the creation of entities with generated ids.

use std::sync::Arc;

use berth_shared::auth::{Principal, Role, Target};
use berth_shared::entity_permits::EntityPermit;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::tags::Tag;
use berth_shared::seam::BootInstant;
use http::header::{HeaderValue, LOCATION};
use http::request::Parts;
use http::{Response, StatusCode};

use super::condition::EntityTag;
use super::prefer::{PREFERENCE_APPLIED, Preferences};
use super::socket::Ticket;
use super::{Api, Body, accept, answer, condition, header, path, query_string};
use crate::admission::Access;
use crate::extension::{EarlierKey, Targets};
use crate::forward::chain::Place;
use crate::forward::{Action, Command};
use crate::nodes::Nodes;
use crate::operations::body::{BODY_BYTES_MAX, RequestBody};
use crate::operations::creation::Creation;
use crate::operations::header::{IDEMPOTENCY_KEY, IDEMPOTENCY_REPLAYED};
use crate::operations::problem::{Problem, ProblemCode};
use crate::operations::{self, Executed, groups, guard};

/// The parts of a command that the address of its request states.
pub(super) struct Addressed<'a> {
    key: &'a EntityKey,
    action: Action<'a>,
    is_forced: bool,
    until: Vec<String>,
    creation: Option<&'a Creation>,
}

impl<'a> Addressed<'a> {
    pub(super) fn parse(key: &'a EntityKey, action: Action<'a>, query: Option<&str>) -> Result<Self, Problem> {
        let is_deletion = !matches!(action, Action::Run(_));
        let until = query_string::command(query, is_deletion)?;
        let is_forced = is_deletion && query_string::is_forced(query)?;
        Ok(Self { key, action, is_forced, until, creation: None })
    }
}

impl<N: Nodes> Api<N> {
    pub(super) async fn create(
        &self,
        kind: &str,
        parts: &Parts,
        body: &mut impl RequestBody,
        principal: &Principal,
        traceparent: &str,
    ) -> Result<Response<Body>, Problem> {
        let (name, prefix, until) = query_string::creation(parts.uri.query())?;
        let mut creation = Creation::choose_id(
            &self.operations.forward,
            kind,
            &prefix,
            principal,
            header::idempotency_key(&parts.headers)?,
        )?;
        if let Some(EarlierKey(earlier)) = parts.extensions.get() {
            let earlier = Creation::choose_id(
                &self.operations.forward,
                kind,
                &prefix,
                principal,
                HeaderValue::from_str(earlier).ok(),
            )?;
            let time = Preferences::of_request(parts).deadline();
            creation = Creation::choose_among(&self.operations.forward, creation, earlier, traceparent, time).await?;
        }

        // Roles may cover only some ids, so the caller can be authorized only now.
        let key = &creation.key;
        guard::authorize_or_use(
            &self.operations.guard,
            principal,
            Role::Write,
            Target::Entity(key),
            &guard::about(parts),
        )?;

        let addressed =
            Addressed { key, action: Action::Run(&name), is_forced: false, until, creation: Some(&creation) };
        self.command(addressed, parts, body, principal, traceparent).await
    }

    pub(super) async fn command(
        &self,
        addressed: Addressed<'_>,
        parts: &Parts,
        body: &mut impl RequestBody,
        principal: &Principal,
        traceparent: &str,
    ) -> Result<Response<Body>, Problem> {
        let Addressed { key, action, is_forced, ref until, creation } = addressed;
        let operations = &self.operations;
        let ticket = parts.extensions.get::<Ticket>();
        let place = ticket.and_then(Ticket::place);
        let (began, entity_permit) = self.begin(&addressed, place).await;

        // Everything that the head of the request decides comes first, so that a malformed request takes no permit.
        let sequence = operations::sequence::of(&parts.headers)?;
        self.check_action(&addressed, parts, principal)?;
        let preferences = Preferences::of_request(parts);
        // The deadline counts from the request's headers, and not from the end of its body.
        let left = || preferences.deadline().saturating_sub(operations.seams.clock.now().since(began));
        let precondition = condition::precondition(&parts.headers)?;
        let session = header::session(&parts.headers)?;
        let clients_key = header::idempotency_key(&parts.headers)?;
        if !body.is_end_stream() {
            header::check_content(&parts.headers)?;
        }

        // Before the body is read, so that bodies in memory are bounded too.
        let permit = ticket.and_then(Ticket::take_permit).map_or_else(|| operations.entrance.admit(), Ok)?;
        let body = operations.receive(body, BODY_BYTES_MAX, preferences.deadline()).await?;
        let body = operations::arguments(action, body)?;

        // The wait is boxed here and below, or the future of every command would have room for it.
        let wait = match until.is_empty() {
            true => None,
            false => Some(Box::new(Box::pin(operations.waits.prepare(key, until, principal, left())).await?)),
        };

        let entity_permit = entity_permit.map_or_else(|| operations.entrance.admit_entity(key, Access::Command), Ok)?;
        let earlier_key = parts.extensions.get::<EarlierKey>().map(|key| key.0.as_str());
        let mut command = Command {
            key,
            action,
            is_forced,
            principal,
            body: &body,
            precondition,
            idempotency_key: clients_key,
            earlier_key: earlier_key.filter(|_| creation.is_none()),
            sequence,
            place,
            wants_state: (!preferences.minimal || wait.is_some()) && matches!(action, Action::Run(_)),
            time: left(),
            traceparent,
        };

        // These two may ask nodes, and so use up some of the time. Neither applies to an ordinary command.
        groups::check(&operations.forward, &mut command).await?;
        if let Some(targets) = parts.extensions.get::<Arc<Targets>>() {
            Box::pin(targets.note(&operations.forward, &operations.limits, &command))
                .await
                .map_err(for_whole_request)?;
            command.time = left();
        }

        let result = match creation {
            Some(creation) => Box::pin(operations.commands.create(creation, command, &session)).await,
            None => operations.commands.execute(command, &session).await,
        };
        if let Some(ticket) = ticket {
            ticket.note(&result);
        }
        let mut executed = if earlier_key.is_some() { result.map_err(for_whole_request) } else { result }?;

        // A wait has a permit of its own, and must not keep other commands from the entity.
        drop((permit, entity_permit, body));
        let is_created = creation.is_some() && executed.version > 0;
        let is_met = match wait {
            Some(wait) => Box::pin(operations.waits.after_command(*wait, &mut executed)).await,
            None => true,
        };

        executed.state.take_if(|_| preferences.minimal || !matches!(action, Action::Run(_)));
        let tag = Tag { version: executed.version, history: executed.history };
        let tag = self.entity_tag(key, tag, executed.state.as_deref());
        Ok(response(&addressed, executed, tag, preferences.minimal, is_created, is_met))
    }

    fn check_action(&self, addressed: &Addressed<'_>, parts: &Parts, principal: &Principal) -> Result<(), Problem> {
        if addressed.is_forced {
            guard::authorize_force(&self.operations.guard, principal, addressed.key, &guard::about(parts))?;
        }
        // The response to a deletion must not have a body, so any `Accept` will do.
        if matches!(addressed.action, Action::Run(_)) { accept::check_json(&parts.headers) } else { Ok(()) }
    }

    /// Lets a command of a chain go on before its turn, if its entity has room and no wait needs its deadline. Returns the time from
    /// which that deadline counts, and the room.
    async fn begin(&self, addressed: &Addressed<'_>, place: Option<&Place>) -> (BootInstant, Option<EntityPermit>) {
        let clock = &self.operations.seams.clock;
        let began = clock.now();
        let Some(place) = place.filter(|place| !place.has_turn()) else { return (began, None) };
        if addressed.until.is_empty()
            && let Ok(permit) = self.operations.entrance.admission.enter_entity(addressed.key, Access::Command)
        {
            return (began, Some(permit));
        }

        Box::pin(place.turn()).await;
        (place.start_of_deadline(began, clock.now()), None)
    }
}

/// A node knows the fate of only one command of a handler, so its advice to use a new key does not hold for the handler's request.
fn for_whole_request(problem: Problem) -> Problem {
    let detail = "an earlier request with this idempotency key has led to other commands. Those may have been applied, so a new key \
                  may have a second effect";
    if problem.code() == ProblemCode::Shared(Code::KeyReused) { problem.with_detail(detail) } else { problem }
}

fn response(
    &Addressed { key, action, .. }: &Addressed<'_>,
    executed: Executed,
    tag: EntityTag,
    is_minimal: bool,
    is_created: bool,
    is_met: bool,
) -> Response<Body> {
    let mut response = if matches!(action, Action::Run(_)) {
        answer::entity(key, tag, Some(&executed.reply), executed.state.as_deref(), executed.session)
    } else {
        answer::without_body(StatusCode::NO_CONTENT, tag, executed.session)
    };
    if !is_met {
        *response.status_mut() = StatusCode::ACCEPTED;
    } else if is_created {
        *response.status_mut() = StatusCode::CREATED;
    }

    let headers = response.headers_mut();
    if is_created && let Ok(location) = HeaderValue::try_from(path::of_entity(key)) {
        headers.insert(LOCATION, location);
    }
    if executed.replayed {
        headers.insert(IDEMPOTENCY_REPLAYED, HeaderValue::from_static("true"));
    }
    if is_minimal {
        headers.insert(PREFERENCE_APPLIED, HeaderValue::from_static("return=minimal"));
    }
    if executed.is_key_made {
        headers.insert(IDEMPOTENCY_KEY, executed.idempotency_key);
    }
    response
}

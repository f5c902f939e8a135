//! Converts gRPC calls on entities to the operations that REST uses, and their results to messages.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::auth::{Role, Target};
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::message::{Consistency, Moment, Precondition};
use berth_shared::protocol::tags::{Conditions, Digest, History, Tag, Tags};
use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use http::{HeaderMap, HeaderValue};
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use super::call::{Call, DIGEST};
use super::histories;
use super::protobuf::entities_server::Entities;
use super::protobuf::get_request;
use super::protobuf::precondition::Condition;
use super::protobuf::{
    self, DeleteRequest, DeleteResponse, ExecuteRequest, ExecuteResponse, GetRequest, GetResponse, WatchRequest,
    WatchResponse,
};
use super::status::Refusal;
use crate::admission::Access;
use crate::forward::{Action, Command};
use crate::nodes::Nodes;
use crate::operations::creation::Creation;
use crate::operations::problem::Problem;
use crate::operations::session::Session;
use crate::operations::staleness::Lag;
use crate::operations::{self, Executed, Known, Operations, State, StateRequest, groups, guard, header, parse};

/// Maximum length of a command's name; longer ones are unknown.
const COMMAND_BYTES_MAX: usize = 1024;
/// Maximum number of versions in a list: as many as fit into the header of REST.
const VERSIONS_MAX: usize = 1024;

/// Implements all services of `gateway/proto`. The others are in files of their own.
#[derive(Debug)]
pub(super) struct Service<N> {
    pub(super) operations: Arc<Operations<N>>,
}

#[tonic::async_trait]
impl<N: Nodes> Entities for Service<N> {
    async fn execute(&self, request: Request<ExecuteRequest>) -> Result<Response<ExecuteResponse>, Status> {
        let call = Call::of(&request)?;
        let ran = self.run(request.into_inner(), &call).await;
        self.finish(ran, &call).await
    }

    async fn delete(&self, request: Request<DeleteRequest>) -> Result<Response<DeleteResponse>, Status> {
        let call = Call::of(&request)?;
        let deleted = self.remove(request.into_inner(), Action::Delete, Role::Write, &call).await;
        self.finish(deleted, &call).await
    }

    async fn get(&self, request: Request<GetRequest>) -> Result<Response<GetResponse>, Status> {
        let call = Call::of(&request)?;
        let read = self.read(request.into_inner(), &call).await;
        self.finish(read, &call).await
    }

    type WatchStream = BoxStream<'static, Result<WatchResponse, Status>>;

    async fn watch(&self, request: Request<WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let call = Call::of(&request)?;
        let begun = self.begin_history(request.into_inner(), &call).await;
        Ok(self.finish(begun, &call).await?.map(|events| events.map_ok(histories::without_trace).boxed()))
    }
}

impl<N: Nodes> Service<N> {
    pub(super) fn new(operations: Arc<Operations<N>>) -> Self {
        Self { operations }
    }

    /// Converts a refusal to the status of the call.
    pub(super) async fn finish<T>(&self, result: Result<T, Refusal>, call: &Call) -> Result<T, Status> {
        let mut refusal = match result {
            Ok(response) => return Ok(response),
            Err(refusal) => refusal,
        };
        // A malformed field is refused without asking a node.
        if refusal.field.is_none() {
            refusal.problem = self.operations.known_kinds.add_to(refusal.problem, &call.principal).await;
        }
        Err(refusal.into_status(call.traceparent))
    }

    /// Time left for the response to a call.
    pub(super) fn left(&self, call: &Call) -> Duration {
        call.time_left(self.operations.seams.clock.now())
    }

    /// The key of the requested entity, if the caller has `role` on it, or the kind's rules may allow the call.
    pub(super) fn entity(&self, kind: &str, id: &str, call: &Call, role: Role) -> Result<EntityKey, Refusal> {
        let key = entity_key(kind, id)?;
        guard::authorize_or_use(&self.operations.guard, &call.principal, role, Target::Entity(&key), &call.details())?;
        Ok(key)
    }

    async fn run(&self, asked: ExecuteRequest, call: &Call) -> Result<Response<ExecuteResponse>, Refusal> {
        let key = self.entity(&asked.kind, &asked.id, call, Role::Write)?;
        let executed = self.send_command(&key, asked, None, call).await?;
        Ok(in_history(execute_response(&key, &executed), executed.history))
    }

    /// Runs a command that is authorized.
    pub(super) async fn send_command(
        &self,
        key: &EntityKey,
        asked: ExecuteRequest,
        creation: Option<&Creation>,
        call: &Call,
    ) -> Result<Executed, Refusal> {
        if asked.command.len() > COMMAND_BYTES_MAX {
            return Err(Problem::new(
                Code::UnknownCommand,
                "the command's name is too long; GET /v1/kinds lists the commands",
            )
            .into());
        }

        let action = Action::Run(&asked.command);
        let _permit = self.operations.entrance.admit_entity(key, Access::Command)?;
        let body = arguments(action, asked.arguments)?;
        let mut command = Command {
            key,
            action,
            is_forced: false,
            earlier_key: None,
            principal: &call.principal,
            body: &body,
            precondition: precondition_in(asked.precondition, call)?,
            idempotency_key: idempotency_key(&asked.idempotency_key)?,
            sequence: call.sequence()?,
            place: None,
            wants_state: !asked.omit_state,
            time: self.left(call),
            traceparent: &call.passed_on,
        };

        groups::check(&self.operations.forward, &mut command).await?;
        let session = session(&asked.session)?;
        let executed = match creation {
            Some(creation) => Box::pin(self.operations.commands.create(creation, command, &session)).await,
            None => self.operations.commands.execute(command, &session).await,
        };
        executed.map_err(Refusal::of_command(action))
    }

    /// Deletes or erases an entity, if the caller has `role` on it.
    pub(super) async fn remove(
        &self,
        asked: DeleteRequest,
        action: Action<'_>,
        role: Role,
        call: &Call,
    ) -> Result<Response<DeleteResponse>, Refusal> {
        let key = self.entity(&asked.kind, &asked.id, call, role)?;
        if call.is_forced {
            guard::authorize_force(&self.operations.guard, &call.principal, &key, &call.details())?;
        }

        let _permit = self.operations.entrance.admit_entity(&key, Access::Command)?;
        let command = Command {
            key: &key,
            action,
            is_forced: call.is_forced,
            earlier_key: None,
            principal: &call.principal,
            body: &[],
            precondition: precondition_in(asked.precondition, call)?,
            idempotency_key: idempotency_key(&asked.idempotency_key)?,
            sequence: call.sequence()?,
            place: None,
            wants_state: false,
            time: self.left(call),
            traceparent: &call.passed_on,
        };

        let executed = self.operations.commands.execute(command, &session(&asked.session)?).await;
        let executed = executed.map_err(Refusal::of_command(action))?;

        let deleted = DeleteResponse {
            kind: key.kind().to_owned(),
            id: key.id().to_owned(),
            version: executed.version,
            session: text(executed.session.as_ref()),
            idempotency_key: text(Some(&executed.idempotency_key)),
            replayed: executed.replayed,
        };
        Ok(in_history(deleted, executed.history))
    }

    async fn read(&self, asked: GetRequest, call: &Call) -> Result<Response<GetResponse>, Refusal> {
        let key = self.entity(&asked.kind, &asked.id, call, Role::Read)?;
        check_length("known_versions", &asked.known_versions)?;
        let _permit = self.operations.entrance.admit_entity(&key, Access::Read)?;
        let request = StateRequest {
            principal: &call.principal,
            key: &key,
            moment: moment(asked.moment, self.operations.seams.clock.wall_micros())?,
            consistency: consistency(asked.consistency)?,
            if_match: None,
            if_none_match: call.digest.map(|digest| {
                let known = |version| (Tag { version, history: call.history }, digest);
                Known::States(asked.known_versions.into_iter().map(known).collect())
            }),
            session: &session(&asked.session)?,
            time: self.left(call),
            traceparent: &call.passed_on,
        };
        let state = self.operations.reads.read(request).await?;

        let mut response = in_history(get_response(&key, &state), state.history);
        if let Some(digest) = state.json.as_deref().and_then(|json| Digest::of(json).to_string().parse().ok()) {
            response.metadata_mut().insert(DIGEST, digest);
        }
        Ok(response)
    }
}

/// Adds the metadata `berth-history` after a restore or a recovery. It is no field, because Rust programs construct the messages.
pub(super) fn in_history<T>(message: T, history: Option<History>) -> Response<T> {
    let mut headers = HeaderMap::new();
    header::put_history(&mut headers, history);
    Response::from_parts(MetadataMap::from_headers(headers), message, http::Extensions::default())
}

pub(super) fn execute_response(key: &EntityKey, executed: &Executed) -> ExecuteResponse {
    ExecuteResponse {
        kind: key.kind().to_owned(),
        id: key.id().to_owned(),
        version: executed.version,
        reply: json(&executed.reply),
        state: executed.state.as_deref().map(json),
        session: text(executed.session.as_ref()),
        idempotency_key: text(Some(&executed.idempotency_key)),
        replayed: executed.replayed,
    }
}

pub(super) fn get_response(key: &EntityKey, state: &State) -> GetResponse {
    GetResponse {
        kind: key.kind().to_owned(),
        id: key.id().to_owned(),
        version: state.version,
        state: state.json.as_deref().filter(|_| !state.is_known).map(json),
        session: text(state.session.as_ref()),
        lag: state.lag.map(lag),
    }
}

pub(super) fn entity_key(kind: &str, id: &str) -> Result<EntityKey, Refusal> {
    parse::check_kind(kind).map_err(Refusal::at("kind"))?;
    parse::entity_key(kind, id).map_err(Refusal::at("id"))
}

pub(super) fn session(text: &str) -> Result<Session, Refusal> {
    if text.is_empty() { Ok(Session::none()) } else { Session::decode(text).map_err(Refusal::at("session")) }
}

pub(super) fn consistency(number: i32) -> Result<Consistency, Refusal> {
    let name = match protobuf::Consistency::try_from(number) {
        Ok(protobuf::Consistency::Unspecified) => None,
        Ok(protobuf::Consistency::Linearizable) => Some("linearizable"),
        Ok(protobuf::Consistency::Strict) => Some("strict"),
        Ok(protobuf::Consistency::Session) => Some("session"),
        Ok(protobuf::Consistency::Stale) => Some("stale"),
        Err(_) => Some("unknown"),
    };
    parse::parse_consistency(name).map_err(Refusal::at("consistency"))
}

pub(super) fn moment(asked: Option<get_request::Moment>, now_micros: u64) -> Result<Option<Moment>, Refusal> {
    match asked {
        None => Ok(None),
        Some(get_request::Moment::AtVersion(version)) => Ok(Some(Moment::Version(version))),
        Some(get_request::Moment::AtTime(time)) => {
            let time = parse::parse_time(&time, now_micros).map_err(Refusal::at("at_time"))?;
            Ok(Some(Moment::Time(time)))
        }
    }
}

pub(super) fn idempotency_key(text: &str) -> Result<Option<HeaderValue>, Refusal> {
    if text.is_empty() {
        return Ok(None);
    }
    // A field is a single value whatever it contains, so blanks need no quotes here.
    let is_key = header::is_idempotency_key(&berth_shared::protocol::idempotency_key::read(text));
    let key = HeaderValue::from_str(text).ok().filter(|_| is_key);
    key.map(Some).ok_or_else(|| Refusal::at("idempotency_key")(header::invalid_key()))
}

/// The versions of a request, in the history that its call names.
fn tags_in(versions: Vec<u64>, call: &Call) -> Tags {
    Tags::Listed(versions.into_iter().map(|version| Tag { version, history: call.history }).collect())
}

fn precondition_in(asked: Option<protobuf::Precondition>, call: &Call) -> Result<Precondition, Refusal> {
    Ok(match precondition(asked)? {
        Precondition::Versions(versions) => {
            Conditions { if_match: Some(tags_in(versions, call)), if_none_match: None }.into_precondition()
        }
        other => other,
    })
}

pub(super) fn precondition(asked: Option<protobuf::Precondition>) -> Result<Precondition, Refusal> {
    let Some(asked) = asked else { return Ok(Precondition::None) };
    match asked.condition {
        Some(Condition::Versions(versions)) => {
            check_length("precondition", &versions.versions)?;
            Ok(Precondition::Versions(versions.versions))
        }
        Some(Condition::Exists(_)) => Ok(Precondition::Exists),
        Some(Condition::Absent(_)) => Ok(Precondition::Absent),
        None => Err(Refusal::at("precondition")(Problem::invalid("a precondition must have a condition"))),
    }
}

pub(super) fn check_length(field: &'static str, versions: &[u64]) -> Result<(), Refusal> {
    if versions.len() > VERSIONS_MAX {
        return Err(Refusal::at(field)(Problem::invalid("a list may have at most 1024 versions")));
    }
    Ok(())
}

pub(super) fn arguments(action: Action<'_>, text: String) -> Result<Bytes, Refusal> {
    operations::arguments(action, Bytes::from(text)).map_err(Refusal::at("arguments"))
}

pub(super) fn lag(lag: Lag) -> protobuf::Lag {
    let milliseconds = match lag {
        Lag::Milliseconds(milliseconds) => Some(milliseconds),
        Lag::Unknown => None,
    };
    protobuf::Lag { milliseconds }
}

/// Converts JSON from a node. Empty JSON stands for null.
pub(super) fn json(json: &[u8]) -> String {
    if json.is_empty() { "null".to_owned() } else { String::from_utf8_lossy(json).into_owned() }
}

/// Converts a header value that was made or checked here, and so is visible ASCII.
pub(super) fn text(value: Option<&HeaderValue>) -> String {
    value.and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned()
}

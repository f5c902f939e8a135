//! Runs the tools that are commands. The version that the caller saw becomes the command's precondition, so a repetition has no
//! second effect.

use berth_shared::auth::{AUDIT, Role};
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::message::Precondition;
use berth_shared::protocol::tags::{Conditions, History, Tag, Tags};
use http::HeaderValue;
use tokio_util::sync::CancellationToken;

use super::call::{self, Entity, Waiting};
use super::exchange::{Exchange, Failure};
use super::output::Object;
use crate::admission::Access;
use crate::forward::{Action, Command};
use crate::operations::Executed;
use crate::operations::creation::Creation;
use crate::operations::problem::{Problem, ProblemCode};
use crate::operations::session::Session;
use crate::operations::wait::Wait;

/// Begins an idempotency key that names the history of the call's version. A tool's version is a number, and a model in strict
/// mode can send no argument that the tool does not list.
const IN_HISTORY: &str = "restored-";

/// A new key that names `history`.
pub(super) fn key_in_history(history: History, random: u64) -> String {
    format!("{IN_HISTORY}{history}-{random:x}")
}

fn history_of_key(key: &HeaderValue) -> Option<History> {
    let (history, _) = key.to_str().ok()?.trim_start_matches('"').strip_prefix(IN_HISTORY)?.split_once('-')?;
    History::parse(history)
}

impl Exchange {
    /// `left` ends only the wait for `until`.
    pub(super) async fn command(
        &self,
        mut call: call::Command<'_>,
        left: &CancellationToken,
    ) -> Result<Object, Failure> {
        let operations = self.operations();
        let (key, creation) = match &call.entity {
            Entity::Named(key) => (key.clone(), None),
            Entity::Generated { prefix } => {
                let creation = Creation::choose_id(
                    &operations.forward,
                    call.kind,
                    prefix,
                    &self.principal,
                    call.idempotency_key.clone(),
                )?;
                (creation.key.clone(), Some(creation))
            }
        };
        self.authorize(Role::Write, call.kind, Some(&key))?;

        let started = operations.seams.clock.now();
        let result = match self.repair(&mut call).await {
            Ok(hints) => self.execute(&call, &key, creation.as_ref()).await.map_err(|problem| hints.add_to(problem)),
            Err(problem) => Err(problem),
        };

        if left.is_cancelled() {
            operations.metrics.outcomes.count_abandoned(started, operations.seams.clock.now());
        }
        self.audit(&call, &key, result.as_ref().map(|(executed, _)| executed));
        let (mut executed, wait) = match result {
            Ok(done) => done,
            Err(problem) => return Err(self.explain(problem, &call, &key).await),
        };

        drop(call);
        let is_met = match wait {
            Some(wait) => left.run_until_cancelled(operations.waits.after_command(wait, &mut executed)).await,
            None => None,
        };

        let result = Object::entity(&key).with("version", executed.version).with_part("reply", &executed.reply);
        Ok(result
            .with_state(executed.state.as_deref())
            .with_some("untilMet", is_met)
            .with_some("replayed", executed.replayed.then_some(true)))
    }

    async fn execute<'a>(
        &'a self,
        call: &call::Command<'_>,
        key: &'a EntityKey,
        creation: Option<&Creation>,
    ) -> Result<(Executed, Option<Wait<'a>>), Problem> {
        let (operations, session, Waiting { until, time }) = (self.operations(), Session::none(), &call.waiting);
        let deadline = operations.seams.clock.now() + *time;
        let _permit = operations.entrance.admit()?;
        let wait = match until.is_empty() {
            true => None,
            false => Some(operations.waits.prepare(key, until, &self.principal, *time).await?),
        };
        let _entity_permit = operations.entrance.admit_entity(key, Access::Command)?;

        let command = |precondition, idempotency_key| Command {
            key,
            action: Action::Run(call.name),
            is_forced: false,
            earlier_key: None,
            principal: &self.principal,
            body: &call.body,
            precondition,
            idempotency_key,
            sequence: None,
            place: None,
            wants_state: true,
            time: deadline.since(operations.seams.clock.now()),
            traceparent: &self.traceparent,
        };
        if let Some(creation) = creation {
            return Ok((
                operations.commands.create(creation, command(Precondition::None, None), &session).await?,
                wait,
            ));
        }

        let precondition = match call.version {
            None => Precondition::None,
            // `Absent` would pass again after a deletion.
            Some(0) => Precondition::New,
            Some(version) => {
                let tag = Tag { version, history: call.idempotency_key.as_ref().and_then(history_of_key) };
                Conditions { if_match: Some(Tags::Listed(vec![tag])), if_none_match: None }.into_precondition()
            }
        };

        let mut result =
            operations.commands.execute(command(precondition, call.idempotency_key.clone()), &session).await;
        if let (Err(problem), Some(version)) = (&result, call.version)
            && problem.code() == ProblemCode::Shared(Code::VersionMismatch)
            && problem.current_version() == Some(version)
        {
            // The entity was deleted at the version that the caller saw, and no precondition can say that. The key keeps two
            // copies of this call from both passing, if the entity is deleted again between them.
            let key = revival_key(version, call);
            result = Box::pin(operations.commands.execute(command(Precondition::Absent, key), &session)).await;
        }
        Ok((result?, wait))
    }

    fn audit(&self, call: &call::Command<'_>, key: &EntityKey, result: Result<&Executed, &Problem>) {
        let outcome = match result {
            Ok(executed) if executed.replayed => "replayed",
            Ok(_) => "ok",
            Err(problem) => problem.code().as_str(),
        };
        tracing::info!(
            target: AUDIT,
            principal = &*self.principal.name,
            via = "mcp",
            entity = key.as_str(),
            command = call.name,
            outcome,
            version = result.ok().map(|executed| executed.version),
            client = Some(&*self.client).filter(|client| !client.is_empty()),
            from = self.about().from,
            trace_id = self.trace.traceparent.trace_id_text(),
            "command through MCP"
        );
    }
}

/// The idempotency key of a command to an entity that was deleted at `version`.
fn revival_key(version: Version, call: &call::Command<'_>) -> Option<HeaderValue> {
    let hash = blake3::Hasher::new().update(call.name.as_bytes()).update(&call.body).finalize();
    HeaderValue::try_from(format!("mcp-{version}-{}", hash.to_hex())).ok()
}

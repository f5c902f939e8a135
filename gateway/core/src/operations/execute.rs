//! Commands and deletions.

use berth_shared::auth::{Role, Target};
use berth_shared::ids::Version;
use berth_shared::problem::Code;
use berth_shared::protocol::message::{CREATION_NOT_YET, Precondition, Response};
use berth_shared::protocol::tags::History;
use berth_shared::protocol::{access, sequence};
use berth_shared::seam::BootInstant;
use bytes::Bytes;
use http::HeaderValue;

use super::problem::Problem;
use super::session::Session;
use super::{Operations, body, groups, tags};
use crate::forward::{Action, Command, idempotency_key};
use crate::nodes::Nodes;
use crate::outcomes::IfAbandoned;

/// Result of a command. Its JSON is a part of the node's response, and not copied.
#[derive(Debug)]
pub(crate) struct Executed {
    pub(crate) version: Version,
    /// Set after a restore or a recovery.
    pub(crate) history: Option<History>,
    /// JSON.
    pub(crate) reply: Bytes,
    /// JSON; `None` if it was not requested.
    pub(crate) state: Option<Bytes>,
    /// Set for the stored outcome of an earlier request with the same idempotency key or sequence number.
    pub(crate) replayed: bool,
    pub(crate) session: Option<HeaderValue>,
    /// The key that the command ran under; empty if it had only a sequence number.
    pub(crate) idempotency_key: HeaderValue,
    /// Set if the gateway made that key.
    pub(crate) is_key_made: bool,
}

/// Extracts the arguments of a command from its body. The node's decoder checks them once, including whether they are JSON.
pub(crate) fn arguments(action: Action<'_>, body: Bytes) -> Result<Bytes, Problem> {
    match action {
        Action::Delete | Action::Erase if body.is_empty() => Ok(body),
        Action::Delete | Action::Erase => Err(Problem::invalid("a deletion must not have a body")),
        Action::Run(_) => {
            body::check_size(body.len())?;
            let text = body::without_mark(&body)?;
            body::check_depth(&text)?;
            // Clients generated from the OpenAPI document send omitted arguments as `null`.
            Ok(if text.is_empty() || text.trim_ascii() == b"null" { Bytes::from_static(b"{}") } else { text })
        }
    }
}

impl<N: Nodes> Operations<N> {
    /// Runs a command, which must be admitted and authorized.
    pub(crate) async fn execute(&self, command: Command<'_>, session: &Session) -> Result<Executed, Problem> {
        let running = self.begin(&command);
        let unfinished = IfAbandoned::new(|| self.note_abandoned(&running));
        let result = self.run_command(command, session, running.started).await;
        unfinished.finish();
        result.map_err(|problem| self.note_problem(&running, problem))
    }

    async fn run_command(
        &self,
        command: Command<'_>,
        session: &Session,
        began: BootInstant,
    ) -> Result<Executed, Problem> {
        if command.sequence.is_some() && !command.is_forced && command.acting().is_checked() {
            return Err(Problem::new(Code::Forbidden, access::NO_SEQUENCES).told_to(command.principal));
        }
        // The key of a handler's command was charged before its target was noted.
        if command.earlier_key.is_none() {
            self.charge_key(&command)?;
        }
        let (slot, time) = self.admit_command(command.key, began, command.time).await?;
        let sent_at = began + command.time - time;
        let command = Command { time, ..command };
        // A sequence number makes retries safe by itself.
        let is_keyless = command.idempotency_key.is_none() && command.sequence.is_some();
        let is_key_made = command.idempotency_key.is_none() && !is_keyless;
        let idempotency_key = match &command.idempotency_key {
            Some(key) => key.clone(),
            None if is_keyless => HeaderValue::from_static(""),
            None => idempotency_key::make(self.seams.clock.wall_micros(), self.seams.random.next_u128()),
        };
        let (key, principal, is_forced) = (command.key, command.principal, command.is_forced);
        let (has_sequence, is_creation) = (command.sequence.is_some(), command.precondition == Precondition::New);
        let forwarded = self.forward_within_limits(command, &idempotency_key).await?;
        let problem = match forwarded.inspect(|_| slot.observe(self.forward.outcome(sent_at, Some(0)))) {
            Ok(reply) => match reply.response() {
                Response::Executed(executed) => {
                    return Ok(Executed {
                        version: executed.version,
                        history: tags::history_at(self.forward.nodes(), executed.seen),
                        reply: reply.part(executed.reply),
                        state: executed.state.map(|state| reply.part(state)),
                        replayed: executed.replayed,
                        session: session.after(self.forward.nodes().cluster(), reply.shard, executed.seen),
                        idempotency_key,
                        is_key_made,
                    });
                }
                Response::Refused(refusal) if is_key_made && refusal.code == Code::KeyExpired => {
                    tracing::error!("a node refused a new idempotency key as too old or too new: clocks disagree");
                    Problem::new(Code::Unavailable, "the clocks of the cluster disagree; this request was not applied")
                }
                response => {
                    if matches!(&response, Response::Refused(refusal) if refusal.code == Code::Overloaded) {
                        self.note_overload(key);
                    }
                    self.refused(&reply, &response, session, Code::UnknownOutcome).told_to(principal)
                }
            },
            Err(code @ Code::Overloaded) => {
                self.note_overload(key);
                Problem::given_up(code)
            }
            Err(Code::NeedsUpdate) if is_forced || !principal.grants.allow(Role::Write, Target::Entity(key)) => {
                Problem::new(Code::NeedsUpdate, access::NOT_YET)
            }
            Err(Code::NeedsUpdate) if is_creation => Problem::new(Code::NeedsUpdate, CREATION_NOT_YET),
            Err(Code::NeedsUpdate) if key.kind() == groups::KIND && !has_sequence => {
                Problem::new(Code::NeedsUpdate, groups::KEYS_NOT_YET)
            }
            Err(Code::NeedsUpdate) if !self.forward.nodes().is_replicated(key.kind()) => {
                Problem::new(Code::NeedsUpdate, sequence::NOT_YET)
            }
            Err(Code::UnknownOutcome) if is_keyless => Problem::new(
                Code::UnknownOutcome,
                "the command may or may not have been applied; retry with the same Berth-Sequence to get its outcome",
            ),
            Err(code) => Problem::given_up(code),
        };
        if is_key_made || (problem.is_unknown_outcome() && !is_keyless) {
            return Err(problem.with_idempotency_key(idempotency_key));
        }
        Err(problem)
    }
}

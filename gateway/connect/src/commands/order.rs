//! Sends one command until its outcome is known, and tells the faults of the record from those of the flow.

use std::sync::Arc;
use std::time::Duration;

use berth_client::{Client, Code, Error, Execute, Problem};
use berth_shared::key::NO_PARENT;
use berth_shared::telemetry::TraceContext;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::Command;
use crate::driver::{Delivery, Record};

/// Time for which the client retries by itself, before the outage is reported. It waits for `Retry-After` after a 429, while the
/// command keeps its place among those in flight. So an overloaded cluster gets fewer commands, and the source is not read on.
const DEADLINE: Duration = Duration::from_secs(10);
/// No entity reaches this version.
const VERSION_NEVER: u64 = i64::MAX as u64;

/// A command, with what makes its repetition harmless.
#[derive(Clone, Debug)]
pub(crate) struct Order {
    pub(crate) command: Command,
    pub(crate) once: Once,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Once {
    /// Protects for ever. The numbers of a sender must increase in the order in which they are sent.
    Sequence { sender: Arc<str>, offset: u64, output: u32 },
    /// An idempotency key, which protects for a day by default.
    Key(String),
    /// A key, which Berth checks first, and a sequence number.
    Both { key: String, sender: Arc<str>, offset: u64 },
    /// Asks for the outcome of a number. The command has a condition that never holds, so it cannot run.
    Inquiry { sender: Arc<str>, offset: u64 },
}

/// See [`super::Sent`].
#[derive(Debug)]
pub(crate) enum Outcome {
    Applied,
    Repeated,
    /// A higher number has arrived, so this one's outcome is no longer known.
    Passed,
    /// The key was used for another version of the command, which was either applied or rejected.
    Changed,
    /// An inquiry has found, now or earlier, that no command had its number.
    Unused,
    Failed(String),
    Stopped {
        cause: String,
        may_have_applied: bool,
        is_about_credential: bool,
        /// The kind or command that Berth does not have, if that is the cause.
        unknown: Option<String>,
    },
}

/// Reports an outage and waits. It gets the number of earlier pauses, and the cause.
pub(super) type Pause<'a> = dyn Fn(u32, String) -> BoxFuture<'a, ()> + Sync + 'a;

impl Order {
    /// Sends a command that a flow has made of `record`, within the record's trace.
    pub(crate) async fn deliver(&self, client: &Client, record: &Record, delivery: &dyn Delivery) -> Outcome {
        let pause = |attempt, cause: String| async move { delivery.pause(attempt, &cause).await }.boxed();
        self.send(client, record.trace(), &pause).await
    }

    pub(super) async fn send(&self, client: &Client, trace: Option<TraceContext<'_>>, pause: &Pause<'_>) -> Outcome {
        let (mut pauses, mut may_have_applied) = (0_u32, false);
        loop {
            let error = match self.outcome_of(self.request(client, trace).await, may_have_applied) {
                Ok(outcome) => return outcome,
                Err(error) => error,
            };
            may_have_applied |= matches!(error, Error::UnknownOutcome { .. });
            let asked = error.problem().and_then(|problem| problem.retry_after).unwrap_or_default();
            tokio::join!(pause(pauses, error.to_string()), tokio::time::sleep(asked));
            pauses = pauses.saturating_add(1);
        }
    }

    /// The error is an outage, after which the command must be sent again.
    pub(super) fn outcome_of(
        &self,
        result: Result<berth_client::Outcome, Error>,
        may_have_applied: bool,
    ) -> Result<Outcome, Error> {
        match result {
            Ok(outcome) if outcome.replayed => Ok(Outcome::Repeated),
            Ok(_) => Ok(Outcome::Applied),
            Err(error) if !error.is_outage() => Ok(self.judge(&error, may_have_applied)),
            Err(error) => Err(error),
        }
    }

    pub(super) fn request(&self, client: &Client, trace: Option<TraceContext<'_>>) -> Execute {
        let [kind, id, name, _] = self.command.parts();
        // Nothing is read, so a session of its own saves the gateway from merging tokens.
        let entity = client.session().entity(kind, id);
        let mut request = entity.execute(name, self.command.body()).without_state().deadline(DEADLINE);
        if let Some(trace) = trace {
            request = request.traceparent(trace.parent.text().as_str()).tracestate(trace.state);
        }

        match &self.once {
            Once::Sequence { sender, offset, output } => request.sequence(sender, *offset, *output),
            Once::Key(key) => request.idempotency_key(key),
            Once::Both { key, sender, offset } => request.idempotency_key(key).sequence(sender, *offset, 0),
            Once::Inquiry { sender, offset } => request.sequence(sender, *offset, 0).if_version(VERSION_NEVER),
        }
    }

    fn judge(&self, error: &Error, may_have_applied: bool) -> Outcome {
        let [kind, id, name, _] = self.command.parts();
        let cause = format!("{name} on {kind}/{id}: {error}");
        match error.problem() {
            Some(Problem { code: Code::Repeated, .. }) => Outcome::Passed,
            Some(Problem { code: Code::KeyReused, .. }) => Outcome::Changed,
            Some(Problem { code: Code::VersionMismatch, .. })
                if matches!(self.once, Once::Inquiry { .. } | Once::Both { .. }) =>
            {
                Outcome::Unused
            }
            // A wrong address gives the same code, and is no fault of the record.
            Some(Problem { code: Code::NotFound, reason: Some(reason), .. }) if reason == NO_PARENT => {
                Outcome::Failed(cause)
            }
            Some(problem) if is_fault_of_record(problem) => Outcome::Failed(cause),
            problem => {
                let is_about_credential = problem.is_some_and(|problem| matches!(problem.status, 401 | 403));
                let unknown = match error.code() {
                    Some(Code::UnknownKind) => Some(kind.to_owned()),
                    Some(Code::UnknownCommand) => Some(name.to_owned()),
                    _ => None,
                };
                Outcome::Stopped { cause, may_have_applied, is_about_credential, unknown }
            }
        }
    }
}

impl Outcome {
    /// True if an ordered batch goes on after it.
    pub(super) fn passes(&self) -> bool {
        matches!(self, Self::Applied | Self::Repeated | Self::Passed)
    }

    /// Blames the record for an unknown kind or command, unless the flow's `programs` spell that name. It is then a mistake in the
    /// flow or a missing update of the nodes, and would turn the whole source into dead letters.
    pub(crate) fn blaming_record(self, programs: &str) -> Self {
        match self {
            Self::Stopped { cause, may_have_applied: false, unknown: Some(name), .. }
                if !programs.contains(&format!("\"{name}\"")) =>
            {
                Self::Failed(format!("{cause}. If the nodes once had `{name}`, check the entity before a replay"))
            }
            other => other,
        }
    }
}

fn is_fault_of_record(problem: &Problem) -> bool {
    match problem.code {
        Code::Rejected => true,
        // A proxy may have damaged the header of every command.
        Code::InvalidRequest => !problem.errors.is_empty() || !problem.detail.contains("Berth-Sequence"),
        // This includes a proxy's limit on bodies. Headers that are too large (431) are the same for all records.
        _ => problem.status == 413,
    }
}

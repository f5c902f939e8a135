//! Explains requests: names their work in spans, logs a failure with its trace id, and lists failed commands for the console.

use berth_shared::auth::Principal;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::seam::BootInstant;
use berth_shared::telemetry::{CommandSpan, Role, TraceContext};

use super::Operations;
use super::problem::{Problem, ProblemCode};
use crate::failed_commands::FailedCommand;
use crate::forward::{Action, Command};
use crate::nodes::Nodes;
use crate::outcomes::PATIENCE_MIN;

/// The log target of these lines.
const REQUESTS: &str = "berth::requests";
/// The outcome of a request whose client has left.
pub(crate) const ABANDONED: &str = "abandoned";

/// The parts of a running command that operators may see.
pub(super) struct Running<'a> {
    key: &'a EntityKey,
    name: &'a str,
    principal: &'a Principal,
    traceparent: &'a str,
    pub(super) started: BootInstant,
}

impl Problem {
    /// True if the cluster or a kind's code is at fault, and not the request.
    pub(crate) fn is_failure(&self) -> bool {
        matches!(
            self.code(),
            ProblemCode::Shared(
                Code::Internal | Code::Unavailable | Code::UnknownOutcome | Code::NeedsUpdate | Code::Building
            )
        )
    }

    /// Makes this the outcome of a span that no request ends.
    pub(super) fn mark(&self, span: &tracing::Span) {
        match self.is_failure() {
            true => span.set_failure(self.code().as_str()),
            false => span.set_outcome(self.code().as_str(), self.reason()),
        }
    }

    /// Logs a problem that a client gets with this trace id. Only the detail of a failure is logged, because others may quote
    /// the request or a state.
    pub fn log(&self, trace_id: u128) {
        let content = self.content();
        let (code, trace_id) = (content.code.as_str(), || format!("{trace_id:032x}"));
        let (kind, command) = content.command.as_ref().map(|(kind, command)| (&**kind, &**command)).unzip();
        if self.is_failure() {
            let detail = &*content.detail;
            tracing::warn!(target: REQUESTS, trace_id = trace_id(), code, kind, command, detail, "a request failed");
        } else {
            let reason = self.reason();
            tracing::debug!(target: REQUESTS, trace_id = trace_id(), code, kind, command, reason, "a request was rejected");
        }
    }
}

impl<N: Nodes> Operations<N> {
    /// Names the command in the request's span.
    pub(super) fn begin<'a>(&self, command: &Command<'a>) -> Running<'a> {
        let &Command { key, action, principal, traceparent, .. } = command;
        let name = match action {
            Action::Run(name) => name,
            Action::Delete => "(delete)",
            Action::Erase => "(erase)",
        };
        if self.tracing.exports() {
            let span = tracing::Span::current();
            span.set_command(key.kind(), name);
            span.set_entity(key);
        }
        Running { key, name, principal, traceparent, started: self.seams.clock.now() }
    }

    /// Names the entity of a read in the request's span.
    pub(super) fn begin_read(&self, key: &EntityKey) {
        if self.tracing.exports() {
            let span = tracing::Span::current();
            span.set_kind(key.kind());
            span.set_entity(key);
        }
    }

    /// Begins the trace of one run of a live query, and returns its span with the context for nodes. Runs are shared and
    /// go on for hours, so they only link to the request that has started the query.
    pub(super) fn begin_live_run(&self, kind: &str, cause: &str) -> (tracing::Span, String) {
        if !self.tracing.exports() {
            return (tracing::Span::none(), String::new());
        }
        let cause = TraceContext::parse(cause).map(|cause| cause.parent);
        let trace = self.tracing.linked("live query", Role::Internal, cause, &*self.seams.random);
        trace.span.set_kind(kind);
        (trace.span, trace.traceparent.to_string())
    }

    pub(super) fn note_problem(&self, running: &Running<'_>, problem: Problem) -> Problem {
        let entry = self.entry(running, problem.code().as_str(), problem.reason());
        self.metrics.failed_commands.add(entry, problem.is_failure());
        problem.with_command(running.key.kind(), running.name)
    }

    pub(super) fn note_abandoned(&self, running: &Running<'_>) {
        let now = self.seams.clock.now();
        self.metrics.outcomes.count_abandoned(running.started, now);
        let waited = now.since(running.started);
        if waited >= PATIENCE_MIN {
            let entry = self.entry(running, ABANDONED, None);
            let (trace_id, kind, command) = (&*entry.trace_id, running.key.kind(), running.name);
            tracing::warn!(target: REQUESTS, trace_id, kind, command, ?waited, "a client gave up waiting for a command");
            self.metrics.failed_commands.add(entry, true);
        }
    }

    fn entry(&self, running: &Running<'_>, outcome: &'static str, reason: Option<&str>) -> FailedCommand {
        FailedCommand {
            at_millis: self.seams.clock.wall_micros() / 1000,
            entity: running.key.as_str().to_owned(),
            command: running.name.to_owned(),
            principal: running.principal.name.to_string(),
            outcome,
            reason: reason.map(str::to_owned),
            trace_id: TraceContext::parse(running.traceparent)
                .map(|trace| trace.parent.trace_id_text())
                .unwrap_or_default(),
        }
    }
}

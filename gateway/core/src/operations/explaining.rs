//! Explains requests: names their work in spans, logs a failure with its trace id, and lists failed commands for the console.

use berth_shared::auth::Principal;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::seam::{BootInstant, Seams};
use berth_shared::telemetry::{CommandSpan, Role, TraceContext, Tracing};

use super::problem::{Problem, ProblemCode};
use crate::failed_commands::FailedCommand;
use crate::forward::Command;
use crate::metrics::Metrics;
use crate::outcomes::PATIENCE_MIN;

/// The log target of these lines.
const REQUESTS: &str = "berth::requests";
/// Limits on what the list of failures keeps of an invalid body.
const FIELDS_MAX: usize = 3;
const POINTER_CHARACTERS_MAX: usize = 100;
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

impl<'a> Running<'a> {
    /// Names the command in the request's span.
    pub(super) fn begin(command: &Command<'a>, tracing: Tracing, started: BootInstant) -> Self {
        let &Command { key, action, principal, traceparent, .. } = command;
        let name = action.name();
        if tracing.exports() {
            let span = tracing::Span::current();
            span.set_command(key.kind(), name);
            span.set_entity(key);
        }
        Self { key, name, principal, traceparent, started }
    }

    pub(super) fn note_problem(&self, problem: Problem, metrics: &Metrics, seams: &Seams) -> Problem {
        let mut entry = self.entry(seams, problem.code().as_str(), problem.reason());
        let invalid = problem.content().errors.iter().take(FIELDS_MAX);
        entry.fields = invalid.map(|error| error.pointer.chars().take(POINTER_CHARACTERS_MAX).collect()).collect();
        metrics.failed_commands.add(entry, problem.is_failure());
        problem.with_command(self.key.kind(), self.name)
    }

    pub(super) fn note_abandoned(&self, metrics: &Metrics, seams: &Seams) {
        let now = seams.clock.now();
        metrics.outcomes.count_abandoned(self.started, now);

        let waited = now.since(self.started);
        if waited >= PATIENCE_MIN {
            let entry = self.entry(seams, ABANDONED, None);
            let (trace_id, kind, command) = (&*entry.trace_id, self.key.kind(), self.name);
            tracing::warn!(target: REQUESTS, trace_id, kind, command, ?waited, "a client gave up waiting for a command");
            metrics.failed_commands.add(entry, true);
        }
    }

    fn entry(&self, seams: &Seams, outcome: &'static str, reason: Option<&str>) -> FailedCommand {
        FailedCommand {
            at_millis: seams.clock.wall_micros() / 1000,
            entity: self.key.as_str().to_owned(),
            command: self.name.to_owned(),
            principal: self.principal.name.to_string(),
            outcome,
            reason: reason.map(str::to_owned),
            fields: Vec::new(),
            trace_id: TraceContext::parse(self.traceparent).map_or_default(|trace| trace.parent.trace_id_text()),
        }
    }
}

/// Names the entity of a read in the request's span.
pub(super) fn begin_read(tracing: Tracing, key: &EntityKey) {
    if tracing.exports() {
        let span = tracing::Span::current();
        span.set_kind(key.kind());
        span.set_entity(key);
    }
}

/// Begins the trace of one run of a live query, and returns its span with the context for nodes. Runs are shared and
/// go on for hours, so they only link to the request that has started the query.
pub(super) fn begin_live_run(tracing: Tracing, seams: &Seams, kind: &str, cause: &str) -> (tracing::Span, String) {
    if !tracing.exports() {
        return (tracing::Span::none(), String::new());
    }

    let cause = TraceContext::parse(cause).map(|cause| cause.parent);
    let trace = tracing.linked("live query", Role::Internal, cause, &*seams.random);
    trace.span.set_kind(kind);
    (trace.span, trace.traceparent.to_string())
}

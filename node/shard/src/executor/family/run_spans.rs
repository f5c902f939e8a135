//! Gives each `run` of a traced command a span, below that of the decision which has asked for it.

use berth_node_entity::family::RunStep;
use berth_shared::problem::Code;
use berth_shared::telemetry::{CommandSpan, RequestSpan, Traceparent, Tracing};

/// Returns the observer for one attempt at a command. `command` is its span, if that is recorded.
pub(in crate::executor) fn observer(command: Option<Traceparent>) -> impl FnMut(RunStep<'_>) {
    let mut open: Vec<RequestSpan> = Vec::new();
    move |step| {
        let Some(parent) = open.last().map(|run| run.traceparent).or(command) else { return };
        match step {
            RunStep::Began { kind, command } => {
                let run = Tracing::step("run", parent);
                run.span.set_command(kind, command);
                open.push(run);
            }
            RunStep::Accepted => end(&mut open).set_outcome("ok", None),
            RunStep::Rejected { reason } => end(&mut open).set_outcome(Code::Rejected.as_str(), Some(reason)),
            RunStep::Failed => end(&mut open).set_failure(Code::Internal.as_str()),
            RunStep::Interrupted => end(&mut open).set_outcome("interrupted", None),
        }
    }
}

/// The innermost span, which ends when the caller drops it.
fn end(open: &mut Vec<RequestSpan>) -> tracing::Span {
    open.pop().map_or_else(tracing::Span::none, |run| run.span)
}

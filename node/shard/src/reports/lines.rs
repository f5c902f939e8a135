//! Writes the log lines of a report: those of its script, and one for the decision itself.

use berth_shared::kind_log::{Level, SCRIPT_TARGET};
use berth_shared::telemetry::Traceparent;
use berth_shared::views::activity_view::Cause;

use super::closed::{Closed, is_id_exported};

/// Every decision has a line here, which is an error if the kind's code has failed, and otherwise for debugging.
const TARGET: &str = "berth::decisions";

/// Logs with the fields that name a report's entity, command and trace. A statement's level must be a constant.
macro_rules! log {
    ($target:expr, $level:ident, $report:ident, $($rest:tt)*) => {
        tracing::event!(
            target: $target,
            tracing::Level::$level,
            command = $report.command,
            entity.kind = $report.key.kind(),
            entity.id = is_id_exported($report.key.kind()).then(|| $report.key.id()),
            trace_id = $report.trace.map(Traceparent::trace_id_text),
            span_id = $report.trace.map(|trace| format!("{:016x}", trace.parent_id())),
            $($rest)*
        )
    };
}

pub(super) fn write(report: &Closed<'_>) {
    for line in report.lines.iter().filter(|line| !line.is_logged) {
        // The text is a field, so that its line breaks cannot pass for further entries of the log.
        let text = line.text.as_str();
        match line.level {
            Level::Debug => log!(SCRIPT_TARGET, DEBUG, report, text, "a script says"),
            Level::Info => log!(SCRIPT_TARGET, INFO, report, text, "a script says"),
            Level::Warn => log!(SCRIPT_TARGET, WARN, report, text, "a script says"),
            Level::Error => log!(SCRIPT_TARGET, ERROR, report, text, "a script says"),
        }
    }

    let (cause, outcome, reason) = (report.cause.as_str(), report.outcome.as_str(), report.reason);
    // The failure of a run is that of its command, and is logged once.
    match report.failure.filter(|_| report.cause != Cause::Run) {
        Some(failure) => {
            let error = failure.message.as_ref().unwrap_or(&failure.summary);
            let stack = Some(failure.stack.as_str()).filter(|stack| !stack.is_empty());
            log!(TARGET, ERROR, report, cause, outcome, %error, stack, "a kind failed to handle a command");
        }
        None => log!(TARGET, DEBUG, report, cause, outcome, reason, micros = report.times.total_micros(), "a decision"),
    }
}

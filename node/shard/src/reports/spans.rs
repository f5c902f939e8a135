//! Makes the spans of a report. They have names, ids and codes, but neither the lines nor the message of a failure.

use berth_shared::problem::Code;
use berth_shared::seam::BootInstant;
use berth_shared::telemetry::{Role, TimedSpan};
use berth_shared::views::activity_view::{Cause, Outcome};

use super::Origin;
use super::closed::{Closed, is_id_exported, root_text};
use super::runs::Runs;
use crate::Shard;

/// A shorter part of a decision's time is only an attribute, so that a quick command costs a collector one span.
const PART_MICROS_MIN: u64 = 2000;

/// It starts with its command, because messages, calls and events need its id before the decision has ended.
pub(super) struct DecisionSpan {
    pub(super) span: TimedSpan,
    /// The same moment by both clocks.
    start: (BootInstant, u64),
}

impl DecisionSpan {
    /// `None` if the node exports nothing, and for a request without a trace.
    pub(super) fn start(shard: &Shard, cause: Cause, origin: Origin<'_>, arrived: BootInstant) -> Option<Box<Self>> {
        let tracer = shard.reports().options.tracer.as_ref()?;
        let (parent, link) = match origin {
            Origin::Request(received) => (Some(received?), None),
            Origin::Later(link) => (None, link),
        };
        let role = match cause {
            Cause::Command => Role::Server,
            Cause::Message | Cause::Answer => Role::Consumer,
            Cause::Run | Cause::Timer | Cause::Maintenance => Role::Internal,
        };

        let waited = shard.seams.clock.now().since(arrived);
        let time_micros = shard.seams.clock.wall_micros().saturating_sub(waited.as_micros() as u64);
        let span = tracer.start(cause.as_str(), role, parent, time_micros);
        if let Some(link) = link {
            span.link(link);
        }
        Some(Box::new(Self { span, start: (arrived, time_micros) }))
    }

    pub(super) fn end(&self, report: &Closed<'_>, runs: &Runs) {
        let Some(tracer) = report.shard.reports().options.tracer.as_ref().filter(|_| self.span.is_sampled()) else {
            return;
        };

        // A command may alternate between these. Their spans show the sums, one after another.
        let mut time_micros = self.start.1;
        for (name, attribute, micros) in [
            ("wait", "berth.waiting_micros", report.times.waiting_micros),
            ("load", "berth.loading_micros", report.times.loading_micros),
            ("decide", "berth.deciding_micros", report.times.deciding_micros),
            ("commit", "berth.committing_micros", report.times.committing_micros),
        ] {
            self.span.set_number(attribute, micros);
            if micros >= PART_MICROS_MIN {
                tracer.start_part(name, &self.span, time_micros).end(time_micros + micros);
            }
            time_micros += micros;
        }

        let mut spans: Vec<TimedSpan> = Vec::new();
        for (parent, run) in runs.reports(*report) {
            let parent = parent.and_then(|place| spans.get(place)).unwrap_or(&self.span);
            let span = tracer.start_part("run", parent, self.micros_of(run.began));
            describe(&span, &run);
            span.end(self.micros_of(run.ended));
            spans.push(span);
        }

        describe(&self.span, report);
        self.span.end(time_micros);
    }

    fn micros_of(&self, instant: BootInstant) -> u64 {
        self.start.1 + instant.since(self.start.0).as_micros() as u64
    }
}

fn describe(span: &TimedSpan, report: &Closed<'_>) {
    span.rename(format!("{}/{}", report.kind, report.command));
    span.set_text("berth.kind", report.kind);
    span.set_text("berth.command", report.command);
    if is_id_exported(report.key.kind()) {
        span.set_text("berth.id", report.key.id().to_owned());
        span.set_text("berth.root", root_text(report.key));
    }
    span.set_text("berth.cause", report.cause.as_str());
    span.set_text("berth.outcome", report.outcome.as_str());
    span.set_number("berth.shard", report.shard.id().0.into());
    if let Some(reason) = report.reason {
        span.set_text("berth.reason", reason.to_owned());
    }
    if let Some(deployment) = report.deployment {
        span.set_number("berth.deployment", deployment);
    }

    if matches!(report.cause, Cause::Message | Cause::Answer) {
        span.set_text("messaging.system", "berth");
        span.set_text("messaging.operation.name", "process");
        span.set_text("messaging.operation.type", "process");
        span.set_text("messaging.destination.name", report.kind);
    }

    if let Some(failure) = report.failure.filter(|failure| !failure.stack.is_empty()) {
        span.set_text("code.stacktrace", failure.stack.clone());
    }
    if report.is_error() || (report.outcome, report.reason) == (Outcome::Refused, Some(Code::Unavailable.as_str())) {
        let summary = report.failure.map_or("", |failure| &failure.summary);
        span.fail(report.reason.unwrap_or(report.outcome.as_str()), summary);
    }
}

//! Berth's own attributes of spans, which say what ran and how it ended. They never have a body or a detail.

use opentelemetry::trace::Status;
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;

use crate::key::EntityKey;

/// Describes the work of a span. Each method does nothing if the span is disabled.
pub trait CommandSpan {
    fn set_kind(&self, kind: &str);

    fn set_command(&self, kind: &str, command: &str);

    /// Sets the entity's id, and the root of its family as `kind/id`.
    fn set_entity(&self, key: &EntityKey);

    /// `outcome` is `ok` or the code of a problem. `reason` is the kind's own code of a rejection.
    fn set_outcome(&self, outcome: &str, reason: Option<&str>);

    /// Sets an outcome that is no fault of the caller, and marks the span as failed.
    fn set_failure(&self, outcome: &str);
}

impl CommandSpan for Span {
    fn set_kind(&self, kind: &str) {
        set(self, "berth.kind", kind);
    }

    fn set_command(&self, kind: &str, command: &str) {
        self.set_kind(kind);
        set(self, "berth.command", command);
    }

    fn set_entity(&self, key: &EntityKey) {
        if !self.is_disabled() {
            let (root_kind, root_id) = key.root();
            set(self, "berth.id", key.id());
            set(self, "berth.root", &format!("{root_kind}/{root_id}"));
        }
    }

    fn set_outcome(&self, outcome: &str, reason: Option<&str>) {
        set(self, "berth.outcome", outcome);
        if let Some(reason) = reason {
            set(self, "berth.reason", reason);
        }
    }

    fn set_failure(&self, outcome: &str) {
        self.set_outcome(outcome, None);
        set(self, "error.type", outcome);
        self.set_status(Status::error(""));
    }
}

fn set(span: &Span, name: &'static str, value: &str) {
    if !span.is_disabled() {
        span.set_attribute(name, value.to_owned());
    }
}

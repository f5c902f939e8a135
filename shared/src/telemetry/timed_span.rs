//! Spans whose caller gives their times, so that they can be made from measurements after the work is done. Those of
//! `tracing` always last from their creation until they are dropped.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use opentelemetry::global::BoxedTracer;
use opentelemetry::trace::{SpanBuilder, SpanKind, Status, TraceContextExt};
use opentelemetry::{Context, ContextGuard, KeyValue};
use opentelemetry_sdk::trace::SdkTracer;

use super::request_span::remote;
use super::{Role, TraceContext, Traceparent};

/// Makes timed spans. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Tracer(Arc<BoxedTracer>);

/// Its times are in microseconds since 1970. Unless it has ended before, it ends when it is dropped.
#[derive(Debug)]
pub struct TimedSpan(Context);

/// Makes a span the current one of its thread, until it is dropped.
#[derive(Debug)]
pub struct EnteredSpan {
    _guard: ContextGuard,
}

impl Tracer {
    pub fn new(tracer: SdkTracer) -> Self {
        Self(Arc::new(BoxedTracer::new(Box::new(tracer))))
    }

    /// Without a `parent`, the span begins a trace. The sampler decides whether it is recorded.
    pub fn start(
        &self,
        name: &'static str,
        role: Role,
        parent: Option<TraceContext<'_>>,
        time_micros: u64,
    ) -> TimedSpan {
        let parent = parent.map_or_else(Context::new, |parent| Context::new().with_remote_span_context(remote(parent)));
        self.start_in(&parent, name, role, time_micros)
    }

    /// Starts the span of a part of the work of `parent`.
    pub fn start_part(&self, name: &'static str, parent: &TimedSpan, time_micros: u64) -> TimedSpan {
        self.start_in(&parent.0, name, Role::Internal, time_micros)
    }

    fn start_in(&self, parent: &Context, name: &'static str, role: Role, time_micros: u64) -> TimedSpan {
        let kind = match role {
            Role::Server => SpanKind::Server,
            Role::Client => SpanKind::Client,
            Role::Consumer => SpanKind::Consumer,
            Role::Producer => SpanKind::Producer,
            Role::Internal => SpanKind::Internal,
        };
        let builder = SpanBuilder::from_name(name).with_kind(kind).with_start_time(time_of(time_micros));
        TimedSpan(Context::new().with_span(builder.start_with_context(&*self.0, parent)))
    }
}

impl TimedSpan {
    /// `None` once the export has been shut down.
    pub fn traceparent(&self) -> Option<Traceparent> {
        let span = self.0.span();
        let context = span.span_context();
        let (trace_id, span_id) = (context.trace_id().to_bytes(), context.span_id().to_bytes());
        Traceparent::new(u128::from_be_bytes(trace_id), u64::from_be_bytes(span_id), context.is_sampled())
    }

    pub fn is_sampled(&self) -> bool {
        self.0.span().span_context().is_sampled()
    }

    pub fn enter(&self) -> EnteredSpan {
        EnteredSpan { _guard: self.0.clone().attach() }
    }

    pub fn rename(&self, name: String) {
        self.0.span().update_name(name);
    }

    pub fn set_text(&self, name: &'static str, text: impl Into<Cow<'static, str>>) {
        let text: Cow<'static, str> = text.into();
        self.0.span().set_attribute(KeyValue::new(name, text));
    }

    pub fn set_number(&self, name: &'static str, number: u64) {
        self.0.span().set_attribute(KeyValue::new(name, number.cast_signed()));
    }

    pub fn link(&self, other: Traceparent) {
        self.0.span().add_link(remote(TraceContext { parent: other, state: "" }), Vec::new());
    }

    /// `error_type` is one of a few values.
    pub fn fail(&self, error_type: &str, description: &str) {
        self.set_text("error.type", error_type.to_owned());
        self.0.span().set_status(Status::error(description.to_owned()));
    }

    pub fn end(&self, time_micros: u64) {
        self.0.span().end_with_timestamp(time_of(time_micros));
    }
}

fn time_of(micros: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_micros(micros)
}

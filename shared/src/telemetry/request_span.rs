//! Makes the spans of requests. Without a collector there are none, but the trace context is still passed on.

use std::str::FromStr;

use opentelemetry::trace::{SpanContext, SpanId, TraceContextExt, TraceFlags, TraceId, TraceState};
use opentelemetry::{Context, KeyValue};
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;

use super::{TraceContext, Traceparent};
use crate::seam::Random;

/// Makes the spans of requests, if spans are exported. Every part that serves requests has a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tracing {
    pub(super) exports: bool,
}

/// Role of a span in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Answers the request.
    Server,
    /// Sends a request to another process.
    Client,
    /// Does a part of the work.
    Internal,
    /// Hands a message to a broker.
    Producer,
    /// Processes a message.
    Consumer,
}

/// The span of one request, and the trace context to pass on with it.
#[derive(Clone, Debug)]
pub struct RequestSpan {
    /// Disabled if nothing is exported. Enter it around the work, or instrument the work's future with it.
    pub span: Span,
    pub traceparent: Traceparent,
}

impl RequestSpan {
    /// Adds an attribute to the span. Never a value from a state or a request.
    pub fn tell(&self, name: &'static str, value: String) {
        self.span.set_attribute(name, value);
    }

    /// The same for a number.
    pub fn tell_count(&self, name: &'static str, count: usize) {
        self.span.set_attribute(name, i64::try_from(count).unwrap_or(i64::MAX));
    }
}

impl Tracing {
    /// Makes no spans.
    pub const OFF: Self = Self { exports: false };

    pub fn exports(self) -> bool {
        self.exports
    }

    /// Makes the span of a part of a request with the trace `parent`, if that is exported. It ends when it is dropped.
    pub fn part(name: &'static str, role: Role, parent: Traceparent, random: &dyn Random) -> RequestSpan {
        let received = TraceContext { parent, state: "" };
        Self { exports: parent.is_sampled() }.request(name, role, Some(received), random)
    }

    /// Begins the trace of later or shared work, with a link to each of its recorded causes.
    pub fn linked(
        self,
        name: &'static str,
        role: Role,
        causes: impl IntoIterator<Item = Traceparent>,
        random: &dyn Random,
    ) -> RequestSpan {
        if !self.exports {
            return RequestSpan { span: Span::none(), traceparent: Traceparent::start(random).unsampled() };
        }

        let span = open(name, role, None);
        // Otherwise the current span would become the parent.
        let _ = span.set_parent(Context::new());
        for parent in causes.into_iter().filter(|cause| cause.is_sampled()) {
            span.add_link(remote(TraceContext { parent, state: "" }));
        }
        let traceparent = traceparent_of(&span).unwrap_or_else(|| Traceparent::start(random).unsampled());
        RequestSpan { span, traceparent }
    }

    /// Adds an event to the current span, if there is one.
    pub fn add_event(name: &'static str, attributes: &[(&'static str, &str)]) {
        let span = Span::current();
        if !span.is_disabled() {
            span.add_event(
                name,
                attributes.iter().map(|(key, value)| KeyValue::new(*key, (*value).to_owned())).collect(),
            );
        }
    }

    /// Makes the span of one request, which continues the trace `received` or starts one. `name` is one of few, such as
    /// `POST /v1/entities/{kind}/{id}/{command}`: no ids in it.
    ///
    /// Without export it makes no span, and passes on the received trace.
    pub fn request(
        self,
        name: &'static str,
        role: Role,
        received: Option<TraceContext<'_>>,
        random: &dyn Random,
    ) -> RequestSpan {
        if !self.exports {
            let traceparent = received.map_or_else(|| Traceparent::start(random), |received| received.parent);
            return RequestSpan { span: Span::none(), traceparent };
        }
        let span = open(name, role, received);
        let made = traceparent_of(&span);
        let traceparent =
            made.or(received.map(|received| received.parent)).unwrap_or_else(|| Traceparent::start(random));
        RequestSpan { span, traceparent }
    }
}

fn open(name: &'static str, role: Role, received: Option<TraceContext<'_>>) -> Span {
    let kind = match role {
        Role::Server => "server",
        Role::Client => "client",
        Role::Internal => "internal",
        Role::Producer => "producer",
        Role::Consumer => "consumer",
    };
    let span = tracing::info_span!(target: "berth", "request", otel.name = name, otel.kind = kind);
    if let Some(received) = received {
        // Fails only if the span is disabled or not exported, and then there is no trace to continue.
        let _ = span.set_parent(Context::new().with_remote_span_context(remote(received)));
    }
    span
}

pub(super) fn remote(TraceContext { parent, state }: TraceContext<'_>) -> SpanContext {
    let flags = if parent.is_sampled() { TraceFlags::SAMPLED } else { TraceFlags::NOT_SAMPLED };
    let trace_id = TraceId::from(parent.trace_id());
    // A malformed one is dropped, as the standard demands.
    let state = TraceState::from_str(state).unwrap_or_default();
    SpanContext::new(trace_id, SpanId::from(parent.parent_id()), flags, true, state)
}

fn traceparent_of(span: &Span) -> Option<Traceparent> {
    let context = span.context();
    let context = context.span().span_context().clone();
    let (trace_id, span_id) = (context.trace_id().to_bytes(), context.span_id().to_bytes());
    Traceparent::new(u128::from_be_bytes(trace_id), u64::from_be_bytes(span_id), context.is_sampled())
}

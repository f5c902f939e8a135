//! Logs, traces and metrics of one process. Only the subscriber of `tracing` is global, so several nodes and a gateway can run
//! in one process and still be told apart. Entity ids are never metric labels.

mod command_span;
mod entity_names;
mod exporter;
mod filter;
mod flood;
mod http_span;
mod metrics;
mod trace_context;
mod tracing_setup;
mod variables;

pub use command_span::CommandSpan;
pub use entity_names::NameEntities;
pub use metrics::{Counter, Gauge, Histogram, LATENCY_SECONDS, Metrics, SIZE_COUNTS};
pub use trace_context::{TraceContext, Traceparent, TraceparentText};
pub use tracing_setup::{Config, LogFormat, RequestSpan, Role, Telemetry, Tracing, init, instance_at};

/// Log target for refusals and for changes that operators make to the cluster.
pub const AUDIT: &str = "berth::audit";

/// Failure to set up telemetry.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("telemetry.filter: {filter:?} is not a log filter such as \"info,berth_node=debug\": {detail}")]
    Filter { filter: String, detail: String },
    #[error("telemetry.otlp_endpoint: {endpoint:?} cannot be used: {detail}")]
    Endpoint { endpoint: String, detail: String },
    #[error("metrics cannot be registered: {0}")]
    Metrics(String),
}

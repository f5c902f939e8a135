//! Metrics of gRPC. Labels have fixed values only, never client input.

use std::sync::OnceLock;
use std::time::Duration;

use berth_shared::telemetry::{Counter, Histogram, LATENCY_SECONDS, Metrics};
use tonic::Code;

use super::method::{METHODS, Method};

/// Number of gRPC codes, which start at 0.
const CODES: usize = 17;

#[derive(Debug)]
pub(super) struct Counts {
    registry: Metrics,
    /// By method and code. Registered on first use, so that the page lists no series that never occur.
    calls: [[OnceLock<Counter>; CODES]; METHODS.len()],
    durations: [Histogram; METHODS.len()],
}

impl Counts {
    pub(super) fn new(registry: Metrics) -> Self {
        let help = "Time from a call's metadata to its answer, or to the beginning of a stream.";
        let duration = |method: Method| {
            let labels = [("method", method.span())];
            registry.histogram("berth_gateway_grpc_call_seconds", help, &LATENCY_SECONDS, &labels)
        };
        Self {
            calls: [const { [const { OnceLock::new() }; CODES] }; METHODS.len()],
            durations: METHODS.map(duration),
            registry,
        }
    }

    pub(super) fn count(&self, method: Method, code: Code, duration: Duration) {
        let place = (code as usize).min(CODES - 1);
        let counter = self.calls[method as usize][place].get_or_init(|| {
            let code = format!("{code:?}");
            let labels = [("method", method.span()), ("code", code.as_str())];
            let help = "Calls of gRPC that have ended. The code is Cancelled if the client left before the answer.";
            self.registry.counter("berth_gateway_grpc_calls_total", help, &labels)
        });
        counter.increment();
        self.durations[method as usize].record_duration(duration);
    }
}

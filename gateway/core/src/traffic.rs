//! Counts commands and reads for the console's rates and latencies. The histograms of the metrics page cannot be read back.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use berth_shared::telemetry::LATENCY_SECONDS;
use serde::Serialize;

/// The requests of one sort since the gateway's start, over REST and gRPC.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Traffic {
    count: AtomicU64,
    failed: AtomicU64,
    overloaded: AtomicU64,
    /// Requests by the first bound in [`LATENCY_SECONDS`] that they did not exceed. The last bucket has all slower ones.
    buckets: [AtomicU64; LATENCY_SECONDS.len() + 1],
}

/// How a request has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Includes rejections and the client's own mistakes.
    Answered,
    Overloaded,
    Failed,
}

impl Traffic {
    pub(crate) fn count(&self, outcome: Outcome, duration: Duration) {
        let bucket = LATENCY_SECONDS.partition_point(|bound| *bound < duration.as_secs_f64());
        let by_outcome = match outcome {
            Outcome::Answered => None,
            Outcome::Overloaded => Some(&self.overloaded),
            Outcome::Failed => Some(&self.failed),
        };
        for counter in [&self.count, &self.buckets[bucket]].into_iter().chain(by_outcome) {
            counter.fetch_add(1, Ordering::Relaxed);
        }
    }
}

//! Metrics of a shard's executor. Entity ids are never labels.

use berth_shared::telemetry::{self, Histogram, LATENCY_SECONDS, SIZE_COUNTS};

/// Metrics of the batches that executors propose.
#[derive(Clone, Debug)]
pub struct Batches {
    pub records: Histogram,
    /// Time from the proposal of a batch until it is committed and applied.
    pub commit_seconds: Histogram,
}

impl Batches {
    pub fn new(page: &telemetry::Metrics) -> Self {
        let help = "Time from the proposal of a batch until it is committed and applied.";
        Self {
            records: page.histogram("berth_node_batch_records", "Records per proposed batch.", &SIZE_COUNTS, &[]),
            commit_seconds: page.histogram("berth_node_commit_seconds", help, &LATENCY_SECONDS, &[]),
        }
    }
}

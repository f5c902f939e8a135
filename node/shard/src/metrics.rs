//! Metrics of a shard's executor. Entity ids are never labels.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_shared::telemetry::{self, Counter, Histogram, LATENCY_SECONDS, SIZE_COUNTS};
use parking_lot::Mutex;

/// Metrics of the batches that executors decide and propose.
#[derive(Clone, Debug)]
pub struct Batches {
    pub records: Histogram,
    /// Time from the proposal of a batch until it is committed and applied.
    pub commit_seconds: Histogram,
    /// The longest queueing delay among the clients' commands that are decided together.
    pub queue_seconds: Histogram,
    pub stopped_timers: Counter,
    pub stopped_messages: Counter,
    pub orphaned_results: Counter,
    pub unheard_rejections: Counter,
}

/// Counters by the values of `N` labels, each of which begins with its first count. They do not keep the page of metrics alive.
/// Labels must be declared names, which bounds their number.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counts<const N: usize>(Arc<Mutex<BTreeMap<[String; N], u64>>>);

impl Batches {
    pub fn new(page: &telemetry::Metrics) -> Self {
        let help = "Time from the proposal of a batch until it is committed and applied.";
        let timers =
            "Calls of timers that a limit has refused, or that failed and were put off. The log has the cause.";
        let messages = "Messages between entities that a limit has refused or parked. The log has the cause.";
        let orphaned = "Results of calls that were dropped, because their entity was deleted.";
        let unheard = "Messages without an answer that were rejected, but not by their receiver's own code. The log has the cause.";
        let queue =
            "Time for which commands wait for their decisions. Of those that are decided together, the longest counts.";
        Self {
            queue_seconds: page.histogram("berth_node_queue_seconds", queue, &LATENCY_SECONDS, &[]),
            unheard_rejections: page.counter("berth_node_unheard_rejections_total", unheard, &[]),
            orphaned_results: page.counter("berth_node_orphaned_call_results_total", orphaned, &[]),
            stopped_timers: page.counter("berth_node_stopped_timers_total", timers, &[]),
            stopped_messages: page.counter("berth_node_stopped_messages_total", messages, &[]),
            records: page.histogram("berth_node_batch_records", "Records per proposed batch.", &SIZE_COUNTS, &[]),
            commit_seconds: page.histogram("berth_node_commit_seconds", help, &LATENCY_SECONDS, &[]),
        }
    }
}

impl<const N: usize> Counts<N> {
    pub(crate) fn increment(&self, labels: [&str; N]) {
        *self.0.lock().entry(labels.map(str::to_owned)).or_default() += 1;
    }

    pub(crate) fn all(&self) -> BTreeMap<[String; N], u64> {
        self.0.lock().clone()
    }
}

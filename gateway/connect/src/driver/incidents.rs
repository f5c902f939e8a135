//! Lets a flow report records that never reach it, or that its sink has lost. They fail no page, so the flow would otherwise look healthy.

use std::sync::{Arc, OnceLock};

use berth_shared::telemetry::{Counter, Metrics};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::run::{is_due, presentable};

/// The log has at most one line of each sort in ten seconds, and the metrics count everything.
#[derive(Clone, Debug, Default)]
pub struct Incidents(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    flow: String,
    losses: Sort,
    refusals: Sort,
    sink_losses: Sort,
    restores: Sort,
}

#[derive(Debug, Default)]
struct Sort {
    counter: OnceLock<Counter>,
    logged: Mutex<Option<Instant>>,
}

impl Incidents {
    pub fn new(flow: &str) -> Self {
        Self(Arc::new(Shared { flow: flow.to_owned(), ..Shared::default() }))
    }

    /// Reports records that were removed before they were read. `count` is 1 if their number is unknown.
    pub fn lost(&self, count: u64, cause: &str) {
        if self.0.losses.note(count) {
            tracing::warn!(flow = self.0.flow, count, "the source has lost records: {}", presentable(cause));
        }
    }

    /// Reports that records have vanished from the sink, although the flow goes on. Each such loss is reported once, and logged.
    pub(crate) fn lost_in_sink(&self, cause: &str) {
        self.0.sink_losses.note(1);
        tracing::warn!(flow = self.0.flow, "the sink has lost records: {}", presentable(cause));
    }

    /// Reports that a partition of the feed has passed a restore or recovery of Berth.
    pub(crate) fn restored(&self, time: &str) {
        if self.0.restores.note(1) {
            tracing::warn!(
                flow = self.0.flow,
                "the flow goes on after a restore or recovery of Berth. Unless its sink stores positions, the sink may have \
                 events from after {time} that Berth has lost"
            );
        }
    }

    /// Reports a request that the source has not accepted.
    pub fn refused(&self, cause: &str) {
        if self.0.refusals.note(1) {
            tracing::warn!(flow = self.0.flow, "a request was refused: {}", presentable(cause));
        }
    }

    pub(crate) fn observe(&self, metrics: &Metrics) {
        let Shared { flow, losses, refusals, sink_losses, restores } = &*self.0;
        let counter = |name, help| metrics.counter(name, help, &[("flow", flow)]);
        let help = "Records or files that a source has removed before they were read.";
        losses.counter.get_or_init(|| counter("berth_connect_source_losses_total", help));
        let help = "Incoming webhooks that were answered with an error.";
        refusals.counter.get_or_init(|| counter("berth_connect_refusals_total", help));
        let help = "Times that records have vanished from the sink while the flow went on.";
        sink_losses.counter.get_or_init(|| counter("berth_connect_sink_losses_total", help));
        let help = "Pages of the feed that told of a restore or recovery of Berth.";
        restores.counter.get_or_init(|| counter("berth_connect_source_restores_total", help));
    }
}

impl Sort {
    /// Returns whether to log it.
    fn note(&self, count: u64) -> bool {
        self.counter.get().inspect(|counter| counter.add(count));
        is_due(&self.logged)
    }
}

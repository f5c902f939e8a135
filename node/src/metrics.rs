//! Metrics of a node. Entity ids are never labels.

use std::sync::Arc;

use berth_shared::telemetry::{self, Counter};

use crate::cluster;
pub use crate::shard::metrics::Batches;
use crate::shard::reports::Reports;

/// Counts admin requests refused by authentication or authorization, by reason.
pub(crate) const REFUSALS: &str = "berth_node_auth_refusals_total";

#[derive(Clone, Debug)]
pub struct Metrics {
    pub page: telemetry::Metrics,
    pub commands: Counter,
    pub shed_commands: Counter,
    pub reads: Counter,
    pub batches: Batches,
    pub moves: cluster::metrics::Metrics,
}

impl Metrics {
    /// `instance` distinguishes the nodes of one process. It is also exported as `node`, because Prometheus sets a label
    /// `instance` of its own and renames ours.
    pub fn new(instance: &str, reports: &Arc<Reports>) -> Result<Self, telemetry::Error> {
        let page = telemetry::Metrics::new(&[("role", "node"), ("instance", instance), ("node", instance)])?;
        reports.observe(&page)?;
        Ok(Self {
            commands: page.counter("berth_node_commands_total", "Commands that reached a shard's mailbox.", &[]),
            shed_commands: page.counter(
                "berth_node_shed_commands_total",
                "Commands that gateways have refused during a lasting overload of this node.",
                &[],
            ),
            reads: page.counter("berth_node_reads_total", "Reads of states and histories.", &[]),
            batches: Batches::new(&page),
            moves: cluster::metrics::Metrics::new(&page),
            page,
        })
    }
}

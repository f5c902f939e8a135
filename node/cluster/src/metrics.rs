//! Metrics of shard moves.

use berth_shared::telemetry::{self, Histogram, LATENCY_SECONDS};

#[derive(Clone, Debug)]
pub struct Metrics {
    page: telemetry::Metrics,
    pub hand_off_seconds: Histogram,
}

impl Metrics {
    pub fn new(page: &telemetry::Metrics) -> Self {
        let help = "Time for which a hand-off paused a shard's commands.";
        let hand_off_seconds = page.histogram("berth_node_hand_off_seconds", help, &LATENCY_SECONDS, &[]);
        Self { page: page.clone(), hand_off_seconds }
    }

    /// Counts a step of a move, by its result.
    pub fn count_step(&self, step: &str, end: &str) {
        let help = "Steps of moves of shards that this node owned.";
        self.page.counter("berth_node_move_steps_total", help, &[("step", step), ("end", end)]).increment();
    }
}

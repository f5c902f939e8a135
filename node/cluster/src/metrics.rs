//! Metrics of shard moves, splits and shifts.

use berth_shared::telemetry::{self, Counter, Histogram, LATENCY_SECONDS};

use crate::planner::load::Kind;

#[derive(Clone, Debug)]
pub struct Metrics {
    page: telemetry::Metrics,
    pub hand_off_seconds: Histogram,
    /// Observed by the owner for every pause, also for one after which the shard has not split.
    pub split_pause_seconds: Histogram,
    /// Counted by the owner.
    pub splits: Counter,
    /// Counted by the planner, in the order of [`Kind`].
    shifts: [Counter; 3],
}

impl Metrics {
    pub fn new(page: &telemetry::Metrics) -> Self {
        let help = "Time for which a hand-off paused a shard's commands.";
        let hand_off_seconds = page.histogram("berth_node_hand_off_seconds", help, &LATENCY_SECONDS, &[]);
        let help = "Time for which an attempt to split paused a shard's commands.";
        let split_pause_seconds = page.histogram("berth_node_split_pause_seconds", help, &LATENCY_SECONDS, &[]);
        let splits = page.counter("berth_node_splits_total", "Splits of shards that this node owned.", &[]);
        let help = "Changes of a shard's place because of load, which this node has made as the planner.";
        let shifts = ["hand-off", "copy", "undo"]
            .map(|shift| page.counter("berth_node_shifts_total", help, &[("shift", shift)]));
        Self { page: page.clone(), hand_off_seconds, split_pause_seconds, splits, shifts }
    }

    pub fn count_shift(&self, kind: Kind) {
        self.shifts[kind as usize].increment();
    }

    /// Counts a step of a move, by its result.
    pub fn count_step(&self, step: &str, end: &str) {
        let help = "Steps of moves of shards that this node owned.";
        self.page.counter("berth_node_move_steps_total", help, &[("step", step), ("end", end)]).increment();
    }
}

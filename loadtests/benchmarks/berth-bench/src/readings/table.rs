//! The figures of `--readings`, and their tables. Pure.

use std::fmt::Write as _;

use super::fleet::Sent;
use crate::spread::{Spread, shown};

/// The least multiple of PostgreSQL's rate, and the most that a roll-up should multiply the processor time by.
const RATE_TARGET: f64 = 2.0;
const COST_TARGET: f64 = 1.3;
/// The load for which the last table calculates: 100,000 devices that report every five seconds.
const FLEET_READINGS_PER_SECOND: f64 = 20_000.0;
const SECONDS_PER_DAY: f64 = 86_400.0;

/// The runs of each system, in the order of the rounds.
#[derive(Debug, Default)]
pub(super) struct Runs {
    pub(super) with_rollup: Vec<Run>,
    pub(super) without_rollup: Vec<Run>,
    pub(super) postgres: Vec<Run>,
}

/// One load on one system. Times are per reading.
#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    pub(super) connections: u32,
    pub(super) sent: Sent,
    /// Of all the system's processes.
    pub(super) processor_micros: f64,
    /// The time for which one node of Berth writes its store.
    pub(super) store_micros: Option<f64>,
}

/// The space that a cluster takes after all runs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Footprint {
    /// In the store of each replica.
    pub(super) bytes_per_reading: f64,
    pub(super) node_memory_bytes: f64,
}

impl Runs {
    /// The table of the runs with this number of connections, and their ratios.
    pub(super) fn comparison(&self, connections: u32) -> String {
        let of = |runs: &[Run], figure: fn(&Run) -> f64| -> Vec<f64> {
            runs.iter().filter(|run| run.connections == connections).map(figure).collect()
        };
        let ratio = |others: &[Run], figure: fn(&Run) -> f64| {
            shown(Spread::of_ratios(of(&self.with_rollup, figure).into_iter(), of(others, figure).into_iter()), 2)
        };

        let mut text = format!(
            "Over {connections} connections, as the median and the range of the rounds:\n\n\
             | system | readings/s | p99, ms | processor time, µs |\n| --- | ---: | ---: | ---: |\n"
        );
        let systems = [
            ("Berth with the roll-up", &self.with_rollup),
            ("Berth without it", &self.without_rollup),
            ("PostgreSQL with two standbys", &self.postgres),
        ];
        for (name, runs) in systems {
            let cell = |figure: fn(&Run) -> f64, digits: usize| shown(Spread::of(of(runs, figure).into_iter()), digits);
            let cells = [cell(rate, 0), cell(|run| run.sent.p99_millis, 1), cell(processor_micros, 0)];
            let _ = writeln!(text, "| {name} | {} |", cells.join(" | "));
        }

        let to_postgres = ratio(&self.postgres, rate);
        let to_plain = ratio(&self.without_rollup, processor_micros);
        format!(
            "{text}\nWith the roll-up, Berth has {to_postgres} times the rate of PostgreSQL. The target is at least {RATE_TARGET}.\n\
             A reading takes {to_plain} times the processor time of one without it. The target is at most {COST_TARGET}.\n"
        )
    }

    /// Multiplies the costs of a reading with the roll-up, from the runs with this number of connections.
    pub(super) fn sizing(&self, connections: u32, footprint: Footprint) -> String {
        let runs = || self.with_rollup.iter().filter(|run| run.connections == connections);
        let share = |micros: f64| micros * FLEET_READINGS_PER_SECOND / 1e6;
        let cores = shown(Spread::of(runs().map(processor_micros).map(share)), 1);
        let store = shown(Spread::of(runs().filter_map(|run| run.store_micros).map(share)), 2);

        let Footprint { bytes_per_reading, node_memory_bytes } = footprint;
        let gigabytes = bytes_per_reading * FLEET_READINGS_PER_SECOND * SECONDS_PER_DAY / 1e9;
        let mebibytes = node_memory_bytes / f64::from(1 << 20);
        format!(
            "Calculated for {FLEET_READINGS_PER_SECOND} readings a second, from the runs over {connections} connections:\n\n\
             | need | amount |\n| --- | ---: |\n\
             | cores of all nodes and gateways | {cores} |\n\
             | share of the time in which a node writes its store | {store} |\n\
             | GB a day on each replica, at {bytes_per_reading:.0} bytes a reading | {gigabytes:.0} |\n\n\
             In the end, a node had {mebibytes:.0} MiB of resident memory.\n"
        )
    }
}

fn rate(run: &Run) -> f64 {
    run.sent.per_second
}

fn processor_micros(run: &Run) -> f64 {
    run.processor_micros
}

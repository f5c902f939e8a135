//! The figures of `--data`, and their table. Pure.

use std::fmt::Write as _;

use super::Load;
use crate::spread::{Spread, shown};

/// One run of a load on Berth.
#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    pub(super) rate: f64,
    pub(super) p99_micros: f64,
    /// Per request, with the work that nodes put off until after the load.
    pub(super) processor_micros: f64,
    pub(super) disk_bytes: f64,
}

/// One run of a load on PostgreSQL.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rival {
    pub(super) rate: f64,
    pub(super) p99_micros: f64,
}

/// A load, with its runs in the order of the rounds.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) load: Load,
    pub(super) connections: u32,
    /// Of each build.
    pub(super) runs: Vec<Vec<Run>>,
    /// With one copy, and with three.
    pub(super) postgres: [Vec<Rival>; 2],
    /// Of all builds, and of PostgreSQL.
    pub(super) errors: u64,
}

pub(super) fn render(builds: &[&str], rows: &[Row]) -> String {
    let mut text = format!(
        "Medians, with the range of the rounds.\n\n| load | build | connections | requests/s | × the first build \
         | × PostgreSQL, one copy | × PostgreSQL, three copies | p99, ms | processor µs | against | disk bytes | errors |\n\
         | --- | --- |{}\n",
        " ---: |".repeat(10)
    );
    for row in rows {
        let baseline =
            rows.iter().find(|other| Some(other.load) == row.load.baseline() && other.connections == row.connections);
        for (build, name) in builds.iter().enumerate() {
            let _ = writeln!(text, "| {} | {name} | {} |", row.load.name(), row.cells(build, baseline).join(" | "));
        }
        for (name, runs) in ["one copy", "three copies"].iter().zip(&row.postgres).filter(|(_, runs)| !runs.is_empty())
        {
            let rate = shown(Spread::of(runs.iter().map(|run| run.rate)), 0);
            let p99 = Spread::of(runs.iter().map(|run| run.p99_micros / 1000.0)).map_or(0.0, |spread| spread.median);
            let (load, connections) = (row.load.name(), row.connections);
            let _ = writeln!(text, "| {load} | PostgreSQL, {name} | {connections} | {rate} | | | | {p99:.0} | | | | |");
        }
    }
    text
}

impl Row {
    fn cells(&self, build: usize, baseline: Option<&Self>) -> [String; 10] {
        let [one, three] = [0, 1].map(|set_up| {
            // A long run on Berth is compared with each of the short ones on PostgreSQL.
            shown(Spread::of_ratios(self.rates(build).cycle(), self.postgres[set_up].iter().map(|run| run.rate)), 2)
        });
        let against = baseline.and_then(|other| {
            let cost = |row: &Self| row.median(build, |run| run.processor_micros);
            Some(format!("{:.2} × {}", cost(self)? / cost(other)?, other.load.name()))
        });
        let figure = |of: fn(&Run) -> f64| self.median(build, of).map_or_default(|median| format!("{median:.0}"));
        [
            self.connections.to_string(),
            shown(Spread::of(self.rates(build)), 0),
            shown(Spread::of_ratios(self.rates(build), self.rates(0)).filter(|_| build > 0), 2),
            one,
            three,
            figure(|run| run.p99_micros / 1000.0),
            figure(|run| run.processor_micros),
            against.unwrap_or_default(),
            figure(|run| run.disk_bytes),
            self.errors.to_string(),
        ]
    }

    fn rates(&self, build: usize) -> impl Iterator<Item = f64> + Clone {
        self.runs[build].iter().map(|run| run.rate)
    }

    fn median(&self, build: usize, of: fn(&Run) -> f64) -> Option<f64> {
        Spread::of(self.runs[build].iter().map(of)).map(|spread| spread.median)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rivals(rates: &[f64]) -> Vec<Rival> {
        rates.iter().map(|&rate| Rival { rate, p99_micros: 7000.0 }).collect()
    }

    #[test]
    fn a_long_run_is_compared_with_each_round_of_postgres_and_with_its_baseline() {
        let row = |load, processor_micros, postgres| {
            let runs = vec![vec![Run { rate: 600.0, p99_micros: 9000.0, processor_micros, disk_bytes: 4000.0 }]];
            Row { load, connections: 64, runs, postgres, errors: 0 }
        };
        let many = row(Load::Many, 300.0, [rivals(&[600.0, 300.0, 200.0]), rivals(&[100.0])]);
        let text = render(&["Berth"], &[row(Load::Counters, 200.0, Default::default()), many]);
        assert!(
            text.contains("| 2.00 (1.00 – 3.00) | 6.00 (6.00 – 6.00) | 9 | 300 | 1.50 × counters | 4000 |"),
            "{text}"
        );
    }

    #[test]
    fn each_build_is_compared_with_the_same_round_of_the_first_and_of_postgres() {
        let run = |rate| Run { rate, p99_micros: 9000.0, processor_micros: 100.0, disk_bytes: 4000.0 };
        let runs = vec![vec![run(100.0), run(200.0)], vec![run(300.0), run(200.0)]];
        let row =
            Row { load: Load::Counters, connections: 64, runs, postgres: [rivals(&[100.0, 50.0]), vec![]], errors: 0 };
        let text = render(&["plain", "fast"], &[row]);
        assert!(text.contains("| plain | 64 | 150 (100 – 200) |  | 2.50 (1.00 – 4.00) |"), "{text}");
        assert!(text.contains("| fast | 64 | 250 (200 – 300) | 2.00 (1.00 – 3.00) | 3.50 (3.00 – 4.00) |"), "{text}");
        assert!(text.contains("| PostgreSQL, one copy | 64 | 75 (50 – 100) | | | | 7 |"), "{text}");
    }
}

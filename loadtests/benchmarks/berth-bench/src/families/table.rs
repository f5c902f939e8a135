//! The cases of `--families`, their figures and their table. Pure.

use std::fmt::Write as _;

use crate::spread::{Spread, shown};
use crate::wrk::Measured;

/// The least rate of a command that changes three entities, as a share of the rate of one that changes one.
const TARGET: f64 = 0.4;

#[derive(Clone, Copy, PartialEq)]
pub(super) struct Case {
    pub(super) server: Server,
    /// Otherwise the command changes one entity or row.
    pub(super) changes_three: bool,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Server {
    /// With the place of its build.
    Berth(usize),
    Postgres,
    WithStandbys,
}

/// One number of tenants with one number of connections.
pub(super) struct Row {
    /// Begins the ids of its tenants.
    pub(super) set: usize,
    pub(super) tenants: u32,
    pub(super) connections: u32,
    /// Of all cases, in the order of the rounds.
    pub(super) runs: Vec<(Case, Measured)>,
}

impl Case {
    pub(super) fn all(builds: usize) -> Vec<Self> {
        let servers = (0..builds).map(Server::Berth).chain([Server::Postgres]);
        let both = servers.flat_map(|server| [false, true].map(|changes_three| Self { server, changes_three }));
        both.chain([Self { server: Server::WithStandbys, changes_three: true }]).collect()
    }

    pub(super) fn name(self, builds: &[&str]) -> String {
        let (server, [one, three]) = match self.server {
            Server::Berth(build) => (builds[build], ["one entity", "three entities"]),
            Server::Postgres => ("PostgreSQL alone", ["one row", "three rows"]),
            Server::WithStandbys => ("PostgreSQL with standbys", ["one row", "three rows"]),
        };
        format!("{server}, {}", if self.changes_three { three } else { one })
    }
}

pub(super) fn render(builds: &[&str], rows: &[Row]) -> String {
    let mut text = format!(
        "Medians, with the range of the rounds. The target for three entities to one is {TARGET}.\n\n\
         | tenants | connections | case | requests/s | p99, ms | × one entity | × the first build | × PostgreSQL alone \
         | × with standbys | errors |\n| ---: | ---: | --- |{}\n",
        " ---: |".repeat(7)
    );
    for row in rows {
        for case in Case::all(builds.len()) {
            let rate = shown(Spread::of(row.rates(case)), 0);
            let p99 = shown(Spread::of(row.runs_of(case).map(|run| run.p99_micros / 1000.0)), 0);
            let (name, ratios) = (case.name(builds), row.ratios(case).join(" | "));
            let errors: u64 = row.runs_of(case).map(|run| run.errors).sum();
            let Row { tenants, connections, .. } = row;
            let _ = writeln!(text, "| {tenants} | {connections} | {name} | {rate} | {p99} | {ratios} | {errors} |");
        }
    }
    text
}

impl Row {
    fn runs_of(&self, case: Case) -> impl Iterator<Item = &Measured> {
        self.runs.iter().filter(move |(of, _)| *of == case).map(|(_, run)| run)
    }

    fn rates(&self, case: Case) -> impl Iterator<Item = f64> {
        self.runs_of(case).map(|run| run.requests_per_second)
    }

    /// Only Berth's cases have ratios.
    fn ratios(&self, case: Case) -> [String; 4] {
        let on = |server| Case { server, ..case };
        let one_entity = Case { changes_three: false, ..case };
        [one_entity, on(Server::Berth(0)), on(Server::Postgres), on(Server::WithStandbys)].map(|other| {
            let is_wanted = matches!(case.server, Server::Berth(_)) && other != case;
            shown(Spread::of_ratios(self.rates(case), self.rates(other)).filter(|_| is_wanted), 2)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_ratio_has_its_own_divisor() {
        let run = |requests_per_second| Measured {
            requests_per_second,
            p50_micros: 0.0,
            p99_micros: 9000.0,
            max_micros: 0.0,
            errors: 0,
            server_user_micros: 0.0,
            server_kernel_micros: 0.0,
        };
        let runs = Case::all(2).into_iter().zip([700.0, 100.0, 400.0, 200.0, 900.0, 800.0, 50.0].map(run)).collect();
        let text = render(&["old", "new"], &[Row { set: 0, tenants: 100, connections: 64, runs }]);

        let line = text.lines().find(|line| line.contains("new, three entities")).unwrap();
        let medians: Vec<_> = line.split(" | ").skip(3).filter_map(|cell| cell.split(' ').next()).collect();
        assert_eq!(medians, ["200", "9", "0.50", "2.00", "0.25", "4.00", "0"]);
    }
}

//! A race of sums by minute and hour. Devices report to Berth with a roll-up, to Berth without one, and to a service on PostgreSQL
//! with two standbys. Afterwards, each must have exactly what it has acknowledged.

mod audit;
mod caller;
mod cluster;
mod fleet;
pub(crate) mod postgres;
mod table;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use self::cluster::{Cluster, SAVE_INTERVAL};
use self::fleet::{Fleet, Load};
use self::table::{Run, Runs};
use crate::machine::{self, CpuTime};
use crate::output::Output;
use crate::postgres::Database;
use crate::processes::Programs;
use crate::{Options, Postgres};

/// The distance between the ports of the two clusters.
const PORTS: u16 = 100;

/// The service on PostgreSQL, and its devices.
struct Rival {
    postgres: Postgres,
    fleet: Fleet,
}

#[derive(Clone, Copy, Debug)]
enum System {
    WithRollup,
    WithoutRollup,
    Postgres,
}

/// Returns whether all results are right. A missed target is only reported.
pub(crate) fn measure(options: &Options) -> Result<bool> {
    let connections_max = options.connections.iter().copied().max().unwrap_or(1);
    ensure!(
        connections_max <= options.devices,
        "each connection needs a device; raise --devices, or lower --connections"
    );
    let port = options.port.checked_add(PORTS).context("--port is too high for a second cluster")?;
    let database =
        Database::programs().context("PostgreSQL is not installed: it is the Debian package `postgresql`")?;

    let out = Output::prepare(&options.out)?.work;
    let mut programs = Programs::find(options)?;
    programs.node.set_default("BERTH_SCRIPTS__ENABLED", "true");
    let heading = heading(options, &out)?;
    println!("{heading}");

    let mut summing = Cluster::start(&programs, options, &out.join("with-rollup"), true)?;
    let mut plain =
        Cluster::start(&programs, &Options { port, ..options.clone() }, &out.join("without-rollup"), false)?;
    let rival = Rival::start(&database, options, &out)?;
    plain.measure_idle()?;
    summing.measure_idle()?;

    let mut runs = Runs::default();
    for round in 1..=options.rounds {
        for &connections in &options.connections {
            let load = Load { connections, duration: Duration::from_secs(options.seconds.into()) };
            for system in crate::in_round(&[System::WithRollup, System::WithoutRollup, System::Postgres], round) {
                crate::pause(crate::BETWEEN_CASES);
                let (run, earlier) = match system {
                    System::WithRollup => (summing.run(load), &mut runs.with_rollup),
                    System::WithoutRollup => (plain.run(load), &mut runs.without_rollup),
                    System::Postgres => (rival.run(load), &mut runs.postgres),
                };
                let run = run.with_context(|| format!("{system:?} has failed with {connections} connections"))?;
                println!("round {round}: {connections:>3} {system:?}: {:.0} readings/s", run.sent.per_second);
                earlier.push(run);
            }
        }
    }

    let mut parts = vec![heading];
    parts.extend(options.connections.iter().map(|connections| runs.comparison(*connections)));
    parts.push(runs.sizing(connections_max, summing.footprint()?));
    let differences = [
        ("Berth with the roll-up", audit::of_rollup(&summing.fleet)?),
        ("Berth without it", audit::of_versions(&plain.fleet)?),
        ("PostgreSQL", audit::of_database(&rival.fleet, &rival.postgres.database)?),
    ];
    parts.extend(differences.iter().map(|(name, difference)| match difference {
        Some(difference) => format!("**{name} is wrong: {difference}.**\n"),
        None => format!("{name} has exactly the acknowledged readings.\n"),
    }));

    let text = parts.join("\n");
    let report = out.join("readings.md");
    crate::write(&report, &text)?;
    println!("\n{text}\nwritten to {}", report.display());
    Ok(differences.iter().all(|(_, difference)| difference.is_none()))
}

fn heading(options: &Options, out: &Path) -> Result<String> {
    let Options { devices, nodes, seconds, .. } = *options;
    let warning = match u64::from(seconds) < 2 * SAVE_INTERVAL.as_secs() {
        true => " Such short runs may miss the saves of sums, so the rate of the roll-up can be too high.",
        false => "",
    };
    let machine = machine::describe(out)?;
    let flush = machine::fdatasync_latency(out)?;
    Ok(format!("{machine}\n{flush}\n\n{devices} devices, {nodes} nodes, runs of {seconds} s.{warning}\n"))
}

impl Rival {
    fn start(programs: &Path, options: &Options, out: &Path) -> Result<Self> {
        let postgres = Postgres::tuned_with_standbys(programs, options, out, postgres::SETTINGS)?;
        let fleet = Fleet::install(postgres.port, options.devices)?;
        postgres.database.sql("VACUUM ANALYZE devices")?;
        Ok(Self { postgres, fleet })
    }

    fn run(&self, load: Load) -> Result<Run> {
        let mut processes = self.postgres.processes();
        processes.extend(self.postgres.standbys.iter().flat_map(Database::processes));

        let (sent, spent) = CpuTime::during(&processes, || self.fleet.report(load));
        let sent = sent?;
        let processor_micros = spent.total_seconds() * 1e6 / sent.readings;
        Ok(Run { connections: load.connections, sent, processor_micros, store_micros: None })
    }
}

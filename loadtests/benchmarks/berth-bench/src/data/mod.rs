//! Measures the data of real applications: new entities, many entities, large states, and documents that are not in memory. Rates
//! are compared with PostgreSQL, alone and with two standbys.

mod loads;
mod table;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use serde_json::json;

use crate::builds::Build;
use crate::machine::{self, CpuTime};
use crate::output::Output;
use crate::postgres::Database;
use crate::processes::{Berth, Programs};
use crate::{Options, Postgres, wrk};
pub(crate) use loads::{Load, large_document};
use table::{Rival, Row, Run};

/// The clusters, and the stages of each. The loads of a stage take turns. A node that takes scripts has no kinds in Rust.
const CLUSTERS: [&[&[Load]]; 4] = [
    &[&[Load::Reads, Load::Counters, Load::Hot, Load::New, Load::Large]],
    &[&[Load::Script]],
    &[&[Load::Many]],
    &[&[Load::Documents], &[Load::Cold]],
];
/// The memory for entities of a node with documents. It holds a tenth of them.
const RESIDENT_BYTES: &str = "32MiB";
const FLUSH_TIMEOUT: Duration = Duration::from_mins(2);

struct Bench<'a> {
    options: &'a Options,
    builds: Vec<Build>,
    out: PathBuf,
    heading: String,
    /// With one copy, and with three.
    postgres: [Postgres; 2],
    rows: Vec<Row>,
}

/// A place in `builds` or in `postgres`.
#[derive(Clone, Copy)]
enum Turn {
    Berth(usize),
    Postgres(usize),
}

/// Returns whether all requests succeeded.
pub(crate) fn measure(options: &Options) -> Result<bool> {
    wrk::check_installed()?;
    let database =
        Database::programs().context("PostgreSQL is not installed: it is the Debian package `postgresql`")?;
    let out = Output::prepare(&options.out)?.work;
    let builds = Build::all(Programs::find(options)?, options)?;
    let heading = format!("{}\n{}\n", machine::describe(&out)?, machine::fdatasync_latency(&out)?);
    println!("{heading}");
    let postgres = [Postgres::start(&database, options, &out)?, Postgres::with_standbys(&database, options, &out)?];
    let mut bench = Bench { options, builds, out, heading, postgres, rows: Vec::new() };
    let wanted = if options.loads.is_empty() { Load::value_variants() } else { &options.loads[..] };
    for (number, stages) in CLUSTERS.into_iter().enumerate() {
        let chosen = |stage: &&[Load]| stage.iter().copied().filter(|load| wanted.contains(load)).collect();
        let stages: Vec<Vec<Load>> = stages.iter().map(chosen).collect();
        if stages.concat().is_empty() {
            continue;
        }
        let folder = bench.out.join(format!("cluster-{}", number + 1));
        let start = |build: &Build| build.start(&folder, |programs| set_up_for(&stages.concat(), programs));
        let clusters = bench.builds.iter().map(start).collect::<Result<Vec<_>>>()?;
        stages.iter().try_for_each(|loads| bench.stage(&clusters, loads))?;
    }
    println!("\n{}\nwritten to {}", bench.table(), bench.out.join("data.md").display());
    Ok(bench.rows.iter().all(|row| row.errors == 0))
}

fn set_up_for(loads: &[Load], programs: &mut Programs) {
    if loads.iter().any(|load| matches!(load, Load::Documents | Load::Cold)) {
        programs.node.set_default("BERTH_SHARD__RESIDENT_BYTES_MAX", RESIDENT_BYTES);
    }
    if loads.contains(&Load::Script) {
        programs.node.set_default("BERTH_SCRIPTS__ENABLED", "true");
    }
}

impl Bench<'_> {
    fn table(&self) -> String {
        table::render(&self.builds.iter().map(|build| build.name.as_str()).collect::<Vec<_>>(), &self.rows)
    }

    /// Creates the entities of these loads, and measures all rounds. There is a cluster for each build.
    fn stage(&mut self, clusters: &[Berth], loads: &[Load]) -> Result<()> {
        let (options, first) = (self.options, self.rows.len());
        for &load in loads {
            println!("creating the entities of \"{}\"", load.name());
            self.fill(load)?;
            let runs = || vec![Vec::new(); clusters.len()];
            let row = |&connections| Row { load, connections, runs: runs(), postgres: Default::default(), errors: 0 };
            self.rows.extend(options.connections.iter().map(row));
        }
        clusters.iter().try_for_each(until_flushed)?;
        let turns: Vec<_> = (0..clusters.len()).map(Turn::Berth).chain([0, 1].map(Turn::Postgres)).collect();
        for round in 1..=options.rounds {
            for place in first..self.rows.len() {
                for turn in crate::in_round(&turns, round) {
                    match (turn, self.rows[place].load) {
                        (Turn::Berth(_), Load::Many) if round > 1 => {}
                        (Turn::Berth(build), _) => self.run_berth(build, &clusters[build], place)?,
                        (Turn::Postgres(set_up), _) => self.run_postgres(set_up, place)?,
                    }
                }
            }
            crate::write(&self.out.join("data.md"), &format!("{}\n{}", self.heading, self.table()))?;
        }
        Ok(())
    }

    fn fill(&self, load: Load) -> Result<()> {
        let options = self.options;
        for port in self.builds.iter().map(Build::port) {
            if load == Load::Script {
                crate::client::deploy(port + 1, &json!({ "tally.js": include_str!("tally.js") }))?;
            }
            load.fill(options, port)?;
        }
        let counters = match load {
            Load::Reads | Load::Counters | Load::Script => ("bench", options.counters),
            Load::Many => ("many", options.many),
            _ => return Ok(()),
        };
        self.postgres.iter().try_for_each(|postgres| postgres.database.create_counters(counters.0, counters.1))
    }

    fn run_berth(&mut self, build: usize, berth: &Berth, place: usize) -> Result<()> {
        let Row { load, connections, .. } = self.rows[place];
        let seconds = if load == Load::Many { self.options.many_seconds } else { self.options.seconds };
        let written = machine::written_bytes(&self.out, &berth.nodes())?;
        let (measured, spent) = CpuTime::during(&berth.processes(), || {
            let measured = self.run(load, self.builds[build].port(), connections, seconds)?;
            until_flushed(berth).map(|()| measured)
        });
        let measured = measured?;
        println!("{:<9} {connections:>3} on {:<18} {measured}", load.name(), self.builds[build].name);
        let requests = measured.requests_per_second * f64::from(seconds);
        self.rows[place].errors += measured.errors;
        self.rows[place].runs[build].push(Run {
            rate: measured.requests_per_second,
            p99_micros: measured.p99_micros,
            processor_micros: spent.total_seconds() * 1e6 / requests,
            disk_bytes: (machine::written_bytes(&self.out, &berth.nodes())? - written) / requests,
        });
        Ok(())
    }

    fn run_postgres(&mut self, set_up: usize, place: usize) -> Result<()> {
        let Row { load, connections, .. } = self.rows[place];
        let Some(same) = load.on_postgres() else { return Ok(()) };
        let measured = self.run(same, self.postgres[set_up].port, connections, self.options.seconds)?;
        println!(
            "{:<9} {connections:>3} on {:<18} {measured}",
            load.name(),
            ["PostgreSQL", "three PostgreSQL"][set_up]
        );
        self.rows[place].errors += measured.errors;
        self.rows[place].postgres[set_up]
            .push(Rival { rate: measured.requests_per_second, p99_micros: measured.p99_micros });
        crate::pause(Duration::from_millis(500));
        Ok(())
    }

    fn run(&self, load: Load, port: u16, connections: u32, seconds: u32) -> Result<wrk::Measured> {
        let (name, loads::Requests { method, path, count, generator }) = (load.name(), load.requests(self.options));
        let requests = wrk::Load { name: &name, method, path, count, keys: &generator };
        let options = Options { seconds, ..self.options.clone() };
        wrk::measure(requests.command(&options, port, connections, &self.out)?, &[])
            .with_context(|| format!("the load \"{name}\" failed at port {port} with {connections} connections"))
    }
}

/// Waits until the nodes have written what they hold in memory, so that this work counts, and disturbs no other run.
pub(crate) fn until_flushed(berth: &Berth) -> Result<()> {
    let begun = crate::now();
    for node in 0..berth.nodes().len() as u16 {
        while berth.metric(node, "berth_node_store_queued_bytes")? > 0 {
            ensure!(begun.elapsed() < FLUSH_TIMEOUT, "a node has not flushed its store after {FLUSH_TIMEOUT:?}");
            crate::pause(Duration::from_millis(250));
        }
    }
    crate::pause(Duration::from_millis(1500));
    Ok(())
}

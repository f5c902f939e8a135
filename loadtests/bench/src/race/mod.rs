//! Races Berth against the system that it replaces: Apache Pekko with cluster sharding and event sourcing on PostgreSQL. Both have
//! three nodes and the same routes, and go through the same steps.

mod failures;
mod pekko;

use std::fmt::Write;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};

use crate::machine::{self, resident_bytes};
use crate::output::Output;
use crate::processes::{Berth, Programs};
use crate::report::Case;
use crate::spread::Spread;
use crate::{Options, client, wrk};
use pekko::Pekko;

pub(crate) use pekko::port as pekko_port;

const NODES: u16 = 3;
/// Each workload on Berth and on Pekko.
const PAIRS: [[Case; 2]; 3] =
    [[Case::Writes, Case::PekkoWrites], [Case::Reads, Case::PekkoReads], [Case::Hot, Case::PekkoHot]];
/// A cluster counts as started once it has written to this many counters, which reaches most of its shards.
const FIRST_COUNTERS: u32 = 64;
/// Connections that create counters.
const CREATORS: u32 = 32;
const WARM_UP_CONNECTIONS: u32 = 64;

/// A running cluster. Its nodes are numbered from the oldest.
trait Contender {
    /// The port that takes requests while `absent` is away, as a load balancer would choose it.
    fn port(&self, absent: Option<u16>) -> u16;
    fn node_processes(&self) -> Vec<u32>;
    /// The memory of all nodes in which entities show.
    fn used_bytes(&self) -> Result<f64>;
    /// Ends a node with SIGTERM, starts it again, and waits until it is ready.
    fn restart(&mut self, node: u16) -> Result<()>;
    fn kill(&self, node: u16);
}

/// What a new cluster takes.
struct Footprint {
    start: Duration,
    idle_node_bytes: f64,
    entity_bytes: f64,
}

/// Returns whether all requests succeeded while rates were measured.
pub(crate) fn measure(options: &Options) -> Result<bool> {
    wrk::check_installed()?;
    let out = Output::prepare(&options.out)?.work;
    let mut pekko = Pekko::prepare(options, &out)?;
    let mut programs = Programs::find(options)?;
    // Pekko's data stays in its database during a restart, so Berth's stays on its disks.
    programs.node.set_default("BERTH_CLUSTER__LEAVE_ON_SIGTERM", "false");
    let mut text = format!("{}\n{}\n{}\n", machine::describe(&out)?, machine::fdatasync_latency(&out)?, pekko.java()?);
    println!("{text}");

    let begun = crate::now();
    let mut berth = Berth::start(&programs, options, &out)?;
    let ours = footprint("Berth", &berth, begun, options)?;
    let begun = crate::now();
    pekko.start()?;
    let theirs = footprint("Pekko", &pekko, begun, options)?;

    warm_up(options, &out)?;
    text.push_str("\n| | Berth | Pekko | Berth ÷ Pekko |\n| --- | ---: | ---: | ---: |\n");
    let errors = rates(options, &out, &mut text)?;
    let mut row = |name: &str, of: fn(&Footprint) -> f64| add_row(&mut text, name, of(&ours), of(&theirs));
    row("start until all nodes take writes, s", |footprint| footprint.start.as_secs_f64());
    row("resident memory of an idle node, MB", |footprint| footprint.idle_node_bytes / 1e6);
    row("memory per entity on all nodes, kB", |footprint| footprint.entity_bytes / 1e3);

    // Last, because they change the clusters. A failure must not cost the other figures.
    let disturbed = disturb(&mut berth, &mut pekko, &mut text);
    if errors > 0 {
        let _ = writeln!(text, "\n{errors} requests failed while rates were measured: the rates do not count.");
    }
    let report = out.join("race.md");
    crate::write(&report, &text)?;
    println!("\n{text}\nwritten to {}, beside the logs", report.display());
    disturbed.map(|()| errors == 0)
}

/// Measures a cluster whose start has `begun`, and leaves it with the counters for the rates.
fn footprint(name: &str, cluster: &dyn Contender, begun: Instant, options: &Options) -> Result<Footprint> {
    let port = cluster.port(None);
    // A cold JVM may miss its own time limit.
    let attempt = || create(port, 0, FIRST_COUNTERS);
    attempt().or_else(|_| attempt()).or_else(|_| attempt()).with_context(|| format!("{name} takes no writes"))?;
    let start = begun.elapsed();
    println!("{name} has started in {:.1} s", start.as_secs_f64());
    crate::pause(crate::SETTLE);
    // First, because it makes the JVMs collect their garbage.
    let before = cluster.used_bytes()?;
    crate::pause(crate::BETWEEN_CASES);
    let idle_node_bytes = resident_bytes(&cluster.node_processes())? / f64::from(NODES);
    let end = FIRST_COUNTERS + options.entities;
    create(port, FIRST_COUNTERS, end)?;
    crate::pause(crate::SETTLE);
    let entity_bytes = (cluster.used_bytes()? - before) / f64::from(options.entities);
    create(port, end, options.counters)?;
    Ok(Footprint { start, idle_node_bytes, entity_bytes })
}

fn create(port: u16, from: u32, end: u32) -> Result<()> {
    thread::scope(|scope| {
        let create = |first| client::create_some_counters(port, (from + first..end).step_by(CREATORS as usize));
        let threads: Vec<_> = (0..CREATORS).map(|first| scope.spawn(move || create(first))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().map_err(|_| anyhow!("a client panicked"))?)
    })
}

/// Runs every workload twice, and prints the rates, which show whether the JVMs still got faster.
fn warm_up(options: &Options, out: &Path) -> Result<()> {
    let shares = 2 * PAIRS.len() as u32;
    let [short, long] =
        [1, options.warm_up.div_ceil(shares).max(1)].map(|seconds| Options { seconds, ..options.clone() });
    for [ours, theirs] in PAIRS.repeat(2) {
        wrk::run(&short, ours, WARM_UP_CONNECTIONS, &[], out)?;
        println!("warm-up: {:<19} {}", theirs.name(), wrk::run(&long, theirs, WARM_UP_CONNECTIONS, &[], out)?);
    }
    Ok(())
}

/// Adds the rates to the table, and returns the number of failed requests.
fn rates(options: &Options, out: &Path, text: &mut String) -> Result<u64> {
    let mut runs = Vec::new();
    for round in 1..=options.rounds {
        for &connections in &options.connections {
            for case in crate::in_round(PAIRS.as_flattened(), round) {
                crate::pause(crate::BETWEEN_CASES);
                let measured = wrk::run(options, case, connections, &[], out)?;
                println!("round {round}: {connections:>3} {:<15} {measured}", case.name());
                runs.push(((case, connections), measured));
            }
        }
    }
    for pair in PAIRS {
        for &connections in &options.connections {
            let [ours, theirs] = pair.map(|case| {
                let rounds = runs.iter().filter(move |(run, _)| *run == (case, connections));
                rounds.map(|(_, measured)| measured.requests_per_second)
            });
            let ratios = Spread::of_ratios(ours.clone(), theirs.clone());
            if let (Some(ours), Some(theirs), Some(ratios)) = (Spread::of(ours), Spread::of(theirs), ratios) {
                let name = format!("{}, requests/s at {connections} connections", pair[0].describe());
                let _ = writeln!(text, "| {name} | {ours} | {theirs} | {ratios:.2} |");
            }
        }
    }
    Ok(runs.iter().map(|(_, measured)| measured.errors).sum())
}

fn disturb(berth: &mut Berth, pekko: &mut Pekko, text: &mut String) -> Result<()> {
    println!("restarting all nodes");
    let (ours, theirs) = (failures::rolling_restart(berth)?, failures::rolling_restart(pekko)?);
    let _ = writeln!(text, "| failed requests in a rolling restart | {ours} | {theirs} | |");
    add_row(text, "longest pause in it, s", ours.pause.as_secs_f64(), theirs.pause.as_secs_f64());
    println!("killing a node");
    let (ours, theirs) = (failures::kill(berth)?, failures::kill(pekko)?);
    add_row(text, "pause after `kill -9` of an owner, s", ours.as_secs_f64(), theirs.as_secs_f64());
    Ok(())
}

fn add_row(text: &mut String, name: &str, ours: f64, theirs: f64) {
    let _ = writeln!(text, "| {name} | {ours:.1} | {theirs:.1} | {:.2} |", ours / theirs);
}

impl Contender for Berth {
    fn port(&self, _: Option<u16>) -> u16 {
        self.gateway_port()
    }

    fn node_processes(&self) -> Vec<u32> {
        self.nodes()
    }

    /// This includes the caches of journal and store, which grow only up to their limits.
    fn used_bytes(&self) -> Result<f64> {
        resident_bytes(&self.nodes())
    }

    fn restart(&mut self, node: u16) -> Result<()> {
        self.restart_node(node)
    }

    fn kill(&self, node: u16) {
        self.kill_node(node);
    }
}

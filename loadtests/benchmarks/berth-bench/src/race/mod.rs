//! Races Berth against the system that it replaces: Apache Pekko with cluster sharding and event sourcing on PostgreSQL. Both have
//! three nodes and the same routes, and go through the same steps.

mod failures;
mod pekko;
mod rates;
mod table;

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};

use crate::machine::{self, resident_bytes};
use crate::output::Output;
use crate::processes::{Berth, Programs};
use crate::{Options, client, wrk};
use pekko::Pekko;
use table::Table;

pub(crate) use pekko::port as pekko_port;

const NODES: u16 = 3;
/// A cluster counts as started once it has written to this many counters, which reaches most of its shards.
const FIRST_COUNTERS: u32 = 64;
/// Connections that create counters.
const CREATORS: u32 = 32;
/// Failed requests that each of them repeats, because a cold JVM may miss its own time limit.
const CREATOR_RETRIES: u32 = 10;

/// A running cluster. Its nodes are numbered from the oldest.
trait Contender {
    fn name(&self) -> &'static str;
    /// The port that takes requests while `absent` is away, as a load balancer would choose it.
    fn port(&self, absent: Option<u16>) -> u16;
    fn node_processes(&self) -> Vec<u32>;
    /// The memory of all nodes in which entities show.
    fn used_bytes(&self) -> Result<f64>;
    fn owned_shards(&self, node: u16) -> Result<u64>;
    /// Ends a node with SIGTERM, starts it again, and waits until it is ready.
    fn restart(&mut self, node: u16) -> Result<()>;
    fn kill(&self, node: u16);
}

/// What a new cluster takes.
struct Memory {
    idle_node_bytes: f64,
    entity_bytes: f64,
}

/// Returns whether every figure was measured. Only a cluster that does not start ends the race.
pub(crate) fn measure(options: &Options) -> Result<bool> {
    let begun = crate::now();
    wrk::check_installed()?;
    let out = Output::prepare(&options.out)?.work;
    let mut programs = Programs::find(options)?;
    // Pekko's data stays in its database during a restart, so Berth's stays on its disks.
    programs.node.set_default("BERTH_CLUSTER__LEAVE_ON_SIGTERM", "false");
    let mut pekko = Pekko::prepare(options, &out)?;
    let heading = format!("{}\n{}\n{}\n", machine::describe(&out)?, machine::fdatasync_latency(&out)?, pekko.java()?);
    println!("{heading}");
    let mut table = Table::new(out.join("race.md"), &heading, begun);

    let begun = crate::now();
    let mut berth = Berth::start(&programs, options, &out)?;
    let ours = started(&berth, begun)?;
    let begun = crate::now();
    pekko.start()?;
    table.compare("start until all nodes take writes, s", [Some(ours), Some(started(&pekko, begun)?)]);
    let mut clusters: [&mut dyn Contender; 2] = [&mut berth, &mut pekko];

    crate::pause(crate::SETTLE);
    let memory = each(&mut clusters, &mut table, "memory", |cluster| memory(cluster, options));
    let of = |figure: fn(&Memory) -> f64| memory.each_ref().map(|memory| memory.as_ref().map(figure));
    table.compare("resident memory of an idle node, MB", of(|memory| memory.idle_node_bytes / 1e6));
    table.compare("memory per entity on all nodes, kB", of(|memory| memory.entity_bytes / 1e3));

    each(&mut clusters, &mut table, "counters", |cluster| create(cluster.port(None), 0, options.counters));
    let jvms = clusters[1].node_processes();
    rates::warm_up(options, &jvms, &out);
    rates::measure(options, &jvms, &out, &mut table);

    // Last, because they change the clusters.
    let seen = each(&mut clusters, &mut table, "rolling restart", failures::rolling_restart);
    table.add("failed requests in a rolling restart", seen.each_ref().map(Option::as_ref), "");
    table.compare("longest pause in it, s", seen.map(|seen| Some(seen?.pause.as_secs_f64())));
    let pauses = each(&mut clusters, &mut table, "kill -9", |cluster| Ok(failures::kill(cluster)?.as_secs_f64()));
    table.compare("pause after `kill -9` of an owner, s", pauses);
    table.finish()
}

/// Runs a step on Berth, and then on Pekko.
fn each<T>(
    clusters: &mut [&mut dyn Contender; 2],
    table: &mut Table,
    name: &str,
    step: impl Fn(&mut dyn Contender) -> Result<T>,
) -> [Option<T>; 2] {
    clusters.each_mut().map(|cluster| table.attempt(&format!("{name} of {}", cluster.name()), || step(&mut **cluster)))
}

/// Returns the seconds since the start has `begun`, once the cluster has taken writes.
fn started(cluster: &dyn Contender, begun: Instant) -> Result<f64> {
    create(cluster.port(None), 0, FIRST_COUNTERS).with_context(|| format!("{} takes no writes", cluster.name()))?;
    let seconds = begun.elapsed().as_secs_f64();
    println!("{} has started in {seconds:.1} s", cluster.name());
    Ok(seconds)
}

fn memory(cluster: &dyn Contender, options: &Options) -> Result<Memory> {
    // First, because it makes the JVMs collect their garbage.
    let before = cluster.used_bytes()?;
    crate::pause(crate::BETWEEN_CASES);
    let idle_node_bytes = resident_bytes(&cluster.node_processes())? / f64::from(NODES);
    create(cluster.port(None), FIRST_COUNTERS, FIRST_COUNTERS + options.entities)?;
    crate::pause(crate::SETTLE);
    let entity_bytes = (cluster.used_bytes()? - before) / f64::from(options.entities);
    Ok(Memory { idle_node_bytes, entity_bytes })
}

fn create(port: u16, from: u32, end: u32) -> Result<()> {
    let create = |first: u32| {
        let (mut next, mut retries) = (first, 0);
        loop {
            let numbers = (next..end).step_by(CREATORS as usize).inspect(|number| next = *number);
            match client::create_some_counters(port, numbers) {
                Err(_) if retries < CREATOR_RETRIES => retries += 1,
                result => return result,
            }
            crate::pause(Duration::from_millis(200));
        }
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (from..from + CREATORS).map(|first| scope.spawn(move || create(first))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().map_err(|_| anyhow!("a client panicked"))?)
    })
}

impl Contender for Berth {
    fn name(&self) -> &'static str {
        "Berth"
    }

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

    fn owned_shards(&self, node: u16) -> Result<u64> {
        self.metric(node, "berth_node_owned_shards")
    }

    fn restart(&mut self, node: u16) -> Result<()> {
        self.restart_node(node)
    }

    fn kill(&self, node: u16) {
        self.kill_node(node);
    }
}

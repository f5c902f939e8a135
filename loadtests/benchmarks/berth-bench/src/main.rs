//! Benchmarks Berth against the usual alternative, a stateless axum service on PostgreSQL, and against an axum handler that
//! returns a constant. `wrk` drives reads and durable writes over many counters, and writes to one hot counter. All run on the
//! same machine, so that the ratios depend little on it. `--cost` counts the work per request instead, `--race` compares with
//! Apache Pekko, `--families` measures commands that change several entities, `--data` new, many and large entities,
//! `--sockets` WebSockets, `--batches` batches, `--orders` a race derived from TPC-C, `--cores` the scripts of one shard,
//! `--relatives` the cost of `run` and of development, and `--readings` roll-ups.
#![allow(clippy::disallowed_methods, reason = "a tool that measures the real machine; nothing of it is simulated")]

mod arrivals;
mod batches;
mod builds;
mod client;
mod constant;
mod cores;
mod cost;
mod data;
mod families;
mod hand_offs;
mod machine;
mod messages;
mod orders;
mod output;
mod postgres;
mod processes;
mod profile;
mod race;
mod readings;
mod report;
mod sockets;
mod spread;
mod wrk;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use clap::{Parser, Subcommand};

use machine::CpuTime;
use output::Output;
use postgres::Database;
use processes::{Berth, Programs, Service};
use report::{Case, Report, Server};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Clone, Debug, Parser)]
#[command(about = "Measures Berth against a service on PostgreSQL and a constant axum handler, with wrk")]
#[command(group = clap::ArgGroup::new("two_builds").args(["data", "families", "orders", "cores"]))]
struct Options {
    #[command(subcommand)]
    part: Option<Role>,
    /// Count instructions, allocations, system calls and wake-ups per request, in place of rates. Needs valgrind and a C compiler.
    #[arg(long, conflicts_with_all = ["race", "seconds", "rounds", "connections", "threads", "counters", "hand_offs", "cases", "profile"])]
    cost: bool,
    /// With --cost: fail if instructions or allocations are more than 5 % above those in this file.
    #[arg(long, requires = "cost", value_name = "FILE")]
    budget: Option<PathBuf>,
    /// With --cost: write instructions and allocations to this file, as a budget for later runs.
    #[arg(long, requires = "cost", value_name = "FILE")]
    write_budget: Option<PathBuf>,
    /// Compare rates, memory and failures with Apache Pekko on PostgreSQL. Needs a JDK of version 25 or later, and Maven.
    #[arg(long, conflicts_with_all = ["nodes", "hand_offs", "cases", "profile"])]
    race: bool,
    /// With --race: seconds of load on Pekko before its rates count, so that the JVMs have compiled their code.
    #[arg(long, requires = "race", default_value_t = 300, value_name = "SECONDS")]
    warm_up: u32,
    /// With --race: counters that are created to measure the memory per entity.
    #[arg(long, requires = "race", default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(1..=90_000))]
    entities: u32,
    /// Compare a command that changes three entities with one that changes one, and with PostgreSQL alone and with two standbys.
    #[arg(long, conflicts_with_all = ["cost", "race", "counters", "hand_offs", "cases", "profile"])]
    families: bool,
    /// With --families: numbers of tenants over which the commands are spread. Every case is measured with each of them.
    #[arg(long, requires = "families", value_delimiter = ',', default_value = "1,100", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    tenants: Vec<u32>,
    /// Measure new entities, many entities, large states and scripts, and compare with PostgreSQL alone and with two standbys.
    #[arg(long, conflicts_with_all = ["cost", "race", "families", "hand_offs", "cases", "profile"])]
    data: bool,
    /// With --data: measure only these loads.
    #[arg(long, requires = "data", value_enum, value_delimiter = ',')]
    loads: Vec<data::Load>,
    /// With --data: counters of the load `many`.
    #[arg(long, requires = "data", default_value_t = 300_000, value_parser = clap::value_parser!(u32).range(1..))]
    many: u32,
    /// With --data: how long the load `many` lasts on Berth. Keys expire after two minutes, which is further work.
    #[arg(long, requires = "data", default_value_t = 180, value_parser = clap::value_parser!(u32).range(1..))]
    many_seconds: u32,
    /// With --data: documents of the load `cold`. The default makes a store of ten times the cache.
    #[arg(long, requires = "data", default_value_t = 121_000, value_parser = clap::value_parser!(u32).range(1..))]
    documents: u32,
    /// Measure the memory of idle sockets, and compare writes over sockets with those over HTTP.
    #[arg(long, conflicts_with_all = ["cost", "race", "families", "data", "threads", "hand_offs", "cases", "profile"])]
    sockets: bool,
    /// With --sockets: the number of idle sockets.
    #[arg(long, requires = "sockets", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=25_000))]
    idle: u32,
    /// Compare batches of 100 with single requests: commands per second over eight connections, and processor time.
    #[arg(long, conflicts_with_all = ["cost", "race", "families", "data", "sockets", "orders", "relatives", "connections", "threads", "hand_offs", "cases", "profile"])]
    batches: bool,
    /// Race kinds in TypeScript against two Node.js services on PostgreSQL, with transactions derived from TPC-C. Needs npm.
    #[arg(long, conflicts_with_all = ["cost", "race", "families", "data", "sockets", "connections", "threads", "counters", "hand_offs", "cases", "profile"])]
    orders: bool,
    /// With --orders: warehouses, each with ten terminals.
    #[arg(long, requires = "orders", default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..=100))]
    warehouses: u32,
    /// With --orders: items, of which each warehouse has a stock.
    #[arg(long, requires = "orders", default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(128..=100_000))]
    items: u32,
    /// Compare the cost of a command that runs 30 relatives with one that runs 3, and with that under `berth --kinds`. Needs npm.
    #[arg(long, conflicts_with_all = ["cost", "race", "families", "data", "sockets", "orders", "nodes", "connections", "threads", "counters", "hand_offs", "cases", "profile"])]
    relatives: bool,
    /// Measure a script of 2 ms on 64 families of one shard, and a lone client.
    #[arg(long, conflicts_with_all = ["cost", "race", "families", "sockets", "batches", "relatives", "nodes", "shards", "connections", "counters", "hand_offs", "cases", "profile"])]
    cores: bool,
    /// Race a roll-up by minute and hour against the same sums on PostgreSQL with two standbys, and against no roll-up.
    #[arg(long, conflicts_with_all = ["cost", "race", "families", "data", "sockets", "batches", "orders", "relatives", "cores", "threads", "counters", "hand_offs", "cases", "profile"])]
    readings: bool,
    /// With --readings: the number of devices, of which 100 share a site.
    #[arg(long, requires = "readings", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    devices: u32,
    /// Seconds per measurement.
    #[arg(long, default_value_t = 4)]
    seconds: u32,
    /// Rounds. Each measures every case once, so that a change in the machine's speed affects all cases alike.
    #[arg(long, default_value_t = 5)]
    rounds: u32,
    /// Numbers of connections. Every case is measured with each of them.
    #[arg(long, value_delimiter = ',', default_value = "1,8,64,256")]
    connections: Vec<u32>,
    /// Threads of wrk.
    #[arg(long, default_value_t = 2)]
    threads: u32,
    /// Counters over which reads and writes are spread.
    #[arg(long, default_value_t = 1_000)]
    counters: u32,
    /// Nodes of the cluster.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=32))]
    nodes: u16,
    /// Shards of the cluster. By default the nodes choose: twice their number, and at least 6.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=16_384))]
    shards: Option<u16>,
    /// Hand-offs whose pause is measured at the end, while one more node joins and leaves. 0 skips them.
    #[arg(long, default_value_t = 10)]
    hand_offs: usize,
    /// Port of the gateway. Its admin port and the services to compare with take the next ones; nodes start 10 above, and
    /// their admin ports 50 above.
    #[arg(long, default_value_t = 18_480)]
    port: u16,
    /// Folder for the report, and for a new subfolder with the data, scripts and logs of each run. Its disk is the one that is measured.
    #[arg(long, default_value = "loadtests/benchmarks/berth-bench/out")]
    out: PathBuf,
    /// Folder with the programs of node and gateway. If it is not given, they are built first, with the profile of this program.
    #[arg(long)]
    programs: Option<PathBuf>,
    /// With --data, --families, --orders or --cores: the folder of a second build, which takes turns with that of --programs. Its ports are 100 higher.
    #[arg(long, requires_all = ["programs", "two_builds"], value_name = "FOLDER")]
    beside: Option<PathBuf>,
    /// A variable for the nodes, such as BERTH_CONSENSUS_THREADS=1. May be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    node_setting: Vec<(String, OsString)>,
    /// A variable for the gateway. May be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    gateway_setting: Vec<(String, OsString)>,
    /// Measure only these cases.
    #[arg(long, value_enum, value_delimiter = ',')]
    cases: Vec<Case>,
    /// Profile the CPU time in one more run of each case but `messages`, with `perf` if it is installed.
    #[arg(long)]
    profile: bool,
}

#[derive(Clone, Debug, Subcommand)]
enum Role {
    /// Serves the constant. Started by the benchmark as a process of its own.
    Constant { port: u16 },
    /// Serves counters, issues and devices from the PostgreSQL at port `database`. Started by the benchmark.
    Postgres { port: u16, database: u16 },
    /// Sends writes at random moments, and prints their figures. Started by
    /// `loadtests/benchmarks/measure/compare_builds.py`.
    Arrivals(arrivals::Arrivals),
}

fn main() -> ExitCode {
    let options = Options::parse();
    let result = match options.part {
        Some(Role::Constant { port }) => constant::serve(port).map(|()| true),
        Some(Role::Postgres { port, database }) => postgres::serve(port, database).map(|()| true),
        Some(Role::Arrivals(arrivals)) => arrivals.send().map(|()| true),
        None if options.cost => cost::measure(&options),
        None if options.race => check(&options).and_then(|()| race::measure(&options)),
        None if options.families => check(&options).and_then(|()| families::measure(&options)),
        None if options.data => check(&options).and_then(|()| data::measure(&options)),
        None if options.sockets => check(&options).and_then(|()| sockets::measure(&options)),
        None if options.batches => check(&options).and_then(|()| batches::measure(&options)),
        None if options.orders => check(&options).and_then(|()| orders::measure(&options)),
        None if options.relatives => check(&options).and_then(|()| orders::relatives::measure(&options)),
        None if options.cores => check(&options).and_then(|()| cores::measure(&options)),
        None if options.readings => check(&options).and_then(|()| readings::measure(&options)),
        None => measure(&options),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("berth-bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn variable(text: &str) -> Result<(String, OsString), &'static str> {
    let (name, value) = text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("write it as NAME=VALUE")?;
    Ok((name.to_owned(), value.into()))
}

/// The cases in the order of a round. Every other round goes backwards, so that no case always follows the same one.
fn in_round<T: Clone>(cases: &[T], round: u32) -> Vec<T> {
    let mut cases = cases.to_vec();
    if round.is_multiple_of(2) {
        cases.reverse();
    }
    cases
}

fn check(options: &Options) -> Result<()> {
    if [options.seconds, options.rounds, options.counters, options.threads].contains(&0)
        || options.connections.contains(&0)
    {
        bail!("--seconds, --rounds, --counters, --threads and --connections must be above 0");
    }
    Ok(())
}

/// Returns whether all requests succeeded.
fn measure(options: &Options) -> Result<bool> {
    wrk::check_installed()?;
    check(options)?;
    let database_programs = Database::programs();
    let cases = cases(options, database_programs.is_some())?;
    let Output { work: out, report: report_file } = Output::prepare(&options.out)?;
    let programs = Programs::find(options)?;
    let machine = machine::describe(&out)?;
    println!("{machine}");
    let flush = machine::fdatasync_latency(&out)?;
    println!("{flush}\n");

    let constant = (options.port + 2).to_string();
    let constant = Service::start(&["constant", &constant], options.port + 2, "/v1/entities/counter/bench-0")?;
    let postgres = match database_programs {
        Some(programs) if cases.iter().any(|case| case.server() == Server::Postgres) => {
            let postgres = Postgres::start(&programs, options, &out)?;
            client::create_counters(options.port + 3, options.counters)?;
            Some(postgres)
        }
        _ => None,
    };
    let mut berth = Berth::start(&programs, options, &out)?;
    client::create_counters(options.port, options.counters)?;
    println!(
        "{} nodes, {} counters; {} rounds of {} s",
        options.nodes, options.counters, options.rounds, options.seconds
    );
    let processes = |case: Case| match (case.server(), &postgres) {
        (Server::Postgres, Some(postgres)) => postgres.processes(),
        (Server::Constant, _) => vec![constant.process()],
        _ => berth.processes(),
    };

    let mut report = Report::new(machine, flush, options.threads, options.seconds);
    let idle = idle_share(&berth)?;
    println!("idle: {:.1} % of one core per node", idle * 100.0);
    report.idle(idle);
    let terms_before = berth.terms_led()?;
    for round in 1..=options.rounds {
        for connections in options.connections.iter().copied() {
            for case in in_round(&cases, round) {
                let measured = run(options, case, connections, &|| processes(case), &out)?;
                println!("round {round}: {connections:>3} {:<15} {measured}", case.name());
                report.add(case, connections, measured);
                // A benchmark that is cut short keeps its figures.
                write(&report_file, &format!("Unfinished, in round {round}.\n\n{}", report.render()))?;
            }
        }
    }
    match berth.terms_led() {
        Ok(terms) => report.owner_changes(terms - terms_before),
        // A node that has ended must not cost the figures.
        Err(error) => eprintln!("berth-bench: elections are not counted, because a node does not answer: {error:#}"),
    }
    let after = machine::fdatasync_latency(&out)?;
    report.flush_after(after);
    if options.profile {
        for connections in options.connections.iter().copied() {
            for case in cases.iter().copied().filter(|case| *case != Case::Messages) {
                let profile = profile::take(options, case, connections, &processes(case), &out)?;
                report.add_profile(case, connections, profile);
            }
        }
    }
    // Last, because it changes the cluster. A failure must not cost the other figures.
    let pauses = hand_offs::measure(&mut berth, options.port, options.hand_offs);
    report.hand_offs(pauses.as_deref().unwrap_or_default());
    let text = report.render();
    println!("\n{text}");
    write(&report_file, &text)?;
    println!("written to {}; logs are in {}", report_file.display(), out.display());
    pauses.context("hand-offs were not measured")?;
    Ok(report.is_clean())
}

/// Measures a case. A run without figures is repeated once, because a stall of the machine can outlast it.
fn run(
    options: &Options,
    case: Case,
    connections: u32,
    processes: &dyn Fn() -> Vec<u32>,
    out: &Path,
) -> Result<wrk::Measured> {
    let attempt = || {
        // The gateway's fair queue takes the entities of the last second into account.
        pause(BETWEEN_CASES);
        match case {
            Case::Messages => messages::run(options, connections, &processes()),
            _ => wrk::run(options, case, connections, &processes(), out),
        }
        .with_context(|| format!("{} failed with {connections} connections", case.name()))
    };
    attempt().inspect_err(|error| eprintln!("berth-bench: {error:#}; trying again")).or_else(|_| attempt())
}

/// The service on PostgreSQL, and its database.
struct Postgres {
    port: u16,
    service: Service,
    standbys: Vec<Database>,
    database: Database,
}

impl Postgres {
    fn start(programs: &Path, options: &Options, out: &Path) -> Result<Self> {
        Self::start_at(programs, options.port + 3, out, "")
    }

    /// With three copies, of which two are on disk before a write is answered, as in Berth.
    fn with_standbys(programs: &Path, options: &Options, out: &Path) -> Result<Self> {
        Self::tuned_with_standbys(programs, options, out, "")
    }

    /// `settings` are further lines of `postgresql.conf`, for all three servers.
    fn tuned_with_standbys(programs: &Path, options: &Options, out: &Path, settings: &str) -> Result<Self> {
        let mut postgres = Self::start_at(programs, options.port + 5, out, settings)?;
        postgres.standbys = postgres.database.add_standbys(&[options.port + 7, options.port + 8], out)?;
        Ok(postgres)
    }

    /// The database takes the port after that of the service.
    fn start_at(programs: &Path, port: u16, out: &Path, settings: &str) -> Result<Self> {
        let database = Database::start_tuned(programs, port + 1, out, settings)?;
        let service = Service::start(&["postgres", &port.to_string(), &(port + 1).to_string()], port, "/readyz")?;
        Ok(Self { port, service, standbys: Vec::new(), database })
    }

    fn processes(&self) -> Vec<u32> {
        std::iter::once(self.service.process()).chain(self.database.processes()).collect()
    }
}

/// The cases to measure. Without PostgreSQL, its cases are left out, or an error if `--cases` names one.
fn cases(options: &Options, has_postgres: bool) -> Result<Vec<Case>> {
    let needs_postgres = |case: &Case| case.server() == Server::Postgres;
    if !has_postgres && options.cases.iter().any(needs_postgres) {
        bail!("PostgreSQL is not installed: it is the Debian package `postgresql` (apt-get install postgresql)");
    }
    if !options.cases.is_empty() {
        return Ok(options.cases.clone());
    }
    if !has_postgres {
        eprintln!("PostgreSQL is not installed (Debian package postgresql): nothing is compared with it");
    }
    Ok(Case::ALL.into_iter().filter(|case| has_postgres || !needs_postgres(case)).collect())
}

/// Span over which an idle cluster is measured, after `SETTLE`.
const IDLE: std::time::Duration = std::time::Duration::from_secs(10);
const SETTLE: std::time::Duration = std::time::Duration::from_secs(6);
const BETWEEN_CASES: std::time::Duration = std::time::Duration::from_secs(2);

/// CPU use of an idle node as a share of one core, averaged over the nodes.
fn idle_share(berth: &Berth) -> Result<f64> {
    pause(SETTLE);
    let nodes = berth.nodes();
    let before = CpuTime::of_processes(&nodes)?;
    pause(IDLE);
    let spent = CpuTime::of_processes(&nodes)?.since(before);
    Ok(spent.total_seconds() / IDLE.as_secs_f64() / nodes.len() as f64)
}

/// Runs `work` with each number below `count`, each on a thread of its own.
fn on_threads<T: Send>(count: u32, work: impl Fn(u32) -> Result<T> + Sync) -> Result<Vec<T>> {
    let work = &work;
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..count).map(|number| scope.spawn(move || work(number))).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}

#[expect(clippy::disallowed_methods, reason = "a tool beside the cluster, which no simulation runs")]
fn write(path: &Path, text: &str) -> Result<()> {
    std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

#[expect(clippy::disallowed_methods, reason = "a tool beside the cluster, which no simulation runs")]
fn pause(duration: std::time::Duration) {
    std::thread::sleep(duration);
}

#[expect(clippy::disallowed_methods, reason = "a tool beside the cluster, which no simulation runs")]
fn now() -> std::time::Instant {
    std::time::Instant::now()
}

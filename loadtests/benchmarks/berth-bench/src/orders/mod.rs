//! A race derived from TPC-C: New-Order and Payment as kinds in TypeScript, against two Node.js services on PostgreSQL. All have
//! signed-in users and three copies of the data. Afterwards, both stores must meet the consistency conditions.

mod conditions;
pub(crate) mod population;
mod project;
pub(crate) mod relatives;
mod stores;
mod terminal;

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Context, Result};

use self::conditions::Acknowledged;
use self::population::{Dice, Population, clerk};
use self::project::Project;
use self::terminal::{Caller, Terminal, Work};
use crate::Options;
use crate::builds::Build;
use crate::machine::{self, CpuTime};
use crate::output::Output;
use crate::postgres::Database;
use crate::processes::{Programs, run_tool};
use crate::spread::{Spread, shown};

/// Only names: the keys are in a file.
const ISSUER: &str = "https://issuer.invalid";
const AUDIENCE: &str = "orders";
/// The styles of `service.js`, each with the least multiple of its rate that Berth should reach with `--release`.
const RIVALS: [(&str, f64); 2] = [("obvious", 2.0), ("tuned", 1.0)];
/// Runs of each system that do not count. Node.js needs thousands of requests until it has compiled its code.
const WARM_UPS: u32 = 2;

struct System<'a> {
    name: &'a str,
    is_berth: bool,
    port: u16,
    processes: Box<dyn Fn() -> Vec<u32> + 'a>,
    acknowledged: Acknowledged,
    runs: Vec<Run>,
}

struct Run {
    rate: f64,
    /// Per transaction, of all the system's processes.
    processor_ms: f64,
    p99_ms: f64,
    retries: u64,
}

/// What the runs of all systems share.
struct Track {
    population: Population,
    /// Of the clerk of each district.
    tokens: Vec<String>,
    seconds: u32,
}

/// Returns whether all conditions hold. A missed target is only reported.
pub(crate) fn measure(options: &Options) -> Result<bool> {
    let postgres =
        Database::programs().context("PostgreSQL is not installed: it is the Debian package `postgresql`")?;
    let out = Output::prepare(&options.out)?.work;
    let (programs, berth_program) = Programs::find_with_berth(options)?;
    let builds = Build::all(programs, options)?;
    let project = Project::install(&out, berth_program)?;
    let track = Track::new(options, &project)?;
    let heading = format!("{}\n{}\n", machine::describe(&out)?, machine::fdatasync_latency(&out)?);
    println!("{heading}");

    let mut clusters = Vec::new();
    for build in &builds {
        clusters.push(build.start(&out, |programs| admit_users(programs, &project))?);
        project.deploy("kinds", build.port() + 1)?;
        stores::fill_berth(build.port(), &track.population)?;
    }
    let database = Database::start(&postgres, options.port + 6, &out)?;
    let standbys = database.add_standbys(&[options.port + 7, options.port + 8], &out)?;
    stores::fill_postgres(&database, &track.population, &out)?;

    let mut systems = Vec::new();
    for (build, berth) in builds.iter().zip(&clusters) {
        systems.push(System { is_berth: true, ..System::new(&build.name, build.port(), || berth.processes()) });
    }
    for (port, (style, _)) in (options.port + 3..).zip(RIVALS) {
        let words = ["service.js", style, &port.to_string(), &(options.port + 6).to_string(), ISSUER, AUDIENCE];
        let service = project.serve(project.node().args(words), port, style)?;
        let servers: Vec<_> = standbys.iter().chain([&database]).collect();
        let processes = move || servers.iter().flat_map(|server| server.processes()).chain([service.id()]).collect();
        systems.push(System::new(style, port, processes));
    }
    let places: Vec<_> = (0..systems.len()).collect();
    for pass in 1..=WARM_UPS + options.rounds {
        for place in crate::in_round(&places, pass) {
            let system = &mut systems[place];
            let run = track.run(system, pass).with_context(|| format!("{} has failed", system.name))?;
            let title = if pass > WARM_UPS { format!("round {}", pass - WARM_UPS) } else { "warm-up".to_owned() };
            println!("{title}: {:<8} {:>6.0} transactions/s, {:.2} ms each", system.name, run.rate, run.processor_ms);
            system.runs.extend((pass > WARM_UPS).then_some(run));
        }
    }

    let (berths, rivals) = systems.split_at(builds.len());
    let mut verdicts = Vec::new();
    for berth in berths {
        verdicts.push((berth.name, conditions::broken(&stores::read_berth(berth.port)?, berth.acknowledged)));
    }
    let mut of_services = rivals[0].acknowledged;
    of_services.add(rivals[1].acknowledged);
    verdicts.push(("PostgreSQL", conditions::broken(&stores::read_postgres(&database)?, of_services)));
    let (report, text) = (out.join("orders.md"), table(&systems, berths, &verdicts));
    crate::write(&report, &format!("{heading}\n{text}"))?;
    println!("\n{text}\nwritten to {}", report.display());
    Ok(verdicts.iter().all(|(_, broken)| broken.is_empty()))
}

fn admit_users(programs: &mut Programs, project: &Project) {
    programs.node.set_default("BERTH_SCRIPTS__ENABLED", "true");
    let key = format!(r#"[{{ name = "loader", roles = ["write"], hash = "sha256:{}" }}]"#, stores::KEY_HASH);
    programs.gateway.set_default("BERTH_AUTH__KEYS", key);
    programs.gateway.set_default("BERTH_AUTH__JWT__ISSUER", ISSUER);
    programs.gateway.set_default("BERTH_AUTH__JWT__AUDIENCE", AUDIENCE);
    programs.gateway.set_default("BERTH_AUTH__JWT__JWKS_FILE", project.folder.join("keys.json"));
    programs.gateway.set_default("BERTH_AUTH__JWT__DEFAULT_ROLES", r#"["use"]"#);
}

impl<'a> System<'a> {
    fn new(name: &'a str, port: u16, processes: impl Fn() -> Vec<u32> + 'a) -> Self {
        let (processes, acknowledged) = (Box::new(processes), Acknowledged::default());
        Self { name, is_berth: false, port, processes, acknowledged, runs: Vec::new() }
    }

    fn rates(&self) -> impl Iterator<Item = f64> {
        self.runs.iter().map(|run| run.rate)
    }
}

impl Track {
    fn new(options: &Options, project: &Project) -> Result<Self> {
        let population = Population::new(options.warehouses, options.items);
        let clerks = population.districts().into_iter().map(|(w, d)| clerk(w, d));
        let tokens = run_tool(project.node().args(["tokens.js", ISSUER, AUDIENCE]).args(clerks), "nodejs")?;
        Ok(Self { population, tokens: tokens.lines().map(str::to_owned).collect(), seconds: options.seconds })
    }

    /// Within a pass, all systems get the same requests.
    fn run(&self, system: &mut System<'_>, pass: u32) -> Result<Run> {
        let (districts, port, is_berth) = (self.population.districts(), system.port, system.is_berth);
        crate::pause(crate::BETWEEN_CASES);
        let timed = || {
            let begun = crate::now();
            let works = crate::on_threads(districts.len() as u32, |number| {
                let caller = Caller::new(port, &self.tokens[number as usize], format!("pass-{pass}"))?;
                let (warehouse, dice) =
                    (districts[number as usize].0, Dice((u64::from(pass) << 32) + u64::from(number)));
                let terminal = Terminal { caller, is_berth, warehouse, dice, population: &self.population };
                terminal.work_until(begun + Duration::from_secs(self.seconds.into()))
            });
            (works, begun.elapsed())
        };
        let ((works, took), spent) = CpuTime::during(&(system.processes)(), timed);
        let Work { acknowledged, mut latencies, retries } = works?.into_iter().fold(Work::default(), Work::plus);
        system.acknowledged.add(acknowledged);
        latencies.sort_by(f64::total_cmp);
        let p99_ms = *latencies.get(latencies.len() * 99 / 100).context("no transaction has begun in time")?;
        let count = latencies.len() as f64;
        Ok(Run { rate: count / took.as_secs_f64(), processor_ms: spent.total_seconds() * 1e3 / count, p99_ms, retries })
    }
}

fn table(systems: &[System<'_>], berths: &[System<'_>], verdicts: &[(&str, Vec<&str>)]) -> String {
    let titles: Vec<_> = berths.iter().map(|berth| format!("rate of {} to it", berth.name)).collect();
    let mut text = format!(
        "New-Order and Payment, derived from TPC-C, as the median and the range of the rounds.\n\n\
         | system | transactions/s | processor time, ms | p99, ms | retries | {} | target |\n| --- |{}\n",
        titles.join(" | "),
        " ---: |".repeat(5 + berths.len())
    );
    for system in systems {
        let of = |figure: fn(&Run) -> f64, digits| shown(Spread::of(system.runs.iter().map(figure)), digits);
        let figures = [of(|run| run.rate, 0), of(|run| run.processor_ms, 2), of(|run| run.p99_ms, 0)].join(" | ");
        let retries: u64 = system.runs.iter().map(|run| run.retries).sum();
        let target = RIVALS.iter().find(|(style, _)| *style == system.name).map(|(_, target)| target.to_string());
        let ratio_of = |berth: &System<'_>| {
            shown(Spread::of_ratios(berth.rates(), system.rates()).filter(|_| berth.port != system.port), 2)
        };
        let ratios = berths.iter().map(ratio_of).collect::<Vec<_>>().join(" | ");
        let _ =
            writeln!(text, "| {} | {figures} | {retries} | {ratios} | {} |", system.name, target.unwrap_or_default());
    }
    for (store, broken) in verdicts {
        let _ = match &broken[..] {
            [] => write!(text, "\n{store} meets all consistency conditions.\n"),
            _ => write!(text, "\n**{store} breaks these conditions: {}.**\n", broken.join(", ")),
        };
    }
    text
}

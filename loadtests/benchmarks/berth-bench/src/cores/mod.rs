//! Measures how many cores the scripts of one shard use, and the rate of a lone client. Each build has one node with one
//! shard, and all get the same commands.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::builds::Build;
use crate::client::Connection;
use crate::output::Output;
use crate::processes::{Berth, Programs};
use crate::spread::{Spread, shown};
use crate::wrk::{self, Load, Measured};
use crate::{Options, machine};

const FAMILIES: u32 = 64;
/// The steps of the commands that show how quick this machine is. They must not count as slow scripts.
const TRIAL_STEPS: u32 = 10_000;
const CASES: [Case; 2] = [Case { script_ms: 2, connections: FAMILIES }, Case { script_ms: 0, connections: 1 }];

#[derive(Clone, Copy)]
struct Case {
    script_ms: u32,
    connections: u32,
}

/// A case, with the runs of each build in the order of the rounds.
struct Row {
    case: Case,
    runs: Vec<Vec<Measured>>,
}

/// Returns whether all requests succeeded.
pub(crate) fn measure(options: &Options) -> Result<bool> {
    wrk::check_installed()?;
    let options = &Options { nodes: 1, shards: Some(1), ..options.clone() };
    let out = Output::prepare(&options.out)?.work;
    let builds = Build::all(Programs::find(options)?, options)?;
    let heading = format!("{}\n{}\n", machine::describe(&out)?, machine::fdatasync_latency(&out)?);
    println!("{heading}");

    let clusters = builds.iter().map(|build| start(build, &out)).collect::<Result<Vec<_>>>()?;
    let steps_per_ms = steps_per_ms(options.port)?;
    println!("a script takes 1 ms for {steps_per_ms:.0} steps");

    let mut rows = CASES.map(|case| Row { case, runs: vec![Vec::new(); builds.len()] });
    let places: Vec<_> = (0..builds.len()).collect();
    // Round 0 starts the workers, and does not count.
    for round in 0..=options.rounds {
        for Row { case, runs } in &mut rows {
            let keys = requests_with(steps_per_ms * f64::from(case.script_ms));
            let load = Load { name: "grind", method: "POST", path: "/", count: 1, keys: &keys };
            for place in crate::in_round(&places, round) {
                crate::pause(crate::BETWEEN_CASES);
                let command = load.command(options, builds[place].port(), case.connections, &out)?;
                let measured = wrk::measure(command, &clusters[place].processes())?;
                println!("round {round}: {:>2} on {:<18} {measured}", case.connections, builds[place].name);
                runs[place].extend((round > 0).then_some(measured));
            }
        }
    }

    let (report, text) = (out.join("cores.md"), table(&builds, &rows));
    crate::write(&report, &format!("{heading}\n{text}"))?;
    println!("\n{text}\nwritten to {}", report.display());
    Ok(rows.iter().flat_map(|row| row.runs.iter().flatten()).all(|measured| measured.errors == 0))
}

fn start(build: &Build, out: &Path) -> Result<Berth> {
    let berth = build.start(out, |programs| programs.node.set_default("BERTH_SCRIPTS__ENABLED", "true"))?;
    crate::client::deploy(build.port() + 1, &json!({ "mill.js": include_str!("mill.js") }))?;
    grind_all(build.port(), 0)?;
    Ok(berth)
}

/// A script cannot read a running clock, so this finds the length of its loop by trial.
fn steps_per_ms(port: u16) -> Result<f64> {
    let seconds_with = |steps: u32| -> Result<f64> {
        let before = worker_seconds(port)?;
        grind_all(port, steps)?;
        Ok(worker_seconds(port)? - before)
    };
    let spent = seconds_with(TRIAL_STEPS)? - seconds_with(0)?;

    ensure!(spent > 0.0, "the time of a script cannot be measured; try again on an idle machine");
    Ok(f64::from(FAMILIES * TRIAL_STEPS) / (spent * 1e3))
}

/// The processor time of the workers behind the gateway at `port`.
fn worker_seconds(port: u16) -> Result<f64> {
    let (_, page) = Connection::open(port + 50)?.with_loopback_host().send("GET", "/metrics", "")?;
    let line = page.lines().find(|line| line.starts_with("berth_node_script_worker_seconds_total"));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).context("the node has no metric of its workers")
}

fn grind_all(port: u16, steps: u32) -> Result<()> {
    let (mut connection, body) = (Connection::open(port)?, json!({ "steps": steps }).to_string());
    for number in 1..=FAMILIES {
        let (status, answer) = connection.send("POST", &format!("/v1/entities/mill/{number}/grind"), &body)?;
        ensure!(status == 200, "a command at port {port} was answered with {status}: {answer}");
    }
    Ok(())
}

/// The function `request` for wrk.
fn requests_with(steps: f64) -> String {
    format!(
        r#"
function request()
  return wrk.format("POST", "/v1/entities/mill/" .. math.random({FAMILIES}) .. "/grind", nil, '{{"steps":{steps:.0}}}')
end
"#
    )
}

fn table(builds: &[Build], rows: &[Row]) -> String {
    let mut text = format!(
        "Commands to {FAMILIES} families of one shard, as the median and the range of the rounds.\n\n\
         | build | script, ms | connections | commands/s | × the first build | busy cores |\n| --- |{}\n",
        " ---: |".repeat(5)
    );
    let busy_cores =
        |run: &Measured| run.requests_per_second * (run.server_user_micros + run.server_kernel_micros) / 1e6;

    for Row { case: Case { script_ms, connections }, runs } in rows {
        let rates = |place: usize| runs[place].iter().map(|run| run.requests_per_second);
        for (place, build) in builds.iter().enumerate() {
            let rate = shown(Spread::of(rates(place)), 0);
            let ratio = shown(Spread::of_ratios(rates(place), rates(0)).filter(|_| place > 0), 2);
            let cores = shown(Spread::of(runs[place].iter().map(busy_cores)), 2);
            let _ = writeln!(text, "| {} | {script_ms} | {connections} | {rate} | {ratio} | {cores} |", build.name);
        }
    }
    text
}

//! Warms both clusters up, and measures their rates in interleaved rounds.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use super::table::Table;
use crate::Options;
use crate::machine::CpuTime;
use crate::report::Case;
use crate::spread::Spread;
use crate::wrk::{self, Measured};

/// Each workload on Berth and on Pekko.
const PAIRS: [[Case; 2]; 3] =
    [[Case::Writes, Case::PekkoWrites], [Case::Reads, Case::PekkoReads], [Case::Hot, Case::PekkoHot]];
/// A pass of the warm-up: cases, connections and shares of its time. Writes run nearly all the code that the others run. Few
/// connections leave processor time to the JVMs' compilers, and many reach the code for batches.
const WARM_UP_PASS: [(Case, u32, u32); 4] =
    [(Case::PekkoReads, 64, 1), (Case::PekkoHot, 64, 1), (Case::PekkoWrites, 64, 1), (Case::PekkoWrites, 4, 7)];
const WARM_UP_PASSES: u32 = 5;
/// The two systems take turns, so each rests for longer than this.
const BETWEEN_CASES: Duration = Duration::from_millis(500);

/// A run without failed requests.
struct Run {
    round: u32,
    connections: u32,
    case: Case,
    measured: Measured,
    jvms: JvmTime,
}

/// Processor time of the JVMs. Their compilers' share shows how far they are from warm.
#[derive(Clone, Copy)]
struct JvmTime {
    seconds: f64,
    compiling_seconds: f64,
}

/// Prints Pekko's rates in each pass, which show whether the JVMs still got faster. A cold JVM may fail to answer.
pub(super) fn warm_up(options: &Options, jvms: &[u32], out: &Path) {
    let warm = |case: Case, connections: u32, seconds: u32| {
        let text = match run(&Options { seconds, ..options.clone() }, case, connections, jvms, out) {
            Ok((measured, jvms)) => format!("{measured}{jvms}"),
            Err(error) => format!("{error:#}"),
        };
        println!("warm-up: {connections:>3} {:<15} {text}", case.name());
    };
    let shares: u32 = WARM_UP_PASS.iter().map(|(.., share)| share).sum();
    let unit = (options.warm_up / (shares * WARM_UP_PASSES)).max(1);
    for _ in 0..options.warm_up.div_ceil(shares * unit) {
        for (case, connections, share) in WARM_UP_PASS {
            warm(case, connections, unit * share);
        }
    }
    for [ours, _] in PAIRS {
        warm(ours, 64, 1);
    }
    crate::pause(crate::BETWEEN_CASES);
}

/// Renews the table's rates after each round.
pub(super) fn measure(options: &Options, jvms: &[u32], out: &Path, table: &mut Table) {
    let (mut runs, end) = (Vec::new(), table.end());
    for round in 1..=options.rounds {
        for &connections in &options.connections {
            for case in crate::in_round(PAIRS.as_flattened(), round) {
                crate::pause(BETWEEN_CASES);
                let name = format!("round {round}: {connections:>3} {:<15}", case.name());
                match run(options, case, connections, jvms, out) {
                    Ok((measured, jvms)) if measured.errors == 0 => {
                        println!("{name} {measured}{jvms}");
                        runs.push(Run { round, connections, case, measured, jvms });
                    }
                    Ok((measured, _)) => table.fail(format!("{name} {measured}")),
                    Err(error) => table.fail(format!("{name} {error:#}")),
                }
            }
        }
        table.truncate(end);
        add_rows(&runs, &options.connections, table);
    }
}

/// A round of a workload counts only if all requests of both systems succeeded.
fn add_rows(runs: &[Run], connections: &[u32], table: &mut Table) {
    for [ours, theirs] in PAIRS {
        for &connections in connections {
            let of = |case| runs.iter().filter(move |run| run.case == case && run.connections == connections);
            let both = of(ours).filter_map(|ours| Some([ours, of(theirs).find(|run| run.round == ours.round)?]));
            let rates = [0, 1].map(|side| both.clone().map(move |pair| pair[side].measured.requests_per_second));
            let ratios = Spread::of_ratios(rates[0].clone(), rates[1].clone()).map(|ratios| format!("{ratios:.2}"));
            let name = format!(
                "{}, requests/s; connections: {connections}, rounds: {}",
                ours.describe(),
                both.clone().count()
            );
            table.add(&name, rates.map(Spread::of), &ratios.unwrap_or_default());
        }
    }
    let theirs = runs.iter().filter(|run| PAIRS.iter().any(|[_, theirs]| run.case == *theirs));
    let compiling = Spread::of(theirs.map(|run| run.jvms.compiling_percent())).map(|spread| spread.to_string());
    table.add("compilers' share of the JVMs' time in those runs, %", [Some("–".to_owned()), compiling], "");
}

fn run(options: &Options, case: Case, connections: u32, jvms: &[u32], out: &Path) -> Result<(Measured, JvmTime)> {
    let before = compiling_seconds(jvms);
    let (measured, spent) = CpuTime::during(jvms, || wrk::run(options, case, connections, &[], out));
    Ok((measured?, JvmTime { seconds: spent.total_seconds(), compiling_seconds: compiling_seconds(jvms) - before }))
}

fn compiling_seconds(jvms: &[u32]) -> f64 {
    let threads = jvms.iter().flat_map(|id| CpuTime::of_threads(*id).unwrap_or_default());
    // Linux cuts a name such as "C2 CompilerThread0" to 15 bytes.
    threads.filter(|(_, name, _)| name.ends_with("CompilerThre")).map(|(.., time)| time.total_seconds()).sum()
}

impl JvmTime {
    fn compiling_percent(self) -> f64 {
        100.0 * self.compiling_seconds / self.seconds
    }
}

impl fmt::Display for JvmTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "; the JVMs took {:.1} s, and compiled for {:.1} s", self.seconds, self.compiling_seconds)
    }
}

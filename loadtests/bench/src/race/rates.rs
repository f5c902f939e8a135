//! Warms both clusters up, and measures their rates in interleaved rounds.

use std::path::Path;
use std::time::Duration;

use super::table::Table;
use crate::report::Case;
use crate::spread::Spread;
use crate::{Options, wrk};

/// Each workload on Berth and on Pekko.
const PAIRS: [[Case; 2]; 3] =
    [[Case::Writes, Case::PekkoWrites], [Case::Reads, Case::PekkoReads], [Case::Hot, Case::PekkoHot]];
const WARM_UP_CONNECTIONS: u32 = 64;
const WARM_UP_PASSES: u32 = 5;
/// The two systems take turns, so each rests for longer than this.
const BETWEEN_CASES: Duration = Duration::from_secs(1);

/// Prints Pekko's rates in each pass, which show whether the JVMs still got faster. A cold JVM may fail to answer.
pub(super) fn warm_up(options: &Options, out: &Path) {
    let run = |case: Case, seconds: u32| {
        let measured = wrk::run(&Options { seconds, ..options.clone() }, case, WARM_UP_CONNECTIONS, &[], out);
        let text = measured.map_or_else(|error| format!("{error:#}"), |measured| measured.to_string());
        println!("warm-up: {:<19} {text}", case.name());
    };
    // Writes run the most code, which includes nearly all that the other workloads run.
    let shares = PAIRS.iter().zip([3, 1, 1]);
    let unit = (options.warm_up / (5 * WARM_UP_PASSES)).max(1);
    for _ in 0..options.warm_up.div_ceil(5 * unit) {
        shares.clone().for_each(|([_, theirs], share)| run(*theirs, unit * share));
    }
    PAIRS.iter().for_each(|[ours, _]| run(*ours, 1));
}

/// A round of a workload counts only if all requests of both systems succeeded.
pub(super) fn measure(options: &Options, out: &Path, table: &mut Table) {
    let mut rates = Vec::new();
    for round in 1..=options.rounds {
        for &connections in &options.connections {
            for case in crate::in_round(PAIRS.as_flattened(), round) {
                crate::pause(BETWEEN_CASES);
                let name = format!("round {round}: {connections:>3} {:<15}", case.name());
                match wrk::run(options, case, connections, &[], out) {
                    Ok(measured) if measured.errors == 0 => {
                        println!("{name} {measured}");
                        rates.push(((round, connections, case), measured.requests_per_second));
                    }
                    Ok(measured) => table.fail(format!("{name} {measured}")),
                    Err(error) => table.fail(format!("{name} {error:#}")),
                }
            }
        }
    }
    let rate = |wanted| rates.iter().find(|(run, _)| *run == wanted).map(|(_, rate)| *rate);
    for [ours, theirs] in PAIRS {
        for &connections in &options.connections {
            let both = |round| rate((round, connections, ours)).zip(rate((round, connections, theirs)));
            let rounds: (Vec<f64>, Vec<f64>) = (1..=options.rounds).filter_map(both).unzip();
            let [of_ours, of_theirs] = [rounds.0, rounds.1].map(Vec::into_iter);
            let ratios = Spread::of_ratios(of_ours.clone(), of_theirs.clone()).map(|ratios| format!("{ratios:.2}"));
            let name = format!("{}, requests/s at {connections} connections", ours.describe());
            table.add(&name, [of_ours, of_theirs].map(Spread::of), &ratios.unwrap_or_default());
        }
    }
}

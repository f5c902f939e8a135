//! Chooses the seeds of a test that cuts the power.

use std::ops::Range;

/// Fewer seeds than this need not reach every situation that a test looks for.
const TELLING_MIN: u64 = 50;

/// The seeds that `variable` names, as `7` or `0..5000`, or else the first `count`, scaled for the night.
pub(crate) fn seeds(variable: &str, count: u64) -> Range<u64> {
    let Ok(text) = std::env::var(variable) else { return 0..berth_testkit_base::scaled(count) };
    let number = |text: &str| text.parse::<u64>().unwrap_or_else(|_| panic!("{variable} is a number or a range"));
    match text.split_once("..") {
        Some((start, end)) => number(start)..number(end),
        None => number(&text)..number(&text) + 1,
    }
}

/// True if something was counted more than `per_hundred` times in a hundred seeds, or if there are too few seeds to tell.
pub(crate) fn is_frequent(count: usize, per_hundred: u64, seeds: &Range<u64>) -> bool {
    let seeds = seeds.end - seeds.start;
    seeds < TELLING_MIN || count as u64 * 100 > per_hundred * seeds
}

//! The promises about damaged files. A node heals by itself, which would hide a bug that damages its files. So in every run, a repair
//! or a fault of a disk that the run has not damaged is a violation.

use crate::history::Violation;
use crate::world::Host;

pub const NO_FALSE_ALARM: &str = "a sound disk needs no repair";
pub const HEALS: &str = "damage heals";
pub const SAME_EVENTS: &str = "every replica has the same events";
pub const END_IS_RECORDED: &str = "the journal's end is recorded every second";

/// Checks a node whose disk is sound. `faults` are those that it reports.
pub fn false_alarm(host: &Host, faults: &[String]) -> Option<Violation> {
    let what = if host.take_repair() { "it repairs its files" } else { faults.first()? };
    Some(Violation::new(NO_FALSE_ALARM, format!("{} at {:.3?}: {what}", host.name, host.elapsed())))
}

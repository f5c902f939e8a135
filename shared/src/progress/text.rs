//! Writes progress, sizes and durations for people. Pure.

use std::fmt;
use std::time::Duration;

use super::{Progress, Unit};

const BAR_CELLS: u64 = 20;

/// A bar filled to `part` of `whole`. It rounds down, so that it is full only when nothing is missing.
pub fn bar(part: u64, whole: u64, is_terminal: bool) -> String {
    let full = share(part, whole, BAR_CELLS);
    let (is, is_not) = if is_terminal { ("█", "░") } else { ("#", ".") };
    format!("[{}{}]", is.repeat(full as usize), is_not.repeat((BAR_CELLS - full) as usize))
}

fn share(part: u64, whole: u64, of: u64) -> u64 {
    if part >= whole { of } else { (u128::from(part) * u128::from(of) / u128::from(whole)) as u64 }
}

pub fn bytes(count: u64) -> String {
    let units = ["B", "KiB", "MiB", "GiB", "TiB"];
    let step = (0..units.len() - 1).take_while(|step| count >> (10 * (step + 1)) > 0).count();
    let tenths = u128::from(count) * 10 / (1 << (10 * step));
    match step {
        0 => format!("{count} B"),
        _ => format!("{}.{} {}", tenths / 10, tenths % 10, units[step]),
    }
}

/// A duration as a whole number of one unit.
pub fn brief(duration: Duration) -> String {
    match duration.as_secs() {
        0 => format!("{} ms", duration.as_millis()),
        seconds @ 1..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}

impl Progress {
    /// `None` without a total.
    pub fn bar(&self, is_terminal: bool) -> Option<String> {
        Some(bar(self.done, self.total?, is_terminal))
    }
}

/// The figures without the title, such as `3 of 12 replicas (25 %), about 4 min left`.
impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { unit, done, .. } = self;
        let time = |seconds| brief(Duration::from_secs(seconds));
        if unit == Unit::Seconds.as_str() {
            write!(f, "{done} s so far")?;
            return self.seconds_left.map_or(Ok(()), |left| write!(f, ", at most {} left", time(left)));
        }

        match (self.total, unit == Unit::Bytes.as_str()) {
            (Some(total), true) => write!(f, "{} of {} ({} %)", bytes(*done), bytes(total), share(*done, total, 100)),
            (Some(total), false) => write!(f, "{done} of {total} {unit} ({} %)", share(*done, total, 100)),
            (None, true) => write!(f, "{} so far", bytes(*done)),
            (None, false) => write!(f, "{done} {unit} so far"),
        }?;
        match (self.stalled_seconds, self.seconds_left) {
            (Some(stalled), _) => write!(f, ", no progress for {}", time(stalled)),
            (None, Some(left)) => write!(f, ", about {} left", time(left)),
            (None, None) => Ok(()),
        }
    }
}

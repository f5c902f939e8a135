//! Measures how much processor time a node uses, and how late its timers wake. Neither is a sign of a fault: they only excuse
//! bad results and slow round trips. Pure.

use std::collections::VecDeque;
use std::time::Duration;

use berth_shared::seam::BootInstant;

/// The use of the processor is the mean over this many intervals between samples.
const INTERVALS: usize = 3;
/// A node whose timers usually wake this late waits for the processor. Timers themselves are up to 2 ms late.
pub(crate) const THROTTLED_FROM: Duration = Duration::from_millis(8);
/// The lateness is the median of this many timers, so that a pause does not count.
const TIMERS: usize = 12;

#[derive(Debug, Default)]
pub(crate) struct Meter {
    /// Oldest first.
    samples: VecDeque<(BootInstant, Duration)>,
    latenesses: VecDeque<Duration>,
}

impl Meter {
    pub(crate) fn add_timer(&mut self, lateness: Duration) {
        self.latenesses.push_back(lateness);
        if self.latenesses.len() > TIMERS {
            self.latenesses.pop_front();
        }
    }

    /// How late the recent timers have usually woken.
    pub(crate) fn lateness(&self) -> Duration {
        let mut sorted = Vec::from(self.latenesses.clone());
        sorted.sort_unstable();
        sorted.get(sorted.len() / 2).copied().unwrap_or_default()
    }

    /// Takes all processor time that the node has `used` so far. Returns its recent use, in thousandths of a core.
    pub(crate) fn add_use(&mut self, used: Duration, now: BootInstant) -> u32 {
        self.samples.push_back((now, used));
        if self.samples.len() > INTERVALS + 1 {
            self.samples.pop_front();
        }

        let (began, used_before) = self.samples[0];
        let millicores = (used.saturating_sub(used_before).as_nanos() * 1000).checked_div(now.since(began).as_nanos());
        u32::try_from(millicores.unwrap_or(0)).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_use_counts() {
        let mut meter = Meter::default();
        let add = |(second, millis): (u64, u64)| {
            meter.add_use(Duration::from_millis(millis), BootInstant(second * 1_000_000_000))
        };
        assert_eq!([(0, 0), (1, 900), (2, 900), (3, 900), (4, 930)].map(add), [0, 900, 450, 300, 10]);
    }

    #[test]
    fn a_pause_is_no_lateness() {
        let mut meter = Meter::default();
        [1, 1, 9000, 1, 1].into_iter().for_each(|millis| meter.add_timer(Duration::from_millis(millis)));
        assert_eq!(meter.lateness(), Duration::from_millis(1));
    }
}

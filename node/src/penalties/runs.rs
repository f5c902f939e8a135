//! Judges how long a thread has stayed in a kind's code. Pure: the caller passes its measurements.
//!
//! It counts checks instead of time, so a pause of the whole machine counts as one. A starved thread must not be blamed either. So a
//! run also needs five seconds in which it did not wait for a processor. That is the usual deadline of a request, so such a decision
//! would be too slow on an idle machine too.

use std::time::Duration;

pub(super) const INTERVAL: Duration = Duration::from_millis(100);
/// Checks after which the other replicas hold a command. The earliest election comes after 600 ms.
const LONG_CHECKS: u32 = 3;
/// Checks after which the log names a run.
const SLOW_CHECKS: u32 = 30;
/// Checks after which a run may count as endless.
const ENDLESS_CHECKS: u32 = 200;
const OWN_TIME_MIN: Duration = Duration::from_secs(5);
/// Limit on the time that is counted between two checks.
const GAP_MAX: Duration = Duration::from_secs(1);

/// The age of one stay in a kind's code.
#[derive(Debug, Default)]
pub(super) struct Age {
    checks: u32,
    /// The time since the run became long.
    elapsed: Duration,
    /// The thread's total wait for a processor when the run became long, and at the last check.
    waited: Option<(Duration, Duration)>,
}

impl Age {
    /// Counts a check that came `gap` after the last one. `waited` measures the thread's total wait for a processor, if the system
    /// tells it.
    pub(super) fn count(&mut self, gap: Duration, waited: impl FnOnce() -> Option<Duration>) {
        self.checks = self.checks.saturating_add(1);
        if self.is_long() {
            self.elapsed += gap.min(GAP_MAX);
            if let Some(now) = waited() {
                self.waited.get_or_insert((now, now)).1 = now;
            }
        }
    }

    pub(super) fn is_long(&self) -> bool {
        self.checks >= LONG_CHECKS
    }

    /// True at one check only.
    pub(super) fn has_become_slow(&self) -> bool {
        self.checks == SLOW_CHECKS
    }

    pub(super) fn is_endless(&self) -> bool {
        let waited = self.waited.map_or(Duration::ZERO, |(first, last)| last.saturating_sub(first));
        self.checks > ENDLESS_CHECKS && self.elapsed.saturating_sub(waited) >= OWN_TIME_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds after which a run counts as endless, if its thread waits for a processor during this part of the time.
    fn seconds_until_endless(waiting_percent: u32) -> u32 {
        let mut age = Age::default();
        while !age.is_endless() {
            let waited = INTERVAL * age.checks * waiting_percent / 100;
            age.count(INTERVAL, || Some(Duration::from_secs(1000) + waited));
        }
        age.checks / 10
    }

    #[test]
    fn a_starved_decision_gets_more_time() {
        assert_eq!([0, 50, 90, 99].map(seconds_until_endless), [20, 20, 49, 490]);
    }

    #[test]
    fn a_paused_machine_counts_as_one_check() {
        let mut age = Age::default();
        age.count(INTERVAL, || None);
        age.count(Duration::from_secs(3600), || None);
        assert!(!age.is_long());

        (0..10).for_each(|_| age.count(Duration::from_secs(3600), || None));
        assert!(age.is_long() && !age.is_endless());
    }
}

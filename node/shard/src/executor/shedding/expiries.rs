//! Notices that commands keep expiring in a shard's queue. Pure.
//!
//! A shard that serves few commands per second can be overloaded by fewer than its gateways always let through. The excess then
//! expires. That needs no other remedy, but it must be reported like any overload.

use std::time::Duration;

use berth_shared::seam::BootInstant;

/// Expiries that end sooner are those of a burst.
const LASTING: Duration = Duration::from_secs(5);
/// Expiries have ended after this time without one.
const GAP: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Expiries {
    total: u64,
    /// The first and the last time of the latest series.
    series: Option<(BootInstant, BootInstant)>,
    lasting_at: Option<BootInstant>,
}

impl Expiries {
    /// Takes the number of all commands that have expired so far.
    pub(super) fn observe(&mut self, now: BootInstant, total: u64) {
        if std::mem::replace(&mut self.total, total) == total {
            return;
        }

        let first = self.series.filter(|(_, last)| now.since(*last) < GAP).map_or(now, |(first, _)| first);
        self.series = Some((first, now));
        if now.since(first) >= LASTING {
            self.lasting_at = Some(now);
        }
    }

    /// When a command has last expired, after others had done so for several seconds.
    pub(super) fn lasting_at(&self) -> Option<BootInstant> {
        self.lasting_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn are_lasting(seconds: &[u64]) -> bool {
        let mut expiries = Expiries::default();
        for (total, second) in (1..).zip(seconds) {
            expiries.observe(BootInstant(0) + Duration::from_secs(*second), total);
        }
        expiries.lasting_at().is_some()
    }

    #[test]
    fn bursts_of_expiries_are_no_overload() {
        assert!(!are_lasting(&[0, 1, 2, 3, 6, 7, 8]));
        assert!(are_lasting(&[0, 1, 2, 3, 4, 5]));
    }
}

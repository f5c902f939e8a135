//! Limits the rate of one kind of message on one socket. Pure.

use std::time::Duration;

use berth_shared::seam::BootInstant;

#[derive(Debug)]
pub(super) struct Pace {
    interval: Duration,
    burst: u32,
    /// The time at which a whole burst is allowed again.
    restored_at: BootInstant,
}

impl Pace {
    pub(super) fn new(per_second: u32, burst: u32, now: BootInstant) -> Self {
        Self { interval: Duration::from_secs(1) / per_second, burst, restored_at: now }
    }

    /// Counts a message, and returns whether it is within the limit. A refused one costs nothing.
    pub(super) fn allows(&mut self, now: BootInstant) -> bool {
        let debt = self.restored_at.max(now).since(now) + self.interval;
        let is_allowed = debt <= self.interval * self.burst;
        if is_allowed {
            self.restored_at = now + debt;
        }
        is_allowed
    }
}

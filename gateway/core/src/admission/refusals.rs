//! The budget of a saturated gateway for refusals. Each costs up to half as much as an answer, so a large flood could take the whole
//! processor with them. Beyond the budget, a connection is not read for a while after a refusal, and the excess stays with its client.
//! Pure.

use std::time::Duration;

use berth_shared::seam::BootInstant;

/// The budget is this many refusals for each request that is served.
const PER_SERVED: f64 = 2.0;
/// It is at least this many a second, which cost little beside expensive requests.
const RATE_MIN: f64 = 1000.0;
/// The budget of this time can be spent at once.
const BURST: Duration = Duration::from_millis(500);
/// Limit on a pause. The connection's other requests wait too.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The rate of served requests is a moving average over about this many ticks.
const TICKS_AVERAGED: f64 = 4.0;

#[derive(Debug)]
pub(super) struct Refusals {
    served_in_tick: u32,
    served_per_second: f64,
    /// The time at which the budget has covered all refusals so far.
    covered_at: BootInstant,
}

impl Refusals {
    pub(super) fn new() -> Self {
        Self { served_in_tick: 0, served_per_second: 0.0, covered_at: BootInstant(0) }
    }

    pub(super) fn count_served(&mut self) {
        self.served_in_tick = self.served_in_tick.saturating_add(1);
    }

    /// Ends a tick of this `length`.
    pub(super) fn tick(&mut self, length: Duration) {
        let rate = f64::from(std::mem::take(&mut self.served_in_tick)) / length.as_secs_f64();
        self.served_per_second += (rate - self.served_per_second) / TICKS_AVERAGED;
    }

    /// Counts a refusal, and returns the pause for its connection.
    pub(super) fn charge(&mut self, now: BootInstant) -> Duration {
        let cost = Duration::from_secs(1).div_f64(RATE_MIN.max(PER_SERVED * self.served_per_second));
        let debt = (self.covered_at.since(now) + cost).min(BURST + PAUSE_MAX);
        self.covered_at = now + debt;
        debt.saturating_sub(BURST)
    }
}

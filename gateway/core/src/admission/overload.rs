//! What a gate knows while it refuses requests: for how long it has done so, and which tenants have used its time. Pure.

use std::time::Duration;

use berth_shared::seam::BootInstant;

use super::fair_queue::Tenant;
use super::usage::Usage;

/// An overload ends after this time without a refusal.
const CALM: Duration = Duration::from_secs(2);
/// Refusals are reported at this interval, and so not at all if they end sooner. The times of tenants then lose a quarter.
const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Overload {
    refused_at: BootInstant,
    reported_at: BootInstant,
    unreported: u64,
    /// The seconds for which each tenant has recently had weight in flight.
    usage: Usage,
}

impl Overload {
    pub(super) fn new(now: BootInstant) -> Self {
        Self { refused_at: now, reported_at: now, unreported: 0, usage: Usage::default() }
    }

    pub(super) fn has_ended(&self, now: BootInstant) -> bool {
        now.since(self.refused_at) >= CALM
    }

    /// Counts a refusal. If a report is due, returns the refusals since the last one.
    pub(super) fn count_refusal(&mut self, now: BootInstant) -> Option<u64> {
        self.refused_at = now;
        self.unreported += 1;
        if now.since(self.reported_at) < INTERVAL {
            return None;
        }

        self.reported_at = now;
        self.usage.fade(0.75);
        Some(std::mem::take(&mut self.unreported))
    }

    pub(super) fn charge(&mut self, tenant: Tenant, seconds: f64) {
        self.usage.charge(tenant, seconds);
    }

    /// True if the tenant has used less than half as much time as is typical.
    pub(super) fn is_quiet(&self, tenant: Tenant) -> bool {
        2.0 * self.usage.of(tenant) < self.usage.typical()
    }
}

//! What a gate knows while it refuses requests: for how long it has done so, and which tenants have used its time. Pure.

use std::time::Duration;

use berth_shared::seam::BootInstant;
use hashbrown::HashMap;

use super::fair_queue::Tenant;

/// An overload ends after this time without a refusal.
const CALM: Duration = Duration::from_secs(2);
/// Refusals are reported at this interval, and so not at all if they end sooner. The times of tenants then lose a quarter.
const INTERVAL: Duration = Duration::from_secs(1);
/// Limit on the tenants whose time is counted, per gate. Busy ones send often, so they are among the first.
const TENANTS_MAX: usize = 1024;

#[derive(Debug)]
pub(super) struct Overload {
    refused_at: BootInstant,
    reported_at: BootInstant,
    unreported: u64,
    /// The seconds for which each tenant has recently had weight in flight.
    used: HashMap<Tenant, f64>,
    sum: f64,
    sum_of_squares: f64,
}

impl Overload {
    pub(super) fn new(now: BootInstant) -> Self {
        Self { refused_at: now, reported_at: now, unreported: 0, used: HashMap::new(), sum: 0.0, sum_of_squares: 0.0 }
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
        self.fade(0.75);
        Some(std::mem::take(&mut self.unreported))
    }

    pub(super) fn charge(&mut self, tenant: Tenant, seconds: f64) {
        let mut before = 0.0;
        if self.used.len() < TENANTS_MAX || self.used.contains_key(&tenant) {
            let used = self.used.entry(tenant).or_default();
            before = std::mem::replace(used, *used + seconds);
        }
        self.sum += seconds;
        self.sum_of_squares += (2.0 * before + seconds) * seconds;
    }

    /// True if the tenant has used less than half as much time as the tenant of an average request. So a few busy tenants make
    /// all others quiet, however many those are.
    pub(super) fn is_quiet(&self, tenant: Tenant) -> bool {
        2.0 * self.used.get(&tenant).unwrap_or(&0.0) * self.sum < self.sum_of_squares
    }

    /// Also forgets the tenants with a negligible share, which makes room for new ones.
    fn fade(&mut self, factor: f64) {
        let negligible = self.sum / TENANTS_MAX as f64;
        self.used.retain(|_, used| {
            *used *= factor;
            *used > negligible
        });
        self.sum *= factor;
        self.sum_of_squares *= factor * factor;
    }
}

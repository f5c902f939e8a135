//! Tells the tenants that have recently used little from those that have used much. Pure.

use hashbrown::HashMap;

use super::fair_queue::Tenant;

/// Limit on the tenants that are counted. Busy ones send often, so they are among the first.
const TENANTS_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Usage {
    used: HashMap<Tenant, f64>,
    sum: f64,
    sum_of_squares: f64,
}

impl Usage {
    /// Returns what the tenant has used in all.
    pub(super) fn charge(&mut self, tenant: Tenant, amount: f64) -> f64 {
        let mut before = 0.0;
        if self.used.len() < TENANTS_MAX || self.used.contains_key(&tenant) {
            let used = self.used.entry(tenant).or_default();
            before = std::mem::replace(used, *used + amount);
        }
        self.sum += amount;
        self.sum_of_squares += (2.0 * before + amount) * amount;
        before + amount
    }

    pub(super) fn of(&self, tenant: Tenant) -> f64 {
        self.used.get(&tenant).copied().unwrap_or(0.0)
    }

    /// What the tenant of an average request has used. A few busy tenants dominate it, however many others there are.
    pub(super) fn typical(&self) -> f64 {
        if self.sum > 0.0 { self.sum_of_squares / self.sum } else { 0.0 }
    }

    /// Also forgets the tenants with a negligible share, which makes room for new ones.
    pub(super) fn fade(&mut self, factor: f64) {
        let negligible = self.sum / TENANTS_MAX as f64;
        self.used.retain(|_, used| {
            *used *= factor;
            *used > negligible
        });
        self.sum *= factor;
        self.sum_of_squares *= factor * factor;
    }
}

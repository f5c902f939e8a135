//! Keeps a rate limit from ending an agent's run. Clients treat HTTP 429 as a broken server, and some list the tools before every
//! step. So each caller has a reserve beside its quota. It pays for messages that call no tool, and for telling a model that a call
//! is over the limit. Only a caller that has used up both gets 429.

use std::num::NonZeroUsize;
use std::time::Duration;

use berth_shared::auth::Principal;
use berth_shared::seam::BootInstant;

use crate::admission::rate::{self, Quota, Rates};
use crate::nodes::Connections;
use crate::operations::Operations;
use crate::operations::problem::Problem;

/// Messages per caller and window. That is many more than a model causes.
const MESSAGES: u32 = 100;
const WINDOW: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Reserve(Rates);

impl Reserve {
    pub(super) fn new(callers_max: usize) -> Self {
        let callers_max = NonZeroUsize::new(callers_max).unwrap_or(NonZeroUsize::MIN);
        Self(Rates::new(rate::Config { requests: MESSAGES, window: WINDOW, callers_max }))
    }

    /// Like [`Operations::spend`], but a known caller passes with an exceeded quota while its reserve lasts.
    pub(super) fn spend(
        &self,
        operations: &Operations<Connections>,
        caller: Result<Principal, Problem>,
        now: BootInstant,
    ) -> (Result<Principal, Problem>, Option<Quota>) {
        let known = caller.as_ref().ok().cloned();
        match (operations.spend(caller, now), known) {
            ((Err(_), quota), Some(principal)) if self.pays(&principal, now) => (Ok(principal), quota),
            (spent, _) => spent,
        }
    }

    /// Takes over a message that the quota has paid for. Otherwise the list before a call could use up all that is restored.
    pub(super) fn take_over(&self, rates: &Rates, principal: &Principal, now: BootInstant) {
        if self.pays(principal, now) {
            rates.refund(&principal.name, now);
        }
    }

    fn pays(&self, principal: &Principal, now: BootInstant) -> bool {
        self.0.spend(&principal.name, now).exceeded().is_none()
    }
}

//! Load shedding: refuses clients' commands while a shard gets more than it can decide. It counts the waiting commands by
//! their [`Ticket`]s. [`limit`] decides how many may wait, and [`shares`] finds the families that are let in beyond that.
//!
//! Messages, timers and the system shard's commands have no ticket, so they are neither counted nor shed.

mod expiries;
mod limit;
mod shares;
mod ticket;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use berth_shared::entity_permits::root_of;
use berth_shared::key::EntityKey;
use berth_shared::protocol::shedding::Shed;
use berth_shared::seam::{BootInstant, simulation};

use super::pacing::BATCH_COMMANDS_ENOUGH;
use crate::Shard;
use expiries::Expiries;
use limit::{Queue, QueueLimit};
use shares::Shares;
use ticket::Counts;
pub use ticket::Ticket;

/// A shard counts as overloaded for this long after its last refusal, so that each scrape of its metrics sees that.
const REPORTED_FOR: Duration = Duration::from_secs(30);

/// A client's command on its way into a shard's mailbox.
#[derive(Clone, Copy, Debug)]
pub struct Arrival<'a> {
    pub key: &'a EntityKey,
    pub now: BootInstant,
    /// The end of the gateway's attempt.
    pub deadline: BootInstant,
    /// The queueing delay that the gateway accepts. Without one, the command is never shed.
    pub latency_target: Option<Duration>,
}

/// A shard's queue at one moment, from which its node measures the queueing delay.
#[derive(Clone, Copy, Debug)]
pub struct QueueReading {
    /// The commands that wait for their decision. On a saturated node, those in flight count too.
    pub waiting: usize,
    /// All commands that have left the queue so far, except by expiring.
    pub served: u64,
    /// That of the last command that had one.
    pub latency_target: Option<Duration>,
    /// When a command was last shed because the queue was full.
    pub refused_at: Option<BootInstant>,
}

#[derive(Debug, Default)]
pub(super) struct Shedder {
    counts: Arc<Counts>,
    is_saturated: AtomicBool,
    policy: Mutex<Policy>,
}

#[derive(Debug, Default)]
struct Policy {
    limit: QueueLimit,
    expiries: Expiries,
    shares: Shares,
    latency_target: Option<Duration>,
}

impl Shard {
    /// Admits a command to the shard's queue, or sheds it. The ticket belongs into the command's answer.
    pub fn admit(&self, arrival: Arrival<'_>) -> Result<Ticket, Shed> {
        self.executor.shedder.admit(arrival)
    }

    /// True if the shard has recently shed commands because its queue was full, or because they kept expiring in it.
    pub fn is_overloaded(&self, now: BootInstant) -> bool {
        self.executor.shedder.is_overloaded(now)
    }

    pub fn read_queue(&self) -> QueueReading {
        let Shedder { counts, is_saturated, policy } = &self.executor.shedder;
        let in_flight = if is_saturated.load(Ordering::Relaxed) { counts.started() } else { 0 };
        let policy = policy.lock();

        QueueReading {
            waiting: counts.waiting() + in_flight,
            served: counts.served(),
            latency_target: policy.latency_target,
            refused_at: policy.limit.refused_at(),
        }
    }
}

impl Shedder {
    /// Notes whether the node lacks processor time.
    pub(super) fn set_saturated(&self, is_saturated: bool) {
        self.is_saturated.store(is_saturated, Ordering::Relaxed);
    }

    fn is_overloaded(&self, now: BootInstant) -> bool {
        let policy = self.policy.lock();
        let shed_at = policy.limit.refused_at().max(policy.expiries.lasting_at());
        shed_at.is_some_and(|at| now.since(at) < REPORTED_FOR)
    }

    fn admit(&self, Arrival { key, now, deadline, latency_target }: Arrival<'_>) -> Result<Ticket, Shed> {
        let Some(target) = latency_target else { return Ok(Ticket::new(&self.counts, now, None)) };
        let mut policy = self.policy.lock();
        policy.expiries.observe(now, self.counts.expired());
        if simulation::sheds() || !policy.admits(key, now, target, self.queue()) {
            return Err(Shed::QueueFull);
        }

        // The rest of the attempt is for the commit, or for the refusal's way back.
        let expires = now + deadline.since(now) * 3 / 4;
        Ok(Ticket::new(&self.counts, now, Some(expires)))
    }

    /// A slow disk or a distant region keeps many commands in flight, and delays none of them by that. On a saturated node,
    /// those beyond one good batch wait for the processor just like the undecided ones.
    fn queue(&self) -> Queue {
        let is_saturated = self.is_saturated.load(Ordering::Relaxed);
        let in_flight = if is_saturated { self.counts.started().saturating_sub(BATCH_COMMANDS_ENOUGH) } else { 0 };

        Queue { waiting: self.counts.waiting() + in_flight, served: self.counts.served() }
    }
}

impl Policy {
    fn admits(&mut self, key: &EntityKey, now: BootInstant, target: Duration, queue: Queue) -> bool {
        self.latency_target = Some(target);
        self.limit.observe(now, target, queue);
        if !self.limit.is_congested() {
            self.shares.clear();
            return true;
        }

        let is_quiet = self.shares.count(root_of(key).hash64(), now);
        self.limit.admits(now, queue, is_quiet)
    }
}

#[cfg(test)]
mod tests;

//! A command's place in the counts of its shard, from its arrival until its answer. It decides nothing about other commands.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use berth_shared::seam::{BootInstant, simulation};

/// The sums over a shard's tickets.
#[derive(Debug, Default)]
pub(super) struct Counts {
    /// The commands that have left the queue in any other way than by expiring.
    served: AtomicU64,
    /// The commands that were shed because they had waited too long, or would have.
    expired: AtomicU64,
}

/// Counts a command as served or as expired when its wait ends.
#[derive(Debug)]
pub struct Ticket {
    counts: Arc<Counts>,
    stage: Stage,
    arrived: BootInstant,
    /// `None` if the command must not be shed. One that has started may be in the log.
    expires: Option<BootInstant>,
    served_before: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Waiting,
    /// It still waits, but no longer counts towards the shard's queue. It has waited only for its own family.
    Aside,
    /// The same, but it has waited for another family too, so its expiry shows an overload.
    AsideBehindOthers,
    Started,
    Expired,
}

impl Counts {
    pub(super) fn served(&self) -> u64 {
        self.served.load(Ordering::Relaxed)
    }

    pub(super) fn expired(&self) -> u64 {
        self.expired.load(Ordering::Relaxed)
    }

    pub(super) fn count_excess(&self) {
        self.expired.fetch_add(1, Ordering::Relaxed);
    }

    fn serve(&self) {
        self.served.fetch_add(1, Ordering::Relaxed);
    }
}

impl Ticket {
    pub(super) fn new(counts: &Arc<Counts>, arrived: BootInstant, expires: Option<BootInstant>) -> Self {
        Self { counts: counts.clone(), stage: Stage::Waiting, arrived, expires, served_before: counts.served() }
    }

    /// Takes the command out of the shard's queue. It is still shed if it does not start in time.
    pub(in crate::executor) fn set_aside(&mut self, is_behind_other_family: bool) {
        if self.stage == Stage::Waiting {
            self.stage = Stage::Aside;
            self.counts.serve();
        }
        if self.stage == Stage::Aside && is_behind_other_family {
            self.stage = Stage::AsideBehindOthers;
        }
    }

    pub(in crate::executor) fn count_as_excess(&self) {
        self.counts.count_excess();
    }

    /// Ends the wait. Returns the time of the command's arrival, unless it has left the queue before.
    pub(in crate::executor) fn start(&mut self) -> Option<BootInstant> {
        self.expires = None;
        if self.stage != Stage::Waiting {
            return None;
        }

        self.stage = Stage::Started;
        self.counts.serve();
        Some(self.arrived)
    }

    /// True if the command is to be shed, because too little of its time is left.
    pub(in crate::executor) fn is_overdue(&self, now: BootInstant) -> bool {
        self.expires.is_some_and(|expires| (now > expires || simulation::sheds()) && self.may_be_shed())
    }

    /// Ends the wait without a decision. Returns whether that counts as shedding.
    pub(in crate::executor) fn expire(mut self) -> bool {
        let is_shed = self.may_be_shed();
        if is_shed && matches!(self.stage, Stage::Waiting | Stage::AsideBehindOthers) {
            self.count_as_excess();
        }
        if self.stage == Stage::Waiting {
            self.stage = Stage::Expired;
        }
        is_shed
    }

    /// A shard that has served nobody meanwhile is stuck, and not overloaded.
    fn may_be_shed(&self) -> bool {
        self.expires.is_some() && self.counts.served() > self.served_before
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if self.stage == Stage::Waiting {
            self.counts.serve();
        }
    }
}

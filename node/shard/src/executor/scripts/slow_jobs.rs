//! Times a shard's slow jobs by the clock, to tell whether the next one would end before its deadline. Pure.
//!
//! A job's time includes its wait for a worker, behind the slow jobs of all other shards of the node. Its command cannot
//! be refused meanwhile. Under overload, the oldest command runs next, so each would start just in time and end too late.

use std::time::Duration;

use berth_shared::seam::BootInstant;

#[derive(Debug, Default)]
pub(in crate::executor) struct SlowJobs {
    started: Option<BootInstant>,
    /// When the last job has ended, and how long it took.
    last: Option<(BootInstant, Duration)>,
}

impl SlowJobs {
    pub(super) fn start(&mut self, now: BootInstant) {
        self.started = Some(now);
    }

    pub(super) fn finish(&mut self, now: BootInstant) {
        self.last = self.started.take().map(|started| (now, now.since(started)));
    }

    /// True if a job that starts now may miss `deadline`. Times vary, so it allows half as much again as the last job took.
    /// That job counts only for as long as it took, because otherwise a single long one could stop all later ones.
    pub(super) fn would_miss(&self, now: BootInstant, deadline: BootInstant) -> bool {
        self.last.is_some_and(|(ended, took)| now < ended + took && now + took * 3 / 2 > deadline)
    }
}

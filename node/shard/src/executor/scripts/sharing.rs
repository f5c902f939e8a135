//! Shares a node's workers among the turns of its shards. It only chooses the number of a turn's jobs, and makes nobody
//! wait. The engine itself enforces the limit on workers.

use std::sync::Arc;

use parking_lot::Mutex;

/// The turns that are running on one node.
#[derive(Debug, Default)]
pub struct WorkerShares(Mutex<Counts>);

/// The jobs of one turn. They count until this is dropped.
pub(super) struct Share {
    shares: Arc<WorkerShares>,
    jobs: usize,
}

#[derive(Debug, Default)]
struct Counts {
    turns: usize,
    jobs: usize,
}

impl WorkerShares {
    /// The number of jobs that a new turn may have: one for each idle worker, but at least an equal part of all.
    /// Otherwise the shard that was busy first would keep the workers for as long as it has commands.
    pub(super) fn available(&self, workers: usize) -> usize {
        let counts = self.0.lock();
        workers.saturating_sub(counts.jobs).max(workers / (counts.turns + 1)).max(1)
    }

    pub(super) fn take(self: &Arc<Self>, jobs: usize) -> Share {
        let mut counts = self.0.lock();
        counts.turns += 1;
        counts.jobs += jobs;
        Share { shares: self.clone(), jobs }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut counts = self.shares.0.lock();
        counts.turns -= 1;
        counts.jobs -= self.jobs;
    }
}

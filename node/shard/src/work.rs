//! Counts the work of a replica, by which the planner apportions a node's processor time among its shards.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counts since the replica was opened.
#[derive(Debug, Default)]
pub struct Work {
    requests: AtomicU64,
    records: AtomicU64,
}

impl Work {
    /// Counts a gateway's command or read.
    pub fn count_request(&self) {
        self.requests.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_records(&self, records: usize) {
        self.records.fetch_add(records as u64, Ordering::Relaxed);
    }

    pub fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }

    /// Applied records, which include those of messages and timers.
    pub fn records(&self) -> u64 {
        self.records.load(Ordering::Relaxed)
    }
}

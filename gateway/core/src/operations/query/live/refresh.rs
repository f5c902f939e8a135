//! Lets the reader of a live query ask for an answer that includes everything acknowledged so far, and tell when it has one.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

/// Requests are numbered from 1. One answer serves all that were made before its run was asked for.
#[derive(Debug, Default)]
pub(crate) struct Refresh {
    asked: AtomicU64,
    answered: AtomicU64,
    /// Only the subscription waits for it.
    raised: Notify,
}

impl Refresh {
    /// Asks for another answer, even if it is unchanged, and returns the number of this request.
    pub(crate) fn ask(&self) -> u64 {
        let number = self.asked.fetch_add(1, Ordering::AcqRel) + 1;
        self.raised.notify_one();
        number
    }

    /// Returns whether the query's stream has yielded the answer to the request with this number.
    pub(crate) fn has_answered(&self, number: u64) -> bool {
        self.answered.load(Ordering::Acquire) >= number
    }

    /// Returns whether any request waits for its answer.
    pub(crate) fn is_awaited(&self) -> bool {
        !self.has_answered(self.asked.load(Ordering::Acquire))
    }

    /// Waits for a request without an answer, and returns the number of the latest.
    pub(super) async fn requested(&self) -> u64 {
        while !self.is_awaited() {
            self.raised.notified().await;
        }
        self.asked.load(Ordering::Acquire)
    }

    pub(super) fn answer(&self, number: u64) {
        self.answered.store(number, Ordering::Release);
    }
}

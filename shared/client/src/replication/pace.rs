//! The number of items per request. It falls after a failure, until a request fits through a slow link in time, and rises again
//! while requests are quick. Times are passed in.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The time up to which requests may grow. It leaves room for several at once within the usual time limit.
const MILLIS_WANTED: usize = 2000;

/// Shared by the requests of one loop.
#[derive(Debug)]
pub(super) struct Pace {
    size: AtomicUsize,
    min: usize,
    max: usize,
}

impl Pace {
    pub(super) fn new(min: usize, max: usize) -> Self {
        Self { size: max.into(), min: min.min(max), max }
    }

    pub(super) fn size(&self) -> usize {
        self.size.load(Ordering::Relaxed)
    }

    pub(super) fn is_reduced(&self) -> bool {
        self.size() < self.max
    }

    /// A failure takes a whole time limit, so the step is large.
    pub(super) fn fail(&self, tried: usize) {
        self.size.store((tried / 8).clamp(self.min, self.max), Ordering::Relaxed);
    }

    pub(super) fn succeed(&self, count: usize, time: Duration) {
        let (size, in_time) = (self.size(), count * MILLIS_WANTED / (time.as_millis() as usize + 1));
        self.size.store(in_time.clamp(size, (size * 2).min(self.max)), Ordering::Relaxed);
    }

    /// For a request whose time was not the link's. Small requests would each wait that long.
    pub(super) fn widen(&self) {
        self.size.store((self.size() * 16).min(self.max), Ordering::Relaxed);
    }
}

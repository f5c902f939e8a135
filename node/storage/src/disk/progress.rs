//! Notices a disk operation that does not return. It counts checks and reads no clock, so an operation costs two atomic additions,
//! and a pause of the whole process does not look like a stalled disk.

use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

/// Running operations are counted in one of two rounds. A new round begins only once the one before the current has ended.
#[derive(Debug, Default)]
pub(super) struct Progress {
    running: [AtomicUsize; 2],
    round: AtomicUsize,
    stalled_checks: AtomicU32,
}

/// Counts as running until it is dropped.
#[must_use]
pub(super) struct Running<'a>(&'a AtomicUsize);

impl Progress {
    pub(super) fn begin(&self) -> Running<'_> {
        let count = &self.running[self.round.load(Ordering::Relaxed) % 2];
        count.fetch_add(1, Ordering::Relaxed);
        Running(count)
    }

    /// Returns the number of intervals between checks that one operation has lasted at least. For one caller only.
    pub(super) fn check(&self) -> u32 {
        let previous = 1 - self.round.load(Ordering::Relaxed);
        if self.running[previous].load(Ordering::Relaxed) > 0 {
            return self.stalled_checks.fetch_add(1, Ordering::Relaxed).saturating_add(1);
        }
        self.round.store(previous, Ordering::Relaxed);
        self.stalled_checks.store(0, Ordering::Relaxed);
        0
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_stuck_operation_shows_among_quick_ones() {
        let progress = Progress::default();
        let stuck = progress.begin();
        for expected in 0..5 {
            drop(progress.begin());
            assert_eq!(progress.check(), expected);
        }
        drop(stuck);
        assert_eq!(progress.check(), 0);
    }

    #[test]
    fn a_disk_that_is_always_busy_has_not_stalled() {
        let progress = Progress::default();
        let mut running = progress.begin();
        for _ in 0..5 {
            assert_eq!(progress.check(), 0);
            running = progress.begin();
        }
        drop(running);
    }
}

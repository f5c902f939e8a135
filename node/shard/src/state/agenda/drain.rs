//! Measures how quickly waiting messages are worked off, to tell a burst from an overload. Pure.

use std::time::Duration;

use berth_shared::seam::BootInstant;

/// Messages that need longer than this to drain hold back their producers.
pub(crate) const DRAIN_TIME_MAX: Duration = Duration::from_secs(60);
/// A rate counts once it has been measured for this long.
pub(crate) const MEASURED_MIN: Duration = Duration::from_secs(5);
/// The rate rests on about this much time.
const MEMORY: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Drain {
    pub(crate) began: BootInstant,
    since: BootInstant,
    /// The messages that have left since then.
    finished: f64,
}

impl Drain {
    pub(crate) fn new(now: BootInstant) -> Self {
        Self { began: now, since: now, finished: 0.0 }
    }

    pub(crate) fn count(&mut self, messages: usize, now: BootInstant) {
        self.finished += messages as f64;

        let measured = now.since(self.since);
        if measured > MEMORY {
            (self.since, self.finished) = (now - measured / 2, self.finished / 2.0);
        }
    }

    /// True if so many messages would need more than [`DRAIN_TIME_MAX`]. One that may be running counts as finished.
    pub(crate) fn is_too_slow_for(&self, messages: usize, now: BootInstant) -> bool {
        let measured = now.since(self.since);
        measured >= MEASURED_MIN && messages as f64 > (self.finished + 1.0) * DRAIN_TIME_MAX.div_duration_f64(measured)
    }
}

//! Knows that a node answers one sort of request slowly, and tells the classes that flood it from the others. Pure.

use std::time::Duration;

use berth_shared::seam::BootInstant;

use super::fair_queue::Tenant;
use super::usage::Usage;

/// A congestion ends after this time without a slow answer.
const CALM: Duration = Duration::from_secs(5);
/// At this interval, the counts of requests lose a quarter. It is long, because a quiet kind may send only a few in that time.
const FADING_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Congestion {
    slow_at: BootInstant,
    faded_at: BootInstant,
    /// The recent requests of the classes that are slow and ask for more than usual.
    kinds: Usage,
    classes: Usage,
    /// True if a request was slow although none was before it. The node is then slow because it waits, as for its disk.
    pub(super) is_waiting: bool,
}

impl Congestion {
    pub(super) fn new(is_waiting: bool, now: BootInstant) -> Self {
        Self { slow_at: now, faded_at: now, kinds: Usage::default(), classes: Usage::default(), is_waiting }
    }

    pub(super) fn has_ended(&self, now: BootInstant) -> bool {
        now.since(self.slow_at) >= CALM
    }

    pub(super) fn note_slow_answer(&mut self, was_alone: bool, now: BootInstant) {
        self.slow_at = now;
        self.is_waiting |= was_alone;
    }

    /// Counts a request, and says whether it is part of the flood. It is not if its kind sends much less than the others, or its
    /// class does. The margin for classes is wider, because their counts are smaller, and so vary more by chance.
    pub(super) fn count(&mut self, kind: Tenant, class: Tenant, now: BootInstant) -> bool {
        if now.since(self.faded_at) >= FADING_INTERVAL {
            self.faded_at = now;
            self.kinds.fade(0.75);
            self.classes.fade(0.75);
        }

        let (of_kind, of_class) = (self.kinds.charge(kind, 1.0), self.classes.charge(class, 1.0));
        2.0 * of_kind >= self.kinds.typical() && 4.0 * of_class >= self.classes.typical()
    }
}

//! Estimates the time that work still needs, and notices when it stalls. Pure.
//!
//! The rate is that of the recent past, because the stages of one piece of work differ in speed. It is measured up to the present,
//! and not up to the last advance, so the estimate grows while the work hesitates.

use std::collections::VecDeque;
use std::time::Duration;

use super::{Count, Progress, Subject, Unit};
use crate::seam::BootInstant;

/// Work that has not advanced for this long is stalled.
const STALLED_AFTER: Duration = Duration::from_secs(15);
/// A rate needs this many advances, over at least this time.
const ADVANCES_MIN: usize = 2;
const MEASURED_MIN: Duration = Duration::from_secs(2);
/// Older advances are forgotten, unless fewer than [`SAMPLES_MIN`] would remain.
const WINDOW: Duration = Duration::from_secs(30);
const SAMPLES_MIN: usize = 8;

/// Follows one piece of work. It begins anew with another subject, or with a count that has fallen.
#[derive(Debug, Default)]
pub struct Tracker {
    subject: Option<Subject>,
    /// Each count that was new, with the time at which it was first seen. Bounded by the calls within [`WINDOW`].
    samples: VecDeque<(BootInstant, u64)>,
}

impl Tracker {
    pub fn track(&mut self, count: Count, now: BootInstant) -> Progress {
        self.note(count, now);
        let progress = count.progress();
        let left = progress.left().filter(|left| *left > 0);
        if count.subject.unit == Unit::Seconds {
            return Progress { seconds_left: left, ..progress };
        }

        let silence = self.samples.back().map_or(Duration::ZERO, |(at, _)| now.since(*at));
        if silence >= STALLED_AFTER {
            return Progress { stalled_seconds: Some(silence.as_secs()), ..progress };
        }

        let Some((gained, time)) = self.gain(count.done, now) else { return progress };
        let (gained, millis) = (u128::from(gained), time.as_millis());
        let narrow = |number: u128| u64::try_from(number).unwrap_or(u64::MAX);
        Progress {
            per_second: Some(narrow(gained * 1000 / millis)),
            seconds_left: left.map(|left| narrow((u128::from(left) * millis).div_ceil(gained * 1000))),
            ..progress
        }
    }

    fn note(&mut self, count: Count, now: BootInstant) {
        let has_fallen = self.samples.back().is_some_and(|(_, done)| count.done < *done);
        if self.subject.replace(count.subject) != Some(count.subject) || has_fallen {
            self.samples.clear();
        }

        if self.samples.back().is_none_or(|(_, done)| count.done > *done) {
            self.samples.push_back((now, count.done));
        }
        while self.samples.len() > SAMPLES_MIN && now.since(self.samples[0].0) > WINDOW {
            self.samples.pop_front();
        }
    }

    /// The recent gain and its time, if they suffice for a rate. Neither is zero.
    fn gain(&self, done: u64, now: BootInstant) -> Option<(u64, Duration)> {
        let (since, first) = *self.samples.front()?;
        let time = now.since(since);
        (self.samples.len() > ADVANCES_MIN && time >= MEASURED_MIN).then_some((done - first, time))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::progress::Work;

    /// The progress after these counts of 1000 bytes, which are a second apart.
    fn after(counts: impl IntoIterator<Item = u64>) -> Progress {
        let mut tracker = Tracker::default();
        let track = |(second, done)| {
            tracker
                .track(Work::Restore.count(Unit::Bytes, done, Some(1000)), BootInstant(0) + Duration::from_secs(second))
        };
        (0..).zip(counts).map(track).collect::<Vec<_>>().pop().unwrap()
    }

    #[test]
    fn an_estimate_needs_a_rate() {
        for counts in [&[500][..], &[0, 0, 0, 0], &[0, 0, 0, 900]] {
            assert_eq!(after(counts.to_vec()).seconds_left, None, "{counts:?}");
        }
        let progress = after([500, 510, 520]);
        assert_eq!((progress.per_second, progress.seconds_left), (Some(10), Some(48)));
    }

    #[test]
    fn the_estimate_follows_the_recent_rate() {
        assert_eq!(after((0..5).map(|step| step * 100).chain(401..=460)).seconds_left, Some(540));
    }

    #[test]
    fn stalled_work_has_no_estimate() {
        let resting = |seconds: usize| after([0, 10].into_iter().chain(std::iter::repeat_n(20, seconds + 1)));
        assert!(resting(14).seconds_left > resting(0).seconds_left && !resting(14).is_stalled());
        assert_eq!((resting(15).seconds_left, resting(15).stalled_seconds), (None, Some(15)));
        assert!(!after(std::iter::repeat_n(20, 20).chain([21])).is_stalled());
    }

    #[test]
    fn a_restart_or_a_wrong_total_voids_the_estimate() {
        assert_eq!(after([0, 100, 200, 300, 10]).seconds_left, None);
        let beyond = after([0, 500, 1000, 1001]);
        assert_eq!((beyond.total, beyond.seconds_left), (None, None));
    }
}

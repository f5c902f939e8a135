//! Predicts when a disk will be full, from its free space in the last hours. Pure.

use std::collections::VecDeque;
use std::time::Duration;

use berth_shared::seam::BootInstant;

/// A disk that will be full within this time is noticed.
const FULL_WITHIN: Duration = Duration::from_secs(3 * 24 * 3600);
/// Time after which it is known how fast a disk fills up.
const OBSERVED_MIN: Duration = Duration::from_secs(3600);
/// Only this much of the past counts, as in the chart's alert.
const OBSERVED_MAX: Duration = Duration::from_secs(6 * 3600);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(60);

/// Free bytes at times, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Trend(VecDeque<(BootInstant, u64)>);

impl Trend {
    pub(crate) fn note(&mut self, now: BootInstant, free: u64) {
        if self.0.back().is_none_or(|(last, _)| now.since(*last) >= SAMPLE_INTERVAL) {
            self.0.retain(|(at, _)| now.since(*at) <= OBSERVED_MAX);
            self.0.push_back((now, free));
        }
    }

    /// Time until the disk is full, if that is soon.
    pub(crate) fn full_in(&self) -> Option<Duration> {
        let (&(begun, first), &(now, free)) = (self.0.front()?, self.0.back()?);
        let passed = now.since(begun);
        let taken = first.checked_sub(free).filter(|taken| *taken > 0 && passed >= OBSERVED_MIN)?;
        let left = Duration::try_from_secs_f64(passed.as_secs_f64() * free as f64 / taken as f64).ok()?;
        (left <= FULL_WITHIN).then_some(left)
    }

    /// The loss of free space per day, once that is known.
    pub(crate) fn bytes_per_day(&self) -> Option<u64> {
        let (&(begun, first), &(now, free)) = (self.0.front()?, self.0.back()?);
        let passed = now.since(begun);
        (passed >= OBSERVED_MIN).then(|| first.saturating_sub(free).saturating_mul(24 * 3600) / passed.as_secs())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The trend of a disk of 100,000 bytes, after spans of minutes with their bytes per minute.
    fn after(spans: &[(usize, i64)]) -> Trend {
        let (mut trend, mut now, mut free) = (Trend::default(), BootInstant(0), 100_000_u64);
        for bytes in spans.iter().flat_map(|(minutes, bytes)| std::iter::repeat_n(*bytes, *minutes)) {
            (now, free) = (now + SAMPLE_INTERVAL, free.saturating_add_signed(-bytes));
            trend.note(now, free);
        }
        trend
    }

    fn hours_left(spans: &[(usize, i64)]) -> Option<u64> {
        after(spans).full_in().map(|left| left.as_secs() / 3600)
    }

    #[test]
    fn the_speed_is_known_after_an_hour() {
        let speeds = [(59, 10), (61, 10), (400, -25)].map(|span| after(&[span]).bytes_per_day());
        assert_eq!(speeds, [None, Some(14_400), Some(0)]);
    }

    #[test]
    fn a_disk_that_fills_up_is_noticed_days_before() {
        assert_eq!(hours_left(&[(400, 25)]), Some(60));
        assert_eq!(hours_left(&[(400, 20)]), None, "there is more time");
        assert_eq!(hours_left(&[(10, 8000)]), None, "it may have copied shards");
        assert_eq!(hours_left(&[(400, -25)]), None);
    }

    #[test]
    fn only_the_last_hours_count() {
        assert_eq!(hours_left(&[(10_000, 0), (400, 25)]), Some(60), "a quiet week hides nothing");
        assert_eq!(hours_left(&[(10, 8000), (400, 0)]), None, "the first copies are forgotten");
    }
}

//! The replicated time of a shard, as its owner advances it. It follows the node's wall clock, and strictly increases. Pure; both
//! clocks are passed in.
//!
//! Idempotency keys expire by this time, so the owner compares it with its steady clock, and reports what it has not measured
//! there as a [`Gap`]. A shard whose time is ahead of the wall clock cannot go back. Its time runs at half speed until the clock
//! has caught up, so that keys still expire.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use berth_node_storage::record::Gap;
use berth_shared::seam::BootInstant;

/// Generates a shard's time in one term. All times are microseconds since 1970.
#[derive(Debug)]
pub struct ShardTime {
    /// When the current batch began, and the shard's time then without unmeasured steps.
    measured: (BootInstant, u64),
    last_micros: u64,
    /// The gaps that are not applied yet, as one.
    gap: Option<Gap>,
    /// The beginning of the term, or the last step that differences between clocks do not explain.
    steady_since: BootInstant,
}

/// Whether a node's wall clock has been compared with those of other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Trust {
    /// The node has just started.
    Unchecked,
    /// No other node answers. The clock counts only for recovered shards that have no other voter.
    Isolated,
    /// Another node vouches for the time, or the cluster has no other.
    Checked,
}

/// The [`Trust`] in a node's clock, shared by its shards.
#[derive(Debug)]
pub struct SharedTrust {
    trust: AtomicU8,
    skew_micros: AtomicU64,
}

/// The wall clock may be this far ahead of the measured time without a gap.
const SLACK_MICROS: u64 = 1_000_000;
/// Clocks that are kept by NTP differ by far less. An unchecked clock moves a shard's time by no more than this.
pub const JUMP_MICROS_MIN: u64 = 10 * 1_000_000;
/// Clocks of nodes may differ by this much without harm.
const AHEAD_MICROS_MAX: u64 = 30 * 1_000_000;

/// True if a shard's time is further ahead of the wall clock than differences between clocks explain.
pub fn is_ahead(time_micros: u64, wall_micros: u64) -> bool {
    time_micros > wall_micros.saturating_add(AHEAD_MICROS_MAX)
}

/// The present, for a shard at this time: that time, or the wall clock if the shard's time is ahead.
pub(crate) fn present(time_micros: u64, wall_micros: u64) -> u64 {
    if is_ahead(time_micros, wall_micros) { wall_micros } else { time_micros }
}

/// A time of another shard that this one is to pass; 0 if it is too far ahead of the wall clock.
pub(crate) fn followed(other_micros: u64, wall_micros: u64) -> u64 {
    if is_ahead(other_micros, wall_micros) { 0 } else { other_micros }
}

impl ShardTime {
    /// Starts a term at `now`. `applied_micros` is the time that the shard has applied.
    pub fn new(now: BootInstant, applied_micros: u64) -> Self {
        Self { measured: (now, applied_micros), last_micros: applied_micros, gap: None, steady_since: now }
    }

    /// Reads both clocks for the next batch, whose records must be later than `after_micros`. The time jumps only here, so that
    /// a gap never lies between the records of a batch.
    pub fn begin_batch(&mut self, now: BootInstant, wall_micros: u64, applied_micros: u64, after_micros: u64) {
        self.gap = self.gap.filter(|gap| gap.to_micros > applied_micros);
        let elapsed = now.since(self.measured.0).as_micros() as u64;
        let measured = self.measured.1.saturating_add(elapsed);
        if is_ahead(self.last_micros, wall_micros) {
            self.last_micros = self.last_micros.saturating_add(elapsed / 2);
        }
        self.last_micros = self.last_micros.max(applied_micros).max(after_micros);
        let time = self.last_micros.max(wall_micros);
        if is_ahead(time, measured) {
            self.steady_since = now;
        }
        if time > measured.saturating_add(SLACK_MICROS) {
            self.gap = Some(Gap { from_micros: self.gap.map_or(measured, |gap| gap.from_micros), to_micros: time });
            (self.measured, self.last_micros) = ((now, time), time);
        } else {
            // Time for which the shard stood still is no credit for a later step.
            self.measured = (now, measured.min(time));
        }
    }

    /// Returns the time of the next record, which is later than every time returned before.
    pub fn next(&mut self, now: BootInstant, wall_micros: u64) -> u64 {
        let (began, measured) = self.measured;
        let micros_max = measured.saturating_add(now.since(began).as_micros() as u64 + SLACK_MICROS);
        self.last_micros = wall_micros.min(micros_max).max(self.last_micros + 1);
        self.last_micros
    }

    /// The time that the current batch has reached.
    pub fn reached(&self) -> u64 {
        self.last_micros.max(self.measured.1)
    }

    /// For how long the owner has measured the time without a large step.
    pub fn steady_time(&self, now: BootInstant) -> Duration {
        now.since(self.steady_since)
    }

    /// The gap that the next batch must carry, because the shard has not applied it yet.
    pub fn gap(&self) -> Option<Gap> {
        self.gap
    }
}

impl SharedTrust {
    pub fn new(trust: Trust) -> Self {
        Self { trust: AtomicU8::new(trust as u8), skew_micros: AtomicU64::new(0) }
    }

    pub fn get(&self) -> Trust {
        [Trust::Unchecked, Trust::Isolated, Trust::Checked][usize::from(self.trust.load(Ordering::Acquire))]
    }

    /// Call it after the clock was corrected: whoever reads the trust first and the clock next gets the corrected time.
    pub fn set(&self, trust: Trust) {
        self.trust.store(trust as u8, Ordering::Release);
    }

    /// How far the clocks of the nodes are known to differ, by the last comparison.
    pub fn skew_micros(&self) -> u64 {
        self.skew_micros.load(Ordering::Relaxed)
    }

    pub fn set_skew(&self, micros: u64) {
        self.skew_micros.store(micros, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    /// Decides a batch of one record, `second`s into the term. Returns its time and its gap. All times are seconds.
    fn batch(time: &mut ShardTime, second: u64, wall: u64, applied: u64) -> (u64, Option<(u64, u64)>) {
        let now = BootInstant(0) + Duration::from_secs(second);
        time.begin_batch(now, wall * SECOND, applied * SECOND, 0);
        let gap = time.gap().map(|gap| (gap.from_micros / SECOND, gap.to_micros / SECOND));
        (time.next(now, wall * SECOND) / SECOND, gap)
    }

    #[test]
    fn a_step_forward_is_followed_and_reported_until_it_is_applied() {
        let mut time = ShardTime::new(BootInstant(0), 1000 * SECOND);
        assert_eq!(batch(&mut time, 500, 1500, 1000), (1500, None), "idle time is measured");
        assert_eq!(batch(&mut time, 508, 9000, 1500), (9000, Some((1508, 9000))));
        assert_eq!(batch(&mut time, 509, 9001, 1500), (9001, Some((1508, 9000))));
        assert_eq!(batch(&mut time, 609, 9500, 9001), (9500, Some((9101, 9500))));
        assert_eq!(batch(&mut time, 610, 9501, 9500), (9501, None));
    }

    #[test]
    fn the_time_before_a_term_is_a_gap() {
        let mut time = ShardTime::new(BootInstant(0), 1000 * SECOND);
        assert_eq!(batch(&mut time, 2, 5000, 1000), (5000, Some((1002, 5000))));
    }

    #[test]
    fn a_step_within_a_batch_waits_for_the_next_one() {
        let mut time = ShardTime::new(BootInstant(0), 1000 * SECOND);
        batch(&mut time, 0, 1000, 1000);
        assert_eq!(time.next(BootInstant(0), 9000 * SECOND), 1001 * SECOND);
    }

    #[test]
    fn the_time_of_a_cause_is_reached_by_a_gap() {
        let mut time = ShardTime::new(BootInstant(0), 1000 * SECOND);
        time.begin_batch(BootInstant(0), 1000 * SECOND, 1000 * SECOND, 1025 * SECOND);
        assert_eq!(time.gap(), Some(Gap { from_micros: 1000 * SECOND, to_micros: 1025 * SECOND }));
        assert_eq!(time.next(BootInstant(0), 1000 * SECOND), 1025 * SECOND + 1);
    }

    #[test]
    fn a_time_that_is_ahead_runs_at_half_speed_and_earns_no_credit() {
        let mut time = ShardTime::new(BootInstant(0), 5000 * SECOND);
        assert_eq!([batch(&mut time, 0, 1000, 5000), batch(&mut time, 600, 1600, 5000)], [(5000, None), (5300, None)]);
        assert_eq!(batch(&mut time, 600, 5500, 5300), (5500, Some((5300, 5500))));
    }

    #[test]
    fn a_small_step_back_stands_still() {
        let mut time = ShardTime::new(BootInstant(0), 1000 * SECOND);
        assert_eq!([0, 10, 30].map(|second| batch(&mut time, second, 980 + second, 1000).0), [1000, 1000, 1010]);
    }
}

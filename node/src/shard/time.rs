//! The replicated time of a shard, as its owner advances it: it follows the wall clock, but strictly increases and does not
//! jump ahead. Pure; both clocks are passed in.

use std::time::Duration;

use berth_shared::seam::BootInstant;

/// Generates a shard's time. Outcomes are forgotten by it, so it must not follow a wall clock that jumps ahead: within a term
/// it runs at most an eighth faster than the steady clock.
#[derive(Debug, Default)]
pub struct ShardTime {
    /// The start of this term on both clocks.
    anchor: Option<(BootInstant, u64)>,
    last_micros: u64,
}

/// Tolerance for a wall clock that runs ahead of this limit.
const SLACK: Duration = Duration::from_secs(1);
/// Clocks of nodes may differ by this much without harm.
const AHEAD_MICROS_MAX: u64 = 30 * 1_000_000;

/// A time of another shard that this one is to pass; 0 if it is too far ahead of the wall clock.
pub(super) fn followed(other_micros: u64, wall_micros: u64) -> u64 {
    if other_micros <= wall_micros.saturating_add(AHEAD_MICROS_MAX) { other_micros } else { 0 }
}

impl ShardTime {
    /// Starts a new term, which begins with the current wall clock.
    pub fn restart(&mut self) {
        self.anchor = None;
    }

    /// Returns the time of the next record, in microseconds since 1970. It is later than `applied_micros`, the time that the
    /// shard has applied, and than every time returned before.
    pub fn next(&mut self, now: BootInstant, wall_micros: u64, applied_micros: u64) -> u64 {
        let (start, start_micros) = *self.anchor.get_or_insert((now, wall_micros.max(applied_micros)));
        let elapsed = now.since(start);
        let micros_max = start_micros + (elapsed + elapsed / 8 + SLACK).as_micros() as u64;
        let after = applied_micros.max(self.last_micros) + 1;
        self.last_micros = wall_micros.min(micros_max).max(after);
        self.last_micros
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    fn at(seconds: u64) -> BootInstant {
        BootInstant(0) + Duration::from_secs(seconds)
    }

    #[test]
    fn a_wall_clock_that_jumps_ahead_is_held_back_and_one_that_jumps_back_stands_still() {
        let mut time = ShardTime::default();
        assert_eq!(time.next(at(0), 1000 * SECOND, 0), 1000 * SECOND);
        let day = 86_400 * SECOND;
        let jumped = time.next(at(8), 1000 * SECOND + day, 0);
        assert_eq!(jumped, 1010 * SECOND, "8 s, an eighth of them, and the slack");
        assert_eq!(time.next(at(8), 5, 0), jumped + 1);
        assert_eq!(time.next(at(9), 5, jumped + 70), jumped + 71, "what is applied is never overtaken");
    }

    #[test]
    fn a_new_term_begins_with_the_wall_clock_but_not_before_what_is_applied() {
        let mut time = ShardTime::default();
        time.next(at(0), 1000 * SECOND, 0);
        time.restart();
        assert_eq!(time.next(at(1), 9000 * SECOND, 0), 9000 * SECOND);
        time.restart();
        assert_eq!(time.next(at(2), 10 * SECOND, 9500 * SECOND), 9500 * SECOND + 1);
    }
}

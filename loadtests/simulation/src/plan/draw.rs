//! The random choices from which plans are made. Pure.

use std::ops::Range;
use std::time::Duration;

use berth_shared::seam::Random;
use berth_shared::seam::random::SeededRandom;

use super::Stop;

pub(super) struct Draw(pub(super) SeededRandom);

impl Draw {
    pub(super) fn below(&mut self, limit: u64) -> u64 {
        self.0.next_u64() % limit
    }

    pub(super) fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    pub(super) fn millis(&mut self, range: Range<u64>) -> Duration {
        Duration::from_millis(range.start + self.below(range.end - range.start))
    }

    pub(super) fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }

    /// A kill or a power cut.
    pub(super) fn stop(&mut self) -> Stop {
        self.one_of(&[Stop::Kill, Stop::PowerCut])
    }
}

//! Decides how far the back-pressure of late messages reaches, by whether their number keeps growing. Pure.
//!
//! At first it holds back only those who have caused the backlog. That is not enough against a producer with a new sender for
//! each command. So it widens when the backlog has reached a new peak for the second time, and narrows as soon as the growth
//! stops. Each such attempt may let more messages in, so after two have failed, it stays wide until the backlog is no longer late.

use std::time::Duration;

use berth_shared::seam::BootInstant;

/// Time between two looks at the backlog. It is enough for gossip to bring the last decision to all owners.
const PERIOD: Duration = Duration::from_secs(3);
/// The first new peak may come from one more busy sender, which is then held back alone.
const PEAKS_MIN: u32 = 2;
const RELAPSES_MAX: u32 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reach {
    /// Only the families that have caused the backlog.
    Causes,
    /// All of its sources, and similar ones that have yet to send.
    Similar,
}

/// Exists for as long as some messages are late.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Widening {
    pub(crate) reach: Reach,
    looked: BootInstant,
    /// The most messages at any look. Growth before the first look does not count, because nobody was held back yet.
    peak: Option<usize>,
    new_peaks: u32,
    /// The new peaks that came after the reach had narrowed again.
    relapses: u32,
}

impl Widening {
    pub(crate) fn new(now: BootInstant) -> Self {
        Self { reach: Reach::Causes, looked: now, peak: None, new_peaks: 0, relapses: 0 }
    }

    /// Takes the number of late messages. If a look is due, returns whether that is a new peak.
    pub(crate) fn observe(&mut self, messages: usize, now: BootInstant) -> Option<bool> {
        if now.since(self.looked) < PERIOD {
            return None;
        }
        let has_grown = self.peak.is_some_and(|peak| messages > peak);
        (self.looked, self.peak) = (now, self.peak.max(Some(messages)));

        if has_grown {
            self.relapses += u32::from(self.new_peaks >= PEAKS_MIN && self.reach == Reach::Causes);
            self.new_peaks += 1;
        }
        let is_wide = (has_grown && self.new_peaks >= PEAKS_MIN) || self.relapses >= RELAPSES_MAX;
        self.reach = if is_wide { Reach::Similar } else { Reach::Causes };
        Some(has_grown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes `W` for each look after which the reach is wide.
    fn reaches(backlog: &[usize]) -> String {
        let mut widening = Widening::new(BootInstant(0));
        let look = |(number, messages): (u32, &usize)| {
            assert_eq!(widening.observe(usize::MAX, BootInstant(0) + PERIOD * number + PERIOD / 2), None);
            widening.observe(*messages, BootInstant(0) + PERIOD * (number + 1));
            if widening.reach == Reach::Similar { 'W' } else { '.' }
        };
        (0..).zip(backlog).map(look).collect()
    }

    #[test]
    fn pressure_is_wide_only_while_the_backlog_grows() {
        assert_eq!(reaches(&[900, 880, 890, 870, 895]), ".....", "it only wavers");
        assert_eq!(reaches(&[900, 2000, 1990, 1980]), "....", "one more burst");
        assert_eq!(reaches(&[900, 910, 920, 930, 925, 920]), "..WW..");
    }

    #[test]
    fn pressure_stays_wide_after_two_relapses() {
        assert_eq!(reaches(&[900, 950, 999, 990, 1050, 1040, 1100, 1090, 500]), "..W.W.WWW");
    }
}

//! The time by which a node goes: its wall clock, unless the clocks of other nodes contradict that. A clock that is far off would
//! date events wrongly and run timers early, and a shard's time never goes back.
//!
//! Clocks are compared by their origin: the time, in microseconds since 1970, that they show at the zero of this node's steady
//! clock. An origin stays the same while time passes, and changes when the clock is stepped.
//!
//! A *leap* is a step forward by more than a month. It would expire entities and their histories for good, and agreeing clocks do not
//! prove it right, because they may have the same source. So a running node keeps its time until a node that has just started agrees on
//! the new one. The steady clock counts the time for which a machine sleeps, so that is no step. Smaller steps are followed, because
//! they cannot be told from the pause of a virtual machine.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use berth_node_shard::state::time::{JUMP_MICROS_MIN, SharedTrust, Trust};
use berth_shared::seam::{BootInstant, Clock};
use parking_lot::Mutex;

/// A longer step forward is a leap.
const STEP_MICROS_MAX: i64 = 30 * 24 * 3_600_000_000;

/// A clock that shows the chosen time. It follows a far step of the wall clock only once a comparison has confirmed it.
#[derive(Debug)]
pub struct NodeClock {
    clock: Arc<dyn Clock>,
    /// The origin of the chosen time; 0 before there is one.
    origin: AtomicI64,
    /// True if the chosen time is a [`Choice::Agreed`] one.
    is_agreed: AtomicBool,
    /// True if the last choice was [`Choice::Held`].
    is_holding: AtomicBool,
    /// Held from a choice until it is taken, so that an older choice never replaces a newer one.
    choosing: Mutex<()>,
    pub trust: Arc<SharedTrust>,
}

/// Another node's answer, as origins.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    pub wall: i64,
    /// The time on which that node has agreed with others, if it has.
    pub agreed: Option<i64>,
}

/// All that a choice rests on. Times are origins.
#[derive(Clone, Copy, Debug)]
pub struct Comparison<'a> {
    pub own: i64,
    /// The time on which this node has agreed before, if it has.
    pub agreed: Option<i64>,
    pub others: &'a [Reading],
    /// True if the plan has no other node.
    pub is_only_member: bool,
    /// True if the node has only just started, or if the clock was moved on purpose.
    pub follows_leaps: bool,
    /// The latest time of the shards on this node.
    pub stored: i64,
}

/// The result of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// Two clocks agree on this time, or the cluster has only one.
    Agreed(i64),
    /// The clocks disagree, and no node has agreed on a time before.
    Guessed(i64),
    /// Nothing speaks for another time than the one chosen before.
    Unchanged,
    /// The clocks have leapt, and the time that was chosen before still holds.
    Held,
}

/// The origin of a clock that shows `wall_micros` at `at`.
pub fn origin(wall_micros: u64, at: BootInstant) -> i64 {
    wall_micros.cast_signed().saturating_sub((at.0 / 1000).cast_signed())
}

pub fn are_near(one: i64, other: i64) -> bool {
    one.abs_diff(other) < JUMP_MICROS_MIN
}

/// How far the clocks near the `chosen` time differ for certain. Each other one comes with the error of its reading. A node whose clock is
/// further off goes by the time of the others.
pub fn skew_micros(chosen: i64, others: &[(i64, i64)]) -> u64 {
    let near = || others.iter().copied().filter(|(wall, _)| are_near(*wall, chosen));
    let fastest = near().map(|(wall, error)| wall - error).fold(chosen, i64::max);
    let slowest = near().map(|(wall, error)| wall + error).fold(chosen, i64::min);
    fastest.abs_diff(slowest)
}

impl Comparison<'_> {
    pub fn choose(&self) -> Choice {
        match self.choose_among_clocks() {
            Choice::Agreed(time) if self.is_unconfirmed_leap(time) => Choice::Held,
            choice => choice,
        }
    }

    fn is_unconfirmed_leap(&self, time: i64) -> bool {
        let is_leap = self.agreed.is_some_and(|agreed| time.saturating_sub(agreed) > STEP_MICROS_MAX);
        let is_confirmed = self.others.iter().filter_map(|other| other.agreed).any(|agreed| are_near(agreed, time));
        is_leap && !is_confirmed && !self.follows_leaps
    }

    fn choose_among_clocks(&self) -> Choice {
        let mut walls: Vec<i64> = self.others.iter().map(|other| other.wall).collect();
        walls.sort_unstable();
        let near = |time: i64| walls.iter().filter(|wall| are_near(**wall, time)).count();
        let median = walls.get(walls.len().saturating_sub(1) / 2).filter(|median| !are_near(**median, self.own));
        // A majority of all clocks, this one included.
        if let Some(majority) = median.filter(|median| near(**median) * 2 > walls.len() + 1) {
            return Choice::Agreed(*majority);
        }
        // Where as many clocks still show the agreed time as have stepped with this one, the agreed time holds.
        let staying = self.agreed.filter(|agreed| !are_near(*agreed, self.own)).map_or(0, near);
        if near(self.own) >= staying.max(1) || self.is_only_member {
            return Choice::Agreed(self.own);
        }
        if self.agreed.is_some() {
            return Choice::Unchanged;
        }
        if let Some(agreed) = self.others.iter().filter_map(|other| other.agreed).min() {
            return Choice::Agreed(agreed);
        }
        let Some(latest) = walls.last().map(|latest| self.own.max(*latest)) else { return Choice::Unchanged };
        // A time that is too early can be corrected later, and one that is too late cannot. But a clock that shows less than
        // the stored data is wrong for sure.
        let is_possible = |time: &i64| *time >= self.stored || are_near(*time, self.stored);
        Choice::Guessed(walls.iter().copied().chain([self.own]).filter(is_possible).min().unwrap_or(latest))
    }
}

impl NodeClock {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let trust = Arc::new(SharedTrust::new(Trust::Unchecked));
        Self {
            clock,
            origin: AtomicI64::new(0),
            is_agreed: AtomicBool::new(false),
            is_holding: AtomicBool::new(false),
            choosing: Mutex::new(()),
            trust,
        }
    }

    /// Makes a choice and takes it, one caller at a time.
    pub fn choose_with(&self, choose: impl FnOnce() -> Choice) {
        let _choosing = self.choosing.lock();
        self.take(choose());
    }

    pub fn take(&self, choice: Choice) {
        self.is_holding.store(choice == Choice::Held, Ordering::Release);
        let (Choice::Agreed(origin) | Choice::Guessed(origin)) = choice else { return };
        self.origin.store(origin, Ordering::Release);
        self.is_agreed.store(matches!(choice, Choice::Agreed(_)), Ordering::Release);
        self.trust.set(Trust::Checked);
    }

    /// True while the node does not follow a leap of the clocks.
    pub fn is_holding(&self) -> bool {
        self.is_holding.load(Ordering::Acquire)
    }

    /// The origin of the node's own wall clock.
    pub fn own(&self) -> i64 {
        origin(self.clock.wall_micros(), self.clock.now())
    }

    /// The origin of the time on which the node has agreed with others, if it has.
    pub fn agreed(&self) -> Option<i64> {
        self.is_agreed.load(Ordering::Acquire).then(|| self.origin.load(Ordering::Acquire))
    }

    /// How far the chosen time is ahead of the node's own wall clock; zero unless that is far off.
    pub fn correction_micros(&self) -> i64 {
        self.correction_of(self.own())
    }

    /// The answer to another node: the own wall clock and the agreed time, in microseconds since 1970.
    pub fn answer(&self) -> (u64, Option<u64>) {
        (self.clock.wall_micros(), self.agreed().map(|_| self.wall_micros()))
    }

    fn correction_of(&self, own: i64) -> i64 {
        let chosen = self.origin.load(Ordering::Acquire);
        if chosen == 0 || are_near(chosen, own) { 0 } else { chosen.saturating_sub(own) }
    }
}

impl Clock for NodeClock {
    fn now(&self) -> BootInstant {
        self.clock.now()
    }

    fn wall_micros(&self) -> u64 {
        let wall = self.clock.wall_micros();
        wall.saturating_add_signed(self.correction_of(origin(wall, self.clock.now())))
    }

    fn processor_time(&self) -> Duration {
        self.clock.processor_time()
    }
}

#[cfg(test)]
mod tests {
    use berth_shared::seam::Seams;

    use super::Choice::{Agreed, Guessed, Held, Unchanged};
    use super::*;

    const HOUR: i64 = 3_600_000_000;

    /// This node's clock shows 0, and it has just started with data of a day ago.
    fn started(others: &[Reading]) -> Comparison<'_> {
        Comparison { own: 0, agreed: None, others, is_only_member: false, follows_leaps: false, stored: -24 * HOUR }
    }

    fn walls(walls: &[i64]) -> Vec<Reading> {
        walls.iter().map(|wall| Reading { wall: *wall, agreed: None }).collect()
    }

    #[test]
    fn a_running_node_changes_its_time_only_if_two_clocks_agree() {
        for (others, choice) in [
            (&[][..], Unchanged),
            (&[HOUR], Unchanged),
            (&[HOUR, -HOUR], Unchanged),
            (&[1000], Agreed(0)),
            (&[0, HOUR], Agreed(0)),
            (&[0, 10, HOUR], Agreed(0)),
            (&[0, -HOUR], Agreed(0)),
            (&[0, -HOUR, -HOUR], Unchanged),
            (&[0, HOUR, HOUR], Agreed(0)),
            (&[HOUR, HOUR + 5], Agreed(HOUR)),
            (&[-HOUR, -HOUR, 0, -HOUR], Agreed(-HOUR)),
        ] {
            assert_eq!(Comparison { agreed: Some(-HOUR), ..started(&walls(others)) }.choose(), choice, "{others:?}");
        }
        assert_eq!(Comparison { agreed: Some(-HOUR), is_only_member: true, ..started(&[]) }.choose(), Agreed(0));
    }

    #[test]
    fn a_leap_needs_a_node_that_has_agreed_on_it() {
        let before = Some(-31 * 24 * HOUR);
        let alone = Comparison { agreed: before, is_only_member: true, ..started(&[]) };
        assert_eq!(alone.choose(), Held);
        assert_eq!(Comparison { follows_leaps: true, ..alone }.choose(), Agreed(0));
        for agreed in [None, Some(-29 * 24 * HOUR), Some(400 * 24 * HOUR)] {
            assert_eq!(Comparison { agreed, ..alone }.choose(), Agreed(0), "{agreed:?}");
        }

        for (agreed, choice) in [(before, Held), (Some(0), Agreed(0))] {
            let others = [Reading { wall: 0, agreed: before }, Reading { wall: 0, agreed }];
            assert_eq!(Comparison { agreed: before, ..started(&others) }.choose(), choice);
        }
    }

    #[test]
    fn a_starting_node_takes_the_time_that_another_has_agreed_on() {
        for time in [-2 * HOUR, 2 * HOUR] {
            assert_eq!(started(&[Reading { wall: 9 * HOUR, agreed: Some(time) }]).choose(), Agreed(time));
        }
        assert_eq!(started(&[]).choose(), Unchanged, "its own clock is not confirmed by silence");
    }

    #[test]
    fn starting_nodes_that_disagree_take_the_earliest_possible_clock() {
        for (other, time) in [(-2 * HOUR, -2 * HOUR), (2 * HOUR, 0), (-48 * HOUR, 0)] {
            assert_eq!(started(&walls(&[other])).choose(), Guessed(time));
        }
        assert_eq!(Comparison { stored: 9 * HOUR, ..started(&walls(&[HOUR])) }.choose(), Guessed(HOUR));
    }

    #[tokio::test(start_paused = true)]
    async fn a_step_is_followed_only_after_a_comparison_and_never_corrected_twice() {
        let right = Seams::simulated(1).clock;
        let faulty = Arc::new(NodeClock::new(right.clone()));
        let (shown, right_origin) = (NodeClock::new(faulty.clone()), faulty.own());
        shown.take(Agreed(right_origin));
        for step in [HOUR, -HOUR, 0] {
            faulty.take(Agreed(right_origin + step));
            assert_eq!((shown.wall_micros(), shown.correction_micros()), (right.wall_micros(), -step));
        }
        faulty.take(Agreed(right_origin + HOUR));
        shown.take(Agreed(shown.own()));
        assert_eq!(shown.wall_micros() - right.wall_micros(), HOUR.cast_unsigned());
    }

    #[test]
    fn skews_count_beyond_the_errors_of_readings() {
        assert_eq!(skew_micros(0, &[(300, 400), (-900, 1000), (HOUR, 0)]), 0);
        assert_eq!(skew_micros(0, &[(5000, 400), (-2000, 100)]), 6500);
    }
}

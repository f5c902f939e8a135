//! Finds how much weight may be in flight, so that requests finish in time. Pure.
//!
//! Each answer tells the load under which its request began, and how long it took. Behind a queue, the two are proportional
//! (Little's law), so they give the load that would just meet the goal. The limit moves there once per round, as in FAST TCP. No
//! cost needs to be known: expensive requests take longer under the same load, and so get a smaller window. A rise also adds a
//! little, which lets the windows of gateways converge without coordination.
//!
//! The goal is the latency target for a class that is overloaded, and higher for the others. So a flood yields to the classes
//! beside it before their windows shrink.

use std::time::Duration;

/// A round has at least this many answers, because one slow request proves nothing.
const ANSWERS_MIN: u32 = 3;
/// During an overload, every third late round in a row deepens the cuts by this factor, until they help or reach the floor.
const CUT: f64 = 0.8;
/// The goal is at least this multiple of a latency that no cut has lowered. That may be the load of other gateways, so with a larger
/// multiple they would drive each other's goals up.
const BASE_FACTOR: f64 = 1.2;

/// The range of a limit, in weight.
#[derive(Clone, Copy, Debug)]
pub(super) struct Range {
    pub(super) floor: u64,
    /// A limit rises beyond this only while requests wait.
    pub(super) start: u64,
    pub(super) max: u64,
}

/// A request that has ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    /// The load when it began, without its own weight.
    pub(super) load: u64,
    pub(super) weight: u64,
    pub(super) took: Duration,
    /// False if it has timed out or was shed.
    pub(super) is_answered: bool,
    /// The time that it may have spent on the way, which is no sign of load.
    pub(super) distance: Duration,
}

/// How much a class asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Demand {
    Usual,
    Raised,
    /// Raised so far that requests are refused.
    Excessive,
}

#[derive(Debug)]
pub(super) struct Window {
    range: Range,
    target: Duration,
    limit: u64,
    round: Round,
    /// The mean latency of the last round.
    latency: Duration,
    /// The last rounds that were all late, during an overload.
    late_rounds: i32,
    /// The load and the latency of an earlier one of those rounds.
    before_cuts: (f64, Duration),
    /// A latency that cuts have not lowered. Its cause is not this window's load, but perhaps a slow disk.
    base: Duration,
}

/// Sums over the samples.
#[derive(Debug, Default)]
struct Round {
    samples: u32,
    load: u64,
    weight: u64,
    took: Duration,
    lasted: Duration,
    has_failure: bool,
    was_full: bool,
}

impl Window {
    pub(super) fn new(range: Range, target: Duration) -> Self {
        let (round, latency, late_rounds, before_cuts, base) = Default::default();
        Self { range, target, limit: range.start, round, latency, late_rounds, before_cuts, base }
    }

    pub(super) fn limit(&self) -> u64 {
        self.limit
    }

    pub(super) fn is_cut(&self) -> bool {
        self.limit < self.range.start
    }

    /// Takes a sample, when the time `passed` has gone by since the one before.
    pub(super) fn observe(&mut self, sample: Sample, passed: Duration, demand: Demand, is_full: bool) {
        let (goal, round) = (self.goal(demand), &mut self.round);
        round.samples += 1;
        round.load += sample.load;
        round.weight += sample.weight;
        round.took += if sample.is_answered { sample.took } else { sample.took.max(2 * (goal + sample.distance)) };
        round.lasted += passed;
        round.has_failure |= !sample.is_answered;
        round.was_full |= is_full;

        // Far from the goal, the limit doubles with each round trip, as in TCP's slow start. A usual demand cannot overshoot.
        let far = if demand == Demand::Usual { goal } else { goal / 2 };
        let is_used = is_full && 2 * (sample.load + sample.weight) >= self.limit;
        if is_used && self.latency.max(round.took / round.samples) < sample.distance + far {
            self.limit = self.range.max.min(self.limit + sample.weight);
        }
        if round.samples >= ANSWERS_MIN && round.lasted >= self.target / 2 {
            self.end_round(demand, sample.distance);
        }
    }

    /// True if halving the load has hardly changed the latency.
    fn judge_cuts(&mut self, load: f64) -> bool {
        let (load_before, latency_before) = self.before_cuts;
        let is_halved = self.late_rounds > 1 && 2.0 * load <= load_before;
        if is_halved || self.late_rounds == 1 {
            self.before_cuts = (load, self.latency);
        }
        is_halved && self.latency.abs_diff(latency_before) < latency_before / 8
    }

    fn goal(&self, demand: Demand) -> Duration {
        let least = match demand {
            Demand::Usual => return self.target * 5 / 2,
            Demand::Raised => self.target * 3 / 2,
            Demand::Excessive => self.target,
        };
        self.base.mul_f64(BASE_FACTOR).clamp(least, self.goal(Demand::Usual))
    }

    #[expect(clippy::cast_sign_loss, reason = "no factor is negative")]
    fn end_round(&mut self, demand: Demand, distance: Duration) {
        let round = std::mem::take(&mut self.round);
        self.latency = round.took / round.samples;
        let load = (round.load + round.weight) as f64 / f64::from(round.samples);
        let headroom = (self.goal(demand) + distance).div_duration_f64(self.latency);
        let delay = if round.has_failure { Duration::ZERO } else { self.latency.saturating_sub(distance) };

        self.base = self.base.min(delay);
        self.late_rounds =
            if headroom < 1.0 && demand == Demand::Excessive { self.late_rounds.saturating_add(1) } else { 0 };
        let are_cuts_useless = self.judge_cuts(load) || round.load <= self.range.floor * u64::from(round.samples);

        // The last request exceeds a limit by half of its weight, on average.
        let overshoot = (round.weight / u64::from(round.samples) / 2) as f64;
        let next = if headroom >= 1.0 {
            let ceiling = if round.was_full { (2.0 * load) as u64 } else { self.range.start };
            self.limit.max(ceiling.min((load * headroom + 2.0 * load.sqrt() - overshoot) as u64))
        } else if are_cuts_useless {
            self.base = delay;
            self.limit
        } else if demand != Demand::Excessive {
            // The root spares small windows, whose latency is more likely the work of others.
            self.limit.min((load * headroom + load.sqrt() - overshoot) as u64)
        } else {
            self.limit.min((load * headroom.min(CUT.powi(self.late_rounds / 3)) - overshoot) as u64)
        };
        self.limit = next.clamp(self.range.floor, self.range.max);
    }
}

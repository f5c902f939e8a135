//! Finds how much weight may be in flight, so that requests finish in time. Pure.
//!
//! Each answer tells the load under which its request began, and how long it took. Behind a queue, the two are proportional
//! (Little's law), so they give the load that would just meet the goal. The limit moves there once per round, as in FAST TCP. No
//! cost needs to be known: expensive requests take longer under the same load, and so get a smaller window. A rise also adds a
//! little, which lets the windows of gateways converge without coordination.
//!
//! The goal is the latency target for a class that is overloaded, and higher for the others. So a flood yields to the classes
//! beside it before their windows shrink.
//!
//! Waiting for a disk or a link is no load. So the goal stays above the *base*: the latency that the window has seen with hardly
//! anything in flight, or that its cuts have not lowered.

use std::time::Duration;

/// A round has at least this many answers, because one slow request proves nothing.
const ANSWERS_MIN: u32 = 3;
/// During an overload, every third late round in a row deepens the cuts by this factor, until they help or reach the floor.
const CUT: f64 = 0.8;
/// The goal is at least this multiple of the base. That may be the load of other gateways, so with a larger multiple they would drive
/// each other's goals up.
const BASE_FACTOR: f64 = 1.2;
/// The multiple for a base that is known to be a wait. A lone command waits for one sync, and others also for the one before theirs.
pub(super) const WAITING_FACTOR: f64 = 2.25;
/// So that gateways do not drive each other up, the base rises during an overload only to the lowest latency of the last one or two periods of this length.
const PERIOD: Duration = Duration::from_secs(10);
/// With fewer other requests in flight than this, a request has hardly waited for them.
const FEW: u64 = 4;

/// The range of a limit, in weight.
#[derive(Clone, Copy, Debug)]
pub(super) struct Range {
    pub(super) floor: u64,
    /// A limit rises beyond this only while requests wait.
    pub(super) start: u64,
    pub(super) max: u64,
}

/// The latency that a window aims for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Aim {
    pub(super) target: Duration,
    /// No base raises the goal beyond this.
    pub(super) max: Duration,
    /// The multiple of the base that is accepted while no request is refused.
    pub(super) base_factor: f64,
}

/// A request that has ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    /// The load when it began, without its own weight.
    pub(super) load: u64,
    /// The number of other requests in flight at that time.
    pub(super) others: u64,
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
    aim: Aim,
    limit: u64,
    round: Round,
    /// The mean latency of the last round.
    latency: Duration,
    /// The last rounds that were all late, during an overload.
    late_rounds: i32,
    /// The load and the latency of an earlier one of those rounds.
    before_cuts: (f64, Duration),
    /// A latency whose cause is not this window's load, but perhaps a slow disk. It does not include the distance.
    base: Duration,
    lowest: Lowest,
}

/// The lowest latencies of the current [`PERIOD`] and of the one before.
#[derive(Debug)]
struct Lowest {
    latencies: [Duration; 2],
    period_lasted: Duration,
}

/// Sums over the samples.
#[derive(Debug, Default)]
struct Round {
    samples: u32,
    load: u64,
    others: u64,
    weight: u64,
    took: Duration,
    lasted: Duration,
    has_failure: bool,
    was_full: bool,
}

impl Range {
    pub(super) fn at_least(self, least: u64) -> Self {
        Self { floor: self.floor.max(least), start: self.start.max(least), ..self }
    }
}

impl Aim {
    pub(super) fn new(latency_target: Duration) -> Self {
        Self { target: latency_target, max: latency_target * 5 / 2, base_factor: BASE_FACTOR }
    }
}

impl Window {
    pub(super) fn new(range: Range, aim: Aim) -> Self {
        let (round, latency, late_rounds, before_cuts, base) = Default::default();
        let lowest = Lowest { latencies: [Duration::MAX; 2], period_lasted: Duration::ZERO };
        Self { range, aim, limit: range.start, round, latency, late_rounds, before_cuts, base, lowest }
    }

    pub(super) fn limit(&self) -> u64 {
        self.limit
    }

    pub(super) fn is_cut(&self) -> bool {
        self.limit < self.range.start
    }

    /// Takes a sample, when the time `passed` has gone by since the one before.
    pub(super) fn observe(&mut self, sample: Sample, passed: Duration, demand: Demand, is_full: bool) {
        let (goal, waiting, round) = (self.goal(demand), self.waiting(demand), &mut self.round);
        round.samples += 1;
        round.load += sample.load;
        round.others += sample.others;
        round.weight += sample.weight;
        round.took += if sample.is_answered { sample.took } else { sample.took.max(2 * (goal + sample.distance)) };
        round.lasted += passed;
        round.has_failure |= !sample.is_answered;
        round.was_full |= is_full;

        // Far from the goal, the limit doubles with each round trip, as in TCP's slow start. A usual demand cannot overshoot.
        let far = if demand == Demand::Usual { goal } else { (goal / 2).max(waiting.saturating_sub(self.base / 4)) };
        let is_used = is_full && 2 * (sample.load + sample.weight) >= self.limit;
        if is_used && self.latency.max(round.took / round.samples) < sample.distance + far {
            self.limit = self.range.max.min(self.limit + sample.weight);
        }
        if round.samples >= ANSWERS_MIN && round.lasted >= self.base.max(self.aim.target / 2) {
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
            Demand::Usual => self.aim.target * 5 / 2,
            Demand::Raised => self.aim.target * 3 / 2,
            Demand::Excessive => self.aim.target,
        };
        least.max(self.waiting(demand))
    }

    /// The latency that the base explains.
    fn waiting(&self, demand: Demand) -> Duration {
        let factor = if demand == Demand::Excessive { BASE_FACTOR } else { self.aim.base_factor };
        self.base.mul_f64(factor).min(self.aim.max)
    }

    #[expect(clippy::cast_sign_loss, reason = "no factor is negative")]
    fn end_round(&mut self, demand: Demand, distance: Duration) {
        let round = std::mem::take(&mut self.round);
        let is_first = std::mem::replace(&mut self.latency, round.took / round.samples).is_zero();
        let load = (round.load + round.weight) as f64 / f64::from(round.samples);
        let delay = if round.has_failure { Duration::ZERO } else { self.latency.saturating_sub(distance) };
        let had_few = round.others < FEW * u64::from(round.samples);

        self.base = if is_first && had_few { delay } else { self.base.min(delay) };
        let lowest = self.lowest.note(if round.has_failure { Duration::MAX } else { delay }, round.lasted);
        let headroom = (self.goal(demand) + distance).div_duration_f64(self.latency);
        self.late_rounds =
            if headroom < 1.0 && demand == Demand::Excessive { self.late_rounds.saturating_add(1) } else { 0 };
        let is_at_floor = had_few && round.load < self.range.floor * u64::from(round.samples);
        let are_cuts_useless = self.judge_cuts(load) || is_at_floor;

        // The last request exceeds a limit by half of its weight, on average.
        let overshoot = (round.weight / u64::from(round.samples) / 2) as f64;
        let next = if headroom >= 1.0 {
            let ceiling = if round.was_full { (2.0 * load) as u64 } else { self.range.start };
            self.limit.max(ceiling.min((load * headroom + 2.0 * load.sqrt() - overshoot) as u64))
        } else if are_cuts_useless {
            self.base = if demand == Demand::Excessive { delay.min(lowest).max(self.base) } else { delay };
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

impl Lowest {
    /// Takes the latency of a round that has `lasted` this long, and returns the lowest one.
    fn note(&mut self, latency: Duration, lasted: Duration) -> Duration {
        self.period_lasted += lasted;
        if self.period_lasted >= PERIOD {
            *self = Self { latencies: [Duration::MAX, self.latencies[0]], period_lasted: Duration::ZERO };
        }
        self.latencies[0] = self.latencies[0].min(latency);
        self.latencies[0].min(self.latencies[1])
    }
}

//! Adaptive limit on the requests in flight at one node: additive increase, multiplicative decrease (AIMD), driven by response
//! latency. Chiu and Jain, "Analysis of the Increase and Decrease Algorithms for Congestion Avoidance" (1989), show that this
//! converges to a fair share between gateways that do not coordinate. TCP does the same (RFC 5681), and so does `AIMDLimit` of
//! Netflix's concurrency-limits, by the same signal: latency over a target.
//!
//! The limit is lowered only while it is used, but raised even while it is not. TCP avoids that, because it would exceed what the
//! path has proven (RFC 7661). Here every gateway starts with an unproven limit anyway, and a past congestion says nothing about
//! the present. Otherwise a lowered limit would stay down until as much load returned as had lowered it.
//!
//! Nodes do not shed reads, and a node that serves a hundred large ones a second is lost long before a limit of thousands is
//! used. So a limit [for reads](Adaptive::for_reads) also drops at once to what the node answers within the target. Pure.

use std::time::Duration;

use berth_shared::seam::BootInstant;

/// Minimum time between two adjustments of the limit.
const WINDOW: Duration = Duration::from_millis(200);
/// Minimum number of responses per adjustment, because a few slow ones prove nothing.
const ANSWERS_MIN: u32 = 20;
/// One in this many responses may be slow: single entities and disks are, without any congestion.
const SLOW_SHARE: u32 = 10;
/// A decrease multiplies the limit by this many tenths.
const DECREASE_TENTHS: usize = 9;
/// Number of windows in which the limit rises from the lower to the upper bound.
const INCREASE_STEPS: usize = 256;
/// Most reads must be slow for this long before their limit drops. The late answers after a pause come within less time.
const STANDING_MIN: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug)]
pub(super) struct Config {
    pub(super) min: usize,
    pub(super) max: usize,
    /// Responses that take longer count as slow.
    pub(super) latency_target: Duration,
}

#[derive(Debug)]
pub(super) struct Adaptive {
    config: Config,
    /// Invariant: within the bounds of `config`.
    limit: usize,
    /// `None` before the first response.
    window: Option<Window>,
    is_for_reads: bool,
    /// Set while a node that keeps answering is slow with most of its responses.
    slow_since: Option<BootInstant>,
}

#[derive(Clone, Copy, Debug)]
struct Window {
    /// End of the previous window.
    began: BootInstant,
    answers: u32,
    slow: u32,
    /// The answers, without the attempts that were given up.
    served: u32,
    /// Peak of the requests in flight.
    most_taken: usize,
}

impl Window {
    fn new(began: BootInstant) -> Self {
        Self { began, answers: 0, slow: 0, served: 0, most_taken: 0 }
    }
}

impl Adaptive {
    /// Starts at the upper bound: a new gateway knows of no congestion, and must not refuse the requests of the one that it
    /// replaces.
    pub(super) fn new(config: Config) -> Self {
        Self { config, limit: config.max, window: None, is_for_reads: false, slow_since: None }
    }

    pub(super) fn for_reads(config: Config) -> Self {
        Self { is_for_reads: true, ..Self::new(config) }
    }

    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    /// Records an attempt that took `took`, with `taken` requests in flight at its end. `answered` is false if it was given up.
    pub(super) fn observe(&mut self, now: BootInstant, took: Duration, answered: bool, taken: usize) {
        let is_slow = took > self.config.latency_target;
        // An attempt that was given up before the target only had little time left.
        if !answered && !is_slow {
            return;
        }
        let window = self.window.get_or_insert(Window::new(now));
        window.answers += 1;
        window.slow += u32::from(is_slow);
        window.served += u32::from(answered);
        window.most_taken = window.most_taken.max(taken);
        let (window, lasted) = (*window, now.since(window.began));
        if lasted >= WINDOW && window.answers >= ANSWERS_MIN {
            self.window = Some(Window::new(now));
            self.limit = self.next_limit(window, lasted);
            if self.is_for_reads {
                self.follow_rate(now, window, lasted);
            }
        }
    }

    fn follow_rate(&mut self, now: BootInstant, window: Window, lasted: Duration) {
        // A node that answers nothing is stuck, and fewer reads would not help it.
        let is_slow = window.served > 0 && window.slow * 2 > window.answers;
        self.slow_since = is_slow.then(|| self.slow_since.unwrap_or(now));

        if self.slow_since.is_some_and(|since| now.since(since) >= STANDING_MIN) {
            let within_target = u128::from(window.served) * self.config.latency_target.as_micros() / lasted.as_micros();
            self.limit = self.limit.min(usize::try_from(within_target).unwrap_or(usize::MAX)).max(self.config.min);
        }
    }

    fn next_limit(&self, window: Window, lasted: Duration) -> usize {
        let Config { min, max, .. } = self.config;
        let is_congested = window.slow * SLOW_SHARE > window.answers;
        let next = if !is_congested {
            // A window with few responses lasts longer. It counts as all the windows it spans, so recovery needs no load.
            let windows = (lasted.as_millis() / WINDOW.as_millis()) as usize;
            self.limit.saturating_add(windows.saturating_mul(((max - min) / INCREASE_STEPS).max(1)))
        } else if window.most_taken * 2 >= self.limit {
            self.limit * DECREASE_TENTHS / 10
        } else {
            // A limit that is less than half used did not cause the latency.
            self.limit
        };
        next.clamp(min, max)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TARGET: Duration = Duration::from_millis(500);
    const CONFIG: Config = Config { min: 10, max: 2570, latency_target: TARGET };

    /// Feeds one window of responses with this latency, and `taken` requests in flight.
    fn window(adaptive: &mut Adaptive, now: &mut BootInstant, millis: u64, taken: usize) -> usize {
        for _ in 0..ANSWERS_MIN {
            *now = *now + Duration::from_millis(11);
            adaptive.observe(*now, Duration::from_millis(millis), true, taken);
        }
        adaptive.limit()
    }

    #[test]
    fn slow_answers_lower_the_limit_by_a_tenth_and_quick_ones_raise_it_step_by_step() {
        let (mut adaptive, mut now) = (Adaptive::new(CONFIG), BootInstant(1));
        assert_eq!(adaptive.limit(), 2570);
        assert_eq!(window(&mut adaptive, &mut now, 501, 2570), 2313);
        assert_eq!(window(&mut adaptive, &mut now, 501, 2313), 2081);
        assert_eq!(window(&mut adaptive, &mut now, 500, 2081), 2091);
        assert_eq!(window(&mut adaptive, &mut now, 3, 2091), 2101);
        for _ in 0..100 {
            window(&mut adaptive, &mut now, 9000, 2570);
        }
        assert_eq!(adaptive.limit(), 10, "never below the least");
        for _ in 0..300 {
            window(&mut adaptive, &mut now, 1, 2570);
        }
        assert_eq!(adaptive.limit(), 2570, "never above the most");
    }

    #[test]
    fn a_limit_that_bounds_nothing_stays() {
        let (mut adaptive, mut now) = (Adaptive::new(CONFIG), BootInstant(1));
        assert_eq!(window(&mut adaptive, &mut now, 9000, 1284), 2570, "a slow disk and few requests are no congestion");
        assert_eq!(window(&mut adaptive, &mut now, 9000, 1285), 2313);
        assert_eq!(window(&mut adaptive, &mut now, 9000, 1100), 2313);
    }

    #[test]
    fn it_takes_no_load_to_recover() {
        // Responses per second, and requests in flight.
        for (per_second, taken) in [(1, 1), (100, 1), (1000, 5)] {
            let (mut adaptive, mut now) = (Adaptive::new(CONFIG), BootInstant(1));
            while window(&mut adaptive, &mut now, 9000, 2570) > 10 {}
            let fell = now;
            while adaptive.limit() < 2570 {
                now = now + Duration::from_secs(1) / per_second;
                adaptive.observe(now, TARGET, true, taken);
            }
            let took = now.since(fell).as_secs();
            assert!((40..80).contains(&took), "{per_second} per second: {took} s, not about 256 windows of 200 ms");
        }
        let (mut adaptive, mut now) = (Adaptive::new(CONFIG), BootInstant(1));
        while window(&mut adaptive, &mut now, 9000, 2570) > 10 {}
        for answer in 0..1000 {
            now = now + Duration::from_millis(100);
            let took = if answer % 5 == 0 { TARGET * 2 } else { TARGET / 4 };
            adaptive.observe(now, took, true, 1);
        }
        assert_eq!(adaptive.limit(), 10, "not while it is still slow");
    }

    #[test]
    fn few_slow_answers_among_many_are_no_congestion() {
        let (mut adaptive, mut now) = (Adaptive::new(CONFIG), BootInstant(1));
        for answer in 0..1000 {
            now = now + Duration::from_millis(1);
            let took = if answer % 12 == 0 { TARGET * 4 } else { TARGET / 4 };
            adaptive.observe(now, took, true, 2570);
        }
        assert_eq!(adaptive.limit(), 2570);
    }

    #[test]
    fn abandoned_requests_lower_the_limit_only_if_slow() {
        let (mut adaptive, mut now) = (Adaptive::new(CONFIG), BootInstant(1));
        let mut given_up = |took| {
            let mut changes = 0;
            for _ in 0..100 {
                now = now + Duration::from_millis(50);
                let before = adaptive.limit();
                adaptive.observe(now, took, false, 2570);
                changes += usize::from(adaptive.limit() != before);
            }
            (changes, adaptive.limit())
        };
        assert_eq!(given_up(TARGET), (0, 2570));
        let (changes, limit) = given_up(TARGET * 2);
        assert!(changes == 5 && limit < 1600, "{changes} changes, once for each window of twenty, to {limit}");
    }

    /// Little's law: at a fixed throughput, the limit settles near the number of requests in flight at the target latency.
    #[test]
    fn it_settles_where_answers_take_as_long_as_the_target() {
        for per_second in [100, 400, 1000] {
            let config = Config { min: 10, max: 4096, latency_target: TARGET };
            let (mut adaptive, mut now) = (Adaptive::new(config), BootInstant(1));
            let mut late = Vec::new();
            for round in 0..600 {
                let limit = adaptive.limit();
                window(&mut adaptive, &mut now, limit as u64 * 1000 / per_second, limit);
                if round >= 300 {
                    late.push(limit as f64);
                }
            }
            let mean = late.iter().sum::<f64>() / late.len() as f64;
            let wanted = per_second as f64 * TARGET.as_secs_f64();
            assert!(mean > wanted * 0.6 && mean < wanted * 1.6, "{per_second}: {mean}, not {wanted}");
        }
    }

    proptest! {
        #[test]
        fn the_limit_keeps_its_bounds(
            min in 1_usize..100,
            more in 0_usize..1000,
            steps in prop::collection::vec((0_u64..2000, any::<bool>(), 0_usize..2000), 0..500),
        ) {
            let config = Config { min, max: min + more, latency_target: TARGET };
            let (mut adaptive, mut now) = (Adaptive::new(config), BootInstant(1));
            for (millis, answered, taken) in steps {
                now = now + Duration::from_millis(millis / 20);
                adaptive.observe(now, Duration::from_millis(millis), answered, taken);
                prop_assert!((min..=min + more).contains(&adaptive.limit()));
            }
        }
    }
}

//! Measures whether a node keeps up with its commands, and how much processor time it uses for that. Pure.
//!
//! By Little's law, the queueing delay is the mean length of a queue divided by the rate at which it is served. That also holds
//! for a queue which is too short to be shed from, or whose commands expire in it.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use berth_shared::ids::ShardId;
use berth_shared::seam::BootInstant;

use crate::shard::executor::shedding::QueueReading;

/// The result rests on this many intervals between samples.
const INTERVALS: usize = 3;
/// Fewer waiting commands than this are no backlog, however slow each of them is.
const WAITING_MIN: usize = 4;
/// A node whose timers usually wake this late waits for the processor. Timers themselves are up to 2 ms late.
pub(crate) const THROTTLED_FROM: Duration = Duration::from_millis(8);
/// The lateness is the median of this many timers, so that a pause does not count.
const TIMERS: usize = 12;

#[derive(Clone, Debug)]
pub(crate) struct Sample {
    pub(crate) at: BootInstant,
    /// All processor time that the node has used so far.
    pub(crate) processor: Duration,
    pub(crate) queues: BTreeMap<ShardId, QueueReading>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Strain {
    /// True if the node's commands wait longer than the gateways accept, or gateways refuse some for that reason.
    pub(crate) is_behind: bool,
    /// True if that holds for most of the shards that get commands. A hot entity delays only its own shard.
    pub(crate) is_widespread: bool,
    pub(crate) millicores: u32,
}

#[derive(Debug, Default)]
pub(crate) struct Meter {
    /// Oldest first.
    samples: VecDeque<Sample>,
    latenesses: VecDeque<Duration>,
}

/// What has happened in one or more queues since the oldest sample.
#[derive(Clone, Copy, Debug, Default)]
struct Flow {
    /// The sum over the later samples.
    waiting: usize,
    served: u64,
    latency_target: Option<Duration>,
    has_refused: bool,
}

impl Meter {
    pub(crate) fn add_timer(&mut self, lateness: Duration) {
        self.latenesses.push_back(lateness);
        if self.latenesses.len() > TIMERS {
            self.latenesses.pop_front();
        }
    }

    /// How late the recent timers have usually woken.
    pub(crate) fn lateness(&self) -> Duration {
        let mut sorted = Vec::from(self.latenesses.clone());
        sorted.sort_unstable();
        sorted.get(sorted.len() / 2).copied().unwrap_or_default()
    }

    pub(crate) fn add(&mut self, sample: Sample) -> Strain {
        self.samples.push_back(sample);
        if self.samples.len() > INTERVALS + 1 {
            self.samples.pop_front();
        }
        let (Some(oldest), Some(newest)) = (self.samples.front(), self.samples.back()) else {
            return Strain::default();
        };
        let (lasted, intervals) = (newest.at.since(oldest.at), self.samples.len() - 1);
        if lasted.is_zero() {
            return Strain::default();
        }

        let flows = newest.queues.iter().map(|(shard, queue)| Flow {
            waiting: self
                .samples
                .iter()
                .skip(1)
                .filter_map(|sample| sample.queues.get(shard))
                .map(|queue| queue.waiting)
                .sum(),
            served: queue.served.saturating_sub(oldest.queues.get(shard).map_or(0, |before| before.served)),
            latency_target: queue.latency_target,
            has_refused: queue.refused_at > Some(oldest.at),
        });
        let active: Vec<Flow> = flows.filter(|flow| flow.waiting > 0 || flow.served > 0).collect();
        let whole = active.iter().copied().fold(Flow::default(), Flow::merged);

        let interval = lasted / intervals as u32;
        let is_behind = whole.has_refused || (whole.waiting >= WAITING_MIN * intervals && whole.is_behind(interval));
        let shards_behind = active.iter().filter(|flow| flow.is_behind(interval)).count();
        let used = newest.processor.saturating_sub(oldest.processor);
        Strain {
            is_behind,
            is_widespread: is_behind && shards_behind * 2 > active.len(),
            millicores: u32::try_from(used.as_nanos() * 1000 / lasted.as_nanos()).unwrap_or(u32::MAX),
        }
    }
}

impl Flow {
    fn merged(self, other: Self) -> Self {
        Self {
            waiting: self.waiting + other.waiting,
            served: self.served + other.served,
            latency_target: self.latency_target.max(other.latency_target),
            has_refused: self.has_refused || other.has_refused,
        }
    }

    fn is_behind(self, interval: Duration) -> bool {
        let waited_micros = interval.as_micros() * self.waiting as u128;
        let is_late = |target: Duration| waited_micros > target.as_micros() * u128::from(self.served);

        self.has_refused || self.latency_target.is_some_and(is_late)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The strain of a node at a quarter of a core, whose shards each have so many commands waiting and served per second.
    fn strain(shards: &[(usize, u64)]) -> Strain {
        let mut meter = Meter::default();
        let sample = |second: u64| {
            let queue = |(waiting, rate): &(usize, u64)| QueueReading {
                waiting: *waiting,
                served: rate * second,
                latency_target: Some(Duration::from_millis(500)),
                refused_at: None,
            };
            let queues = (0..shards.len()).map(|place| (ShardId(place as u16), queue(&shards[place]))).collect();
            Sample { at: BootInstant(second * 1_000_000_000), processor: Duration::from_millis(250 * second), queues }
        };
        (0..6).map(|second| meter.add(sample(second))).fold(Strain::default(), |_, newest| newest)
    }

    #[test]
    fn the_delay_counts_and_not_the_length() {
        assert_eq!(strain(&[(400, 1000)]), Strain { is_behind: false, is_widespread: false, millicores: 250 });
        assert_eq!(
            strain(&[(6, 10), (6, 0), (0, 0)]),
            Strain { is_behind: true, is_widespread: true, millicores: 250 }
        );
    }

    #[test]
    fn a_pause_is_no_lateness() {
        let mut meter = Meter::default();
        [1, 1, 9000, 1, 1].into_iter().for_each(|millis| meter.add_timer(Duration::from_millis(millis)));
        assert_eq!(meter.lateness(), Duration::from_millis(1));
    }

    #[test]
    fn one_slow_command_is_no_backlog() {
        assert!(!strain(&[(1, 0)]).is_behind);
    }

    #[test]
    fn one_hot_shard_is_not_widespread() {
        let strain = strain(&[(500, 100), (0, 20)]);
        assert!(strain.is_behind && !strain.is_widespread);
    }
}

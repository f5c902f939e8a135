//! The gates for the commands of each family. Those run one after the other, and the other families of the shard wait behind
//! them. So while other families have commands too, a family gets only the window that it finishes within a small part of the
//! latency target. Commands that only wait for a slow disk take as long in any window, so they keep a large one.
//!
//! A batch is often over before a new window has grown. So the commands of a chain weigh only what its last one has cost.

use std::time::Duration;

use berth_shared::round_trip::RoundTrip;
use berth_shared::seam::BootInstant;
use parking_lot::Mutex;

use super::fair_queue::Tenant;
use super::gate::{Bounds, Size};
use super::gates::{Arrival, Fullness, Gates, Key, Refused, Slot};
use super::window::{Aim, Range, WAITING_FACTOR};

/// The least of a family's commands in flight, unless `entity_share` is set.
const SHARE_MIN: u64 = 4;
/// The share of a family with quick commands, no competition or a distant owner: enough to write its log at about full speed.
const FULL_SHARE: u64 = 64;
/// The latency target is this many times the target of a family's window, whose goal is then about a fifth of it.
const TARGET_DIVISOR: u32 = 8;
/// Time for which a command of another family counts as competition.
const OTHERS_LAST: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Families {
    gates: Gates,
    share: Option<u64>,
    latency_target: Duration,
    recent: Mutex<Recent>,
}

#[derive(Debug, Default)]
struct Recent {
    newest: Option<(Tenant, BootInstant)>,
    /// Time of the last command of any other family than `newest`.
    before: Option<BootInstant>,
}

impl Families {
    pub(super) fn new(entity_share: Option<usize>, latency_target: Duration) -> Self {
        Self {
            gates: Gates::new(latency_target, 0),
            share: entity_share.map(|share| share as u64),
            latency_target,
            recent: Mutex::default(),
        }
    }

    /// `cost` is the time that the command will probably take from its shard, if that is known.
    pub(super) fn join(
        &self,
        arrival: Arrival,
        cost: Option<Duration>,
        round_trip: RoundTrip,
        reserve_left: f64,
    ) -> Result<Slot, Refused> {
        let fixed = self.share.or(round_trip.is_long().then_some(FULL_SHARE));
        let (least, most) = fixed.map_or((SHARE_MIN, FULL_SHARE), |share| (share, share));
        // The same window holds the full share of light commands, or the least share of heavy ones.
        let heavy = FULL_SHARE.div_ceil(least);
        let has_competition = self.recent.lock().note(arrival.tenant, arrival.now);
        let target = self.latency_target / TARGET_DIVISOR;
        let weight_of =
            |cost: Duration| (cost.as_micros() * u128::from(FULL_SHARE)).div_ceil(target.as_micros().max(1));
        let weight = cost.filter(|_| fixed.is_none()).map_or(heavy, |cost| (weight_of(cost) as u64).clamp(1, heavy));
        let size = Size { items: 1, weight: if has_competition { weight } else { 1 } };

        // The only tenant of a gate gets half of its window.
        let range = Range { floor: 2 * least * heavy, start: 2 * least * heavy, max: 2 * most * heavy };
        let bounds = || Bounds {
            aim: Aim { target, base_factor: WAITING_FACTOR, ..Aim::new(self.latency_target) },
            running_max: least * heavy,
            ..Bounds::new(range, self.latency_target)
        };
        self.gates.join(
            Key { node: None, class: arrival.tenant },
            arrival,
            size,
            Fullness { reserve_left, at_node: 0 },
            bounds,
        )
    }
}

impl Recent {
    /// Notes a command, and returns whether other families have had any within [`OTHERS_LAST`].
    fn note(&mut self, family: Tenant, now: BootInstant) -> bool {
        if let Some((other, at)) = self.newest.replace((family, now))
            && other != family
        {
            self.before = Some(at);
        }
        self.before.is_some_and(|at| now.since(at) < OTHERS_LAST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn light_commands_of_a_chain_get_the_full_share_at_once() {
        let running = |cost_micros: Option<u64>| {
            let families = Families::new(None, Duration::from_millis(500));
            let join = |tenant| {
                let arrival = Arrival { tenant, now: BootInstant(0), is_admitted: true };
                families.join(arrival, cost_micros.map(Duration::from_micros), RoundTrip::default(), 1.0).unwrap()
            };
            let _competitor = join(1);
            let slots: Vec<_> = (0..100).map(|_| join(2)).collect();
            slots.iter().filter(|slot| !slot.must_wait()).count() as u64
        };
        assert_eq!([None, Some(50_000), Some(200)].map(running), [SHARE_MIN, SHARE_MIN, FULL_SHARE]);
    }
}

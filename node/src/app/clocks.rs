//! Compares this node's wall clock with those of the other nodes. A clock that is far off would date events wrongly and call
//! entities at the wrong time, and a shard's time never goes back. So the node then goes by the clocks of the others, and says so.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use berth_shared::ids::NodeId;
use berth_shared::peer::{self, Class};
use berth_shared::seam::{BootInstant, Clock, Seams};
use futures_util::future::join_all;

use super::context::NodeContext;
use crate::transport::wire::NodeRequest;

const INTERVAL: Duration = Duration::from_secs(5);
const PATIENCE: Duration = Duration::from_secs(1);
/// Clocks that are kept by NTP differ by far less.
const OFF_MICROS_MIN: i64 = 10_000_000;

pub(super) type Correction = Arc<Comparison>;

/// The last comparison with the other nodes. All zero while the clocks agree.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// How far their clocks were ahead.
    pub(super) ahead_micros: AtomicI64,
    /// Their time at the zero of this node's steady clock. The corrected time runs from there and not from the own wall clock,
    /// which may be set right at any moment, and would then be corrected twice.
    origin_micros: AtomicI64,
}

impl Comparison {
    /// Returns how far the others were ahead before.
    fn set(&self, own_origin: i64, ahead: i64) -> i64 {
        self.origin_micros.store(if ahead == 0 { 0 } else { own_origin + ahead }, Ordering::Relaxed);
        self.ahead_micros.swap(ahead, Ordering::Relaxed)
    }
}

/// The time at the zero of the steady clock, by a wall clock that shows `wall_micros` at `at`.
fn origin(wall_micros: u64, at: BootInstant) -> i64 {
    wall_micros.cast_signed() - (at.0 / 1000).cast_signed()
}

/// A clock that shows the corrected time.
#[derive(Debug)]
struct Corrected {
    clock: Arc<dyn Clock>,
    correction: Correction,
}

impl Clock for Corrected {
    fn now(&self) -> BootInstant {
        self.clock.now()
    }

    fn wall_micros(&self) -> u64 {
        match self.correction.origin_micros.load(Ordering::Relaxed) {
            0 => self.clock.wall_micros(),
            origin => (self.clock.now().0 / 1000).saturating_add_signed(origin),
        }
    }

    fn processor_time(&self) -> Duration {
        self.clock.processor_time()
    }
}

pub(super) fn corrected(seams: &Seams, correction: &Correction) -> Seams {
    let clock = Corrected { clock: seams.clock.clone(), correction: correction.clone() };
    Seams { clock: Arc::new(clock), ..seams.clone() }
}

pub(super) async fn watch(context: Arc<NodeContext>, seams: Seams) {
    loop {
        let members = context.owners.members();
        let others = members.iter().map(|member| member.node).filter(|node| *node != context.identity.node);
        let asked = join_all(others.map(|node| ask(&context, &seams, node))).await;
        let own = origin(seams.clock.wall_micros(), seams.clock.now());
        let correction = correction_of(asked.into_iter().flatten().map(|theirs| theirs - own).collect());
        let before = context.clock_correction.set(own, correction);
        if (before == 0) != (correction == 0) {
            let seconds = correction / 1_000_000;
            match correction {
                0 => tracing::info!("the clock agrees with those of the other nodes again"),
                _ => tracing::error!(seconds, "the clock is off; the node goes by those of the others"),
            }
        }
        seams.spawner.sleep(INTERVAL).await;
    }
}

/// The [`origin`] by the wall clock of `node`.
async fn ask(context: &NodeContext, seams: &Seams, node: NodeId) -> Option<i64> {
    let payload = peer::encode(&NodeRequest::Clock).ok()?;
    let asked = seams.clock.now();
    let answer = context.peers.call(node, Class::Control, payload, asked + PATIENCE).await.ok()?;
    let way = seams.clock.now().since(asked) / 2;
    let theirs: u64 = peer::decode(&answer).ok()?;
    Some(origin(theirs, asked + way))
}

/// The median of the others, if this clock is far from it. Two nodes cannot tell whose clock is off.
fn correction_of(mut ahead: Vec<i64>) -> i64 {
    ahead.sort_unstable();
    let median = if ahead.len() < 2 { 0 } else { ahead[(ahead.len() - 1) / 2] };
    // Half of the others may be off, too.
    let agree = ahead.iter().filter(|ahead| (**ahead - median).abs() < OFF_MICROS_MIN).count();
    if median.abs() >= OFF_MICROS_MIN && agree * 2 > ahead.len() { median } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_clock_that_is_set_right_is_not_corrected_twice() {
        const HOUR: i64 = 3_600_000_000;
        let (right, fault, correction) = (Seams::simulated(1), Correction::default(), Correction::default());
        let right_origin = origin(right.clock.wall_micros(), right.clock.now());
        let shown = corrected(&corrected(&right, &fault), &correction);
        fault.set(right_origin, -HOUR);
        assert_eq!(right.clock.wall_micros() - shown.clock.wall_micros(), HOUR.cast_unsigned());
        correction.set(right_origin - HOUR, HOUR);
        assert_eq!(shown.clock.wall_micros(), right.clock.wall_micros());
        fault.set(right_origin, 0);
        right.spawner.sleep(PATIENCE).await;
        assert_eq!(shown.clock.wall_micros(), right.clock.wall_micros());
    }

    #[test]
    fn a_clock_is_corrected_only_if_most_others_agree_that_it_is_off() {
        const MINUTE: i64 = 60_000_000;
        for (ahead, correction) in [
            (vec![], 0),
            (vec![MINUTE], 0),
            (vec![1000, -2000], 0),
            (vec![MINUTE, MINUTE + 5], MINUTE),
            (vec![0, MINUTE], 0),
            (vec![0, 10, MINUTE], 0),
            (vec![-MINUTE, -MINUTE, 0, -MINUTE], -MINUTE),
            (vec![MINUTE, -MINUTE], 0),
        ] {
            assert_eq!(correction_of(ahead.clone()), correction, "{ahead:?}");
        }
    }
}

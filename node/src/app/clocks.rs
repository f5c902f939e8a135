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
/// A node that starts with a wrong clock should know before it is given a shard. The pause grows from this to [`INTERVAL`].
const FIRST_INTERVAL: Duration = Duration::from_millis(100);
const PATIENCE: Duration = Duration::from_secs(1);
/// Clocks that are kept by NTP differ by far less.
const OFF_MICROS_MIN: i64 = 10_000_000;

pub(super) type Correction = Arc<Comparison>;

/// The last comparison with the other nodes. All zero before the first.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// How far their clocks were ahead; zero if this one agreed.
    pub(super) ahead_micros: AtomicI64,
    /// The agreed time at the zero of this node's steady clock. It runs from there and not from the own wall clock, which may
    /// jump, or be set right, at any moment.
    origin_micros: AtomicI64,
}

impl Comparison {
    /// Returns how far the others were ahead before.
    fn set(&self, own_origin: i64, ahead: i64) -> i64 {
        self.origin_micros.store(own_origin + ahead, Ordering::Relaxed);
        self.ahead_micros.swap(ahead, Ordering::Relaxed)
    }

    /// How far the agreed time is ahead of a wall clock with this origin; zero unless that is far off.
    fn ahead_of(&self, own_origin: i64) -> i64 {
        let agreed = self.origin_micros.load(Ordering::Relaxed);
        if agreed != 0 && (agreed - own_origin).abs() >= OFF_MICROS_MIN { agreed - own_origin } else { 0 }
    }
}

/// The time at the zero of the steady clock, by a wall clock that shows `wall_micros` at `at`.
fn origin(wall_micros: u64, at: BootInstant) -> i64 {
    wall_micros.cast_signed() - (at.0 / 1000).cast_signed()
}

/// A clock that shows the corrected time. It follows a far jump of the wall clock only after a comparison has confirmed it.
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
        let wall = self.clock.wall_micros();
        wall.saturating_add_signed(self.correction.ahead_of(origin(wall, self.clock.now())))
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
    let is_other = |node: &NodeId| *node != context.identity.node;
    let mut pause = FIRST_INTERVAL;
    loop {
        let others = context.peers.connected().into_iter().filter(is_other);
        let asked = join_all(others.map(|node| ask(&context, &seams, node))).await;
        let own = origin(seams.clock.wall_micros(), seams.clock.now());
        let ahead: Vec<i64> = asked.into_iter().flatten().map(|theirs| theirs - own).collect();
        let is_alone = ahead.is_empty() && !context.owners.members().iter().any(|member| is_other(&member.node));
        let correction = if is_alone { 0 } else { correction_of(ahead, context.clock_correction.ahead_of(own)) };
        let before = context.clock_correction.set(own, correction);
        if (before == 0) != (correction == 0) {
            let seconds = correction / 1_000_000;
            match correction {
                0 => tracing::info!("the clock agrees with those of the other nodes again"),
                _ => tracing::error!(seconds, "the clock is off; the node goes by those of the others"),
            }
        }
        seams.spawner.sleep(pause).await;
        pause = (pause + pause / 2).min(INTERVAL);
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

/// The median of the others, if this clock is far from it; two nodes cannot tell whose clock is off. Otherwise this clock counts
/// if another confirms it, and the time that was agreed before if none does.
fn correction_of(mut ahead: Vec<i64>, agreed_ahead: i64) -> i64 {
    ahead.sort_unstable();
    let median = if ahead.len() < 2 { 0 } else { ahead[(ahead.len() - 1) / 2] };
    let near = |time: i64| ahead.iter().filter(|ahead| (**ahead - time).abs() < OFF_MICROS_MIN).count();
    // Half of the others may be off, too.
    if median.abs() >= OFF_MICROS_MIN && near(median) * 2 > ahead.len() {
        median
    } else if near(0) > 0 {
        0
    } else {
        agreed_ahead
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000_000;

    #[tokio::test(start_paused = true)]
    async fn a_far_jump_is_followed_only_after_a_comparison() {
        let (right, fault, correction) = (Seams::simulated(1), Correction::default(), Correction::default());
        let right_origin = origin(right.clock.wall_micros(), right.clock.now());
        let shown = corrected(&corrected(&right, &fault), &correction);
        correction.set(right_origin, 0);
        fault.set(right_origin, HOUR);
        assert_eq!(shown.clock.wall_micros(), right.clock.wall_micros());
        correction.set(right_origin + HOUR, 0);
        assert_eq!(shown.clock.wall_micros() - right.clock.wall_micros(), HOUR.cast_unsigned());
    }

    #[test]
    fn the_time_agreed_before_holds_until_another_clock_confirms_a_jump() {
        for (ahead, correction) in [(vec![], -HOUR), (vec![-HOUR], -HOUR), (vec![0], 0), (vec![-HOUR, HOUR], -HOUR)] {
            assert_eq!(correction_of(ahead.clone(), -HOUR), correction, "{ahead:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_clock_that_is_set_right_is_not_corrected_twice() {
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
            assert_eq!(correction_of(ahead.clone(), 0), correction, "{ahead:?}");
        }
    }
}

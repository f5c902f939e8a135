//! Runs two operations on a shard in a chosen order. Simulated reads normally take no time, so nothing could come between them.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use berth_shared::planted::Bug;
use berth_shared::seam::simulation::{self, Pauses, Phase, World};
use berth_shared::seam::{BootInstant, Spawner};

const AFTER_READ: Duration = Duration::from_millis(10);

/// Stops `first` after so many of its reads, runs `second` until that ends or has to wait for `first`, and then finishes both.
pub(super) async fn interleave(first: impl Future<Output = ()>, reads: u32, second: impl Future<Output = ()>) {
    let _entered = simulation::enter(Rc::new(SlowReads));
    let (mut first, mut second) = (pin!(first), pin!(second));
    let has_ended = match (AFTER_READ * reads).checked_sub(AFTER_READ / 2) {
        Some(time) => Spawner::Inline.timeout(time, &mut first).await.is_some(),
        None => false,
    };
    let is_waiting = Spawner::Inline.timeout(AFTER_READ * 30, &mut second).await.is_none();
    let finish_first = async {
        if !has_ended {
            first.await;
        }
    };
    let finish_second = async {
        if is_waiting {
            second.await;
        }
    };
    tokio::join!(biased; finish_first, finish_second);
}

/// A world that only pauses after blocking work.
#[derive(Debug)]
struct SlowReads;

impl World for SlowReads {
    fn blocking_pauses(&self) -> Pauses {
        Pauses { before: Duration::ZERO, after: AFTER_READ }
    }

    fn is_planted(&self, _: Bug) -> bool {
        false
    }

    fn begin(&self, _: Phase) -> Option<Box<dyn Send>> {
        None
    }

    fn now(&self) -> BootInstant {
        unreachable!("only consensus asks the world for the time")
    }

    fn next_u64(&self) -> u64 {
        unreachable!("only consensus asks the world for randomness")
    }

    fn abort(&self, message: &str) {
        panic!("{message}");
    }
}

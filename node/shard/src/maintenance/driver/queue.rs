//! Runs one job on the replicas of a node, one replica at a time. A pass that must wait keeps its cursor, and holds up no
//! other.

use std::collections::BTreeMap;
use std::time::Duration;

use berth_shared::ids::ShardId;
use berth_shared::seam::Seams;

use super::{Job, Pass, Stepped};

/// Interval at which the waiting passes get a turn.
const RESUME_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct Queue<J: Job> {
    /// At most one for each replica and kind.
    waiting: BTreeMap<(ShardId, String), Pass<J>>,
}

impl<J: Job> Default for Queue<J> {
    fn default() -> Self {
        Self { waiting: BTreeMap::new() }
    }
}

impl<J: Job> Queue<J> {
    /// Runs a pass until it ends or must wait. If an earlier one over the same entities is waiting, that goes on instead.
    /// Returns true if it has ended.
    pub async fn run(&mut self, pass: Pass<J>) -> bool {
        let key = (pass.shard.id(), pass.kind.clone());
        let mut pass = self.waiting.remove(&key).filter(is_open).unwrap_or(pass);

        while is_open(&pass) {
            match pass.step().await {
                Stepped::Advanced => {}
                Stepped::Ended => return true,
                Stepped::Waits => {
                    self.waiting.insert(key, pass);
                    break;
                }
            }
        }
        false
    }

    /// Lets this time go by, in which only the waiting passes run.
    pub async fn idle(&mut self, mut time: Duration, seams: &Seams) {
        loop {
            let pause = if self.waiting.is_empty() { time } else { time.min(RESUME_INTERVAL) };
            seams.spawner.sleep(pause).await;
            for pass in std::mem::take(&mut self.waiting).into_values() {
                self.run(pass).await;
            }

            time = time.saturating_sub(pause);
            if time.is_zero() {
                return;
            }
        }
    }
}

/// False once the replica is being deleted or opened again.
fn is_open<J: Job>(pass: &Pass<J>) -> bool {
    !pass.shard.machine().derived.is_closed
}

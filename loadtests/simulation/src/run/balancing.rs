//! Plays the trial of placement by load: writers choose shards at random, either evenly or with 30 % of the commands on four of them.
//! The nodes' load is the processor time that `shifts` charges.

use std::time::Duration;

use berth_shared::ids::ShardId;
use berth_shared::seam::random::SeededRandom;
use berth_shared::seam::{Clock, Random};

use super::Run;
use crate::client::counter_per_shard;
use crate::cluster::node_name;
use crate::history::{Outcome, Violation};
use crate::plan::knob;

const PROMISE: &str = "placed by load";
/// The busiest node must end below this many times the mean.
const PEAK_MAX: f64 = 1.4;
const HOT_SHARDS: usize = 4;
const HOT_PERCENT: u64 = 30;
/// So many writers each send one command per period, which makes 300 a second.
const WRITERS: (usize, Duration) = (60, Duration::from_millis(200));
/// More commands than a writer gets to send.
const COMMANDS: usize = 1000;
/// The load is measured at first, before the planner has seen enough of it, and in the end.
const FIRST: Duration = Duration::from_secs(2);
const LAST: Duration = Duration::from_secs(10);

impl Run<'_> {
    pub(super) fn play_load(&mut self, is_skewed: bool) -> Result<(), Violation> {
        self.add_writers(is_skewed);
        let first = self.peak_over(FIRST)?;
        self.pass(Duration::from_secs(knob("seconds", 25)))?;
        let last = self.peak_over(LAST)?;
        self.stop_roamers()?;
        let history = self.history.lock();
        let failed = history.operations.iter().filter(|it| !matches!(it.outcome, Outcome::Applied { .. })).count();
        let (commands, shifts) = (history.operations.len(), self.changes.shifts);
        let result = format!(
            "the busiest node went from {first:.2} to {last:.2} times the mean, with {} hand-offs and {} copies; {failed} of \
             {commands} commands failed",
            shifts.hand_offs, shifts.copies
        );
        self.note(&result);
        let is_as_meant = if is_skewed { first > PEAK_MAX } else { shifts.plans == 0 };
        if is_as_meant && last < PEAK_MAX && failed == 0 { Ok(()) } else { Err(Violation::new(PROMISE, result)) }
    }

    fn add_writers(&mut self, is_skewed: bool) {
        let random = SeededRandom::new(self.plan.seed);
        let draw = |among: &[ShardId]| among[random.next_u64() as usize % among.len()];
        let plan = self.plan_in_force().expect("the cluster has formed");
        let mut cold: Vec<ShardId> = (0..self.plan.shards).map(ShardId).collect();
        // Two hot shards have the same owner. Otherwise the busiest node might be below the limit from the start.
        let unlucky = plan.owner_of(draw(&cold));
        let mut hot = Vec::new();
        while is_skewed && hot.len() < HOT_SHARDS {
            let shard = draw(&cold);
            if hot.len() >= 2 || plan.owner_of(shard) == unlucky {
                hot.push(shard);
                cold.retain(|other| *other != shard);
            }
        }
        let counters = counter_per_shard(self.plan.shards);
        let (writers, period) = WRITERS;
        for place in 0..writers {
            let choose = |_| draw(if is_skewed && random.next_u64() % 100 < HOT_PERCENT { &hot } else { &cold });
            let entities = (0..COMMANDS).map(choose).map(|shard| counters[usize::from(shard.0)].clone()).collect();
            self.start_script(Box::new(move |client| {
                Box::pin(async move {
                    client.roam((place, writers), entities, period).await;
                    Ok(())
                })
            }));
        }
    }

    /// Lets `time` pass, and returns the busiest node's load in it as a multiple of the mean.
    fn peak_over(&mut self, time: Duration) -> Result<f64, Violation> {
        let charged = |run: &Self| -> Vec<f64> {
            (0..run.plan.founders)
                .map(|number| run.world.host(&node_name(number)).processor_time().as_secs_f64())
                .collect()
        };
        let before = charged(self);
        self.pass(time)?;
        let used: Vec<f64> = charged(self).iter().zip(before).map(|(after, before)| after - before).collect();
        Ok(used.iter().copied().fold(0.0, f64::max) * used.len() as f64 / used.iter().sum::<f64>())
    }
}

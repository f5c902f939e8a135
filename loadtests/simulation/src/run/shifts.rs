//! Placement by load. Simulated work takes no time, so this charges each node processor time for the requests and records that it
//! has counted, at the speed of its machine. It also counts the shifts that follow.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use berth_node::cluster::plan::Plan;
use berth_node::shard::SYSTEM_SHARD;
use berth_shared::ids::ShardId;
use berth_shared::seam::Random;
use berth_shared::seam::random::SeededRandom;

use super::Run;
use crate::cluster;
use crate::history::{Shifts, Violation};
use crate::plan::knob;

/// Processor time on the fastest machines. The planner weighs them otherwise, as it will be wrong about real ones too.
const REQUEST_COST: Duration = Duration::from_micros(2000);
const RECORD_COST: Duration = Duration::from_micros(500);
/// How many times slower a machine may be, as beside a noisy neighbour. It is drawn again every few seconds.
const SLOWNESS: [u32; 4] = [1, 1, 2, 4];
/// The machines of a large cluster are alike, and so slow that each uses about a core.
const LARGE_SLOWNESS: u32 = 12;
/// Time after the last charge within which the planner may still act on it.
const AFTERMATH: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Shifting {
    /// The cost of each node's counted work at the last look.
    charged: BTreeMap<usize, Duration>,
    /// The newest plan that any node has known.
    newest: Option<Arc<Plan>>,
}

impl Run<'_> {
    pub(super) fn charge_work(&mut self) {
        if !self.plan.balances {
            return;
        }
        for (number, node) in self.nodes.borrow().iter().enumerate() {
            let Some(node) = node else { continue };
            let (requests, records) = node.work();
            let cost = REQUEST_COST * requests as u32 + RECORD_COST * records as u32;
            // It falls when a replica goes.
            let added = cost.saturating_sub(self.shifting.charged.insert(number, cost).unwrap_or_default());
            // The load ends with the clients, so that every shift must be undone.
            if !self.has_event_logs {
                self.world.host(&cluster::node_name(number)).charge(added * self.slowness(number));
            }
            let epoch = self.shifting.newest.as_ref().map_or(0, |newest| newest.epoch);
            if let Some(plan) = node.plan().filter(|plan| plan.epoch > epoch)
                && let Some(before) = self.shifting.newest.replace(plan.clone())
            {
                count(&mut self.changes.shifts, &before, &plan);
            }
        }
        if self.shifting.newest.as_ref().is_some_and(|plan| plan.shifted_shards().len() > 0) {
            self.changes.shifts.met_absence |= self.away.iter().any(|away| away.host.starts_with("node"));
        }
    }

    /// Steps until the planner has seen that the load has ended.
    pub(super) fn end_load(&mut self) -> Result<(), Violation> {
        let until = self.sim.elapsed() + AFTERMATH;
        while self.plan.balances && self.sim.elapsed() < until {
            self.step()?;
            self.take_ends(true)?;
        }
        Ok(())
    }

    /// The newest plan of the running nodes.
    pub(super) fn plan_in_force(&self) -> Option<Arc<Plan>> {
        self.nodes.borrow().iter().flatten().filter_map(|node| node.plan()).max_by_key(|plan| plan.epoch)
    }

    pub(super) fn is_shifted(&self) -> bool {
        self.plan_in_force().is_some_and(|plan| plan.shifted_shards().len() > 0)
    }

    pub(super) fn lasting_shifts(&self) -> Option<Violation> {
        let shifts = self.plan_in_force()?.shift_views();
        (!shifts.is_empty()).then(|| Violation::new("shifts end with their load", format!("{shifts:?} last")))
    }

    fn slowness(&self, number: usize) -> u32 {
        if self.plan.large.is_some() {
            return LARGE_SLOWNESS;
        }
        if self.plan.are_slow_in_turn {
            let turn = self.sim.elapsed().as_millis() as u64 / knob("turn", 1000);
            return if (turn + number as u64).is_multiple_of(2) { 4 } else { 1 };
        }
        let period = self.sim.elapsed().as_millis() as u64 / knob("speed_lasts", 3000);
        let draw = SeededRandom::new(self.plan.seed ^ ((number as u64) << 32) ^ (period << 40)).next_u64();
        SLOWNESS[draw as usize % SLOWNESS.len()]
    }
}

fn count(shifts: &mut Shifts, before: &Plan, plan: &Plan) {
    let shards = || (0..plan.shards()).map(ShardId);
    let is_same = |shard| plan.replicas_of(shard).eq(before.replicas_of(shard));
    let has_same_rows = (plan.members(), plan.shards()) == (before.members(), before.shards())
        && shards().all(|shard| plan.replicas_by_count(shard) == before.replicas_by_count(shard));
    if !has_same_rows || !is_same(SYSTEM_SHARD) || shards().all(is_same) {
        shifts.replanned += usize::from(before.shifted_shards().len() > 0);
        return;
    }
    shifts.plans += 1;
    for shard in shards().filter(|shard| !is_same(*shard)) {
        match plan.shift_views().iter().find(|shift| shift.shard == shard.0) {
            Some(shift) if shift.copied => shifts.copies += 1,
            Some(_) => shifts.hand_offs += 1,
            None => shifts.undone += 1,
        }
    }
}

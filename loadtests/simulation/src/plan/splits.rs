//! Draws one or two doublings of the shards, and faults that are aimed at the steps of their splits.

use std::time::Duration;

use berth_shared::ids::ShardId;
use berth_shared::seam::simulation::{Phase, SplitStep};

use super::directed::{after, millis};
use super::{ANOTHER, Action, Draw, Filter, How, IT, Plan, Scheduled, Traffic, Trigger, strikes};
use crate::cluster::{NODES, gateway_name, node_name};

/// The number of shards at the founding, and after each doubling. They are few, because the cost of a run grows with them.
const COUNTS: [&[u16]; 7] = [&[1, 2], &[1, 2, 4], &[1, 2, 4], &[1, 4], &[2, 4], &[2, 4, 8], &[3, 6]];
/// The steps that every split has.
const SPLIT_STEPS: [SplitStep; 7] = [
    SplitStep::Prepare,
    SplitStep::Pause,
    SplitStep::Propose,
    SplitStep::Apply,
    SplitStep::Checkpoint,
    SplitStep::Start,
    SplitStep::Release,
];

/// A doubling around the loss of all quorums ([`super::Loss`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EarlySplit {
    /// It is complete before the survivor ends.
    Complete,
    /// The survivor ends this long after it was accepted, and the others complete it if they can.
    Interrupted(Duration),
}

/// Adds doublings to most plans. Only if `may_break` does it add faults.
pub(super) fn draw(draw: &mut Draw, plan: &mut Plan, may_break: bool) {
    if draw.chance(15) {
        return;
    }
    if plan.seed % 10 == 6 && plan.founders == NODES && draw.chance(40) {
        return older_copy(draw, plan);
    }
    // A cluster that grows from one node needs a long log in its first shard.
    let counts = if plan.founders < NODES { COUNTS[0] } else { draw.one_of(&COUNTS) };
    plan.shards = counts[0];
    let mut doublings = counts.windows(2).peekable();
    if plan.loss.is_some() && draw.chance(70) {
        let interrupted = EarlySplit::Interrupted(draw.millis(0..400));
        plan.early_split = Some(if draw.chance(70) { interrupted } else { EarlySplit::Complete });
        doublings.next_if(|pair| pair[1] == 2 * pair[0]);
    }
    let last = plan.heal_at.saturating_sub(Duration::from_secs(2)).as_millis() as u64;
    let mut at = Duration::ZERO;
    for pair in doublings {
        // The second often follows so closely that a replica can miss both.
        let is_soon = !at.is_zero() && draw.chance(50);
        at += draw.millis(1..if is_soon { 500 } else { last.saturating_sub(at.as_millis() as u64).max(2) });
        for _ in 0..if may_break { draw.below(4) } else { 0 } {
            let action = aim(draw, plan, pair[0]);
            plan.schedule(at, action);
        }
        plan.schedule(at, Action::Split { to: pair[1] });
    }
}

/// A node starts from a copy of its disk that predates the doublings, or was taken during them. This replaces all other faults,
/// because it is safe only while the other nodes are up to date.
fn older_copy(draw: &mut Draw, plan: &mut Plan) {
    plan.clear_faults();
    let (counts, host) = (draw.one_of(&COUNTS), node_name(draw.below(NODES as u64) as usize));
    plan.shards = counts[0];
    plan.schedule(draw.millis(1000..2500), Action::CopyDisk { host: host.clone() });
    plan.schedule(millis(2000), Action::Split { to: counts[counts.len() - 1] });
    let stop_at = draw.millis(2500..6000);
    plan.schedule(stop_at, Action::Stop { host: host.clone(), how: draw.stop() });
    plan.schedule(stop_at + millis(3000), Action::RestoreDisk { host: host.clone() });
    plan.schedule(stop_at + millis(3000), Action::Start { host });
}

/// A fault during the doubling from `count` shards.
fn aim(draw: &mut Draw, plan: &Plan, count: u16) -> Action {
    let shard = ShardId(draw.below(count.into()) as u16);
    let half = ShardId(shard.0 + count);
    let trigger = match draw.below(8) {
        0 => Trigger::elected(half),
        1 => Trigger::step(SplitStep::Propose).of(shard),
        _ => Trigger::step(draw.one_of(&SPLIT_STEPS)).of(shard),
    };
    let host = if draw.chance(65) { IT } else { ANOTHER }.to_owned();
    let delay = if draw.chance(50) { 0 } else { draw.below(30) };
    let lasts = if draw.chance(60) { draw.below(1000) } else { draw.below(4000) } + 50;
    let filter = |to, traffic, is_lost| Filter { to, from: None, traffic, lasts: millis(lasts), is_lost };
    let then = match draw.below(12) {
        0..=2 => restart(draw, host, delay, lasts).into(),
        3 => (0..plan.machines.len()).flat_map(|number| restart(draw, node_name(number), delay, lasts / 4)).collect(),
        4 | 5 => {
            let how = draw.one_of(&[How::Both, How::OneWay, How::Held]);
            vec![after(delay, Action::Isolate { host, how, lasts: millis(lasts) })]
        }
        6 => vec![after(0, Action::Strike { host, strikes: strikes::series(draw, Phase::Split) })],
        7 => {
            let pause_max = draw.millis(20..400);
            let quick = Action::SlowDisk { host: host.clone(), pause_max: millis(2) };
            vec![after(0, Action::SlowDisk { host, pause_max }), after(lasts, quick)]
        }
        8 => {
            // A voter misses the entry, perhaps until the others have purged it.
            let filter =
                Filter { lasts: draw.millis(1000..6000), ..filter(ANOTHER.into(), Traffic::Raft(shard), true) };
            let trigger = Trigger::step(SplitStep::Propose).of(shard);
            return Action::On { trigger, then: vec![after(0, Action::Withhold(filter))] };
        }
        9 => {
            // The new group cannot elect, which prolongs the hold.
            let silent = |number| after(0, Action::Withhold(filter(node_name(number), Traffic::Raft(half), true)));
            (0..plan.machines.len()).map(silent).collect()
        }
        10 => vec![after(0, Action::Withhold(filter(host, Traffic::Named("Deliver"), false)))],
        _ => vec![after(0, Action::Withhold(filter(gateway_name(0), Traffic::Pushes, false)))],
    };
    Action::On { trigger, then }
}

fn restart(draw: &mut Draw, host: String, delay: u64, down: u64) -> [Scheduled; 2] {
    let stop = Action::Stop { host: host.clone(), how: draw.stop() };
    [after(delay, stop), after(delay + down + draw.below(300), Action::Start { host })]
}

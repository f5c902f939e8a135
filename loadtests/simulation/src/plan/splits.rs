//! Draws one or two doublings of the shards, and faults that are aimed at the steps of their splits.

use std::time::Duration;

use berth_shared::ids::ShardId;
use berth_shared::key;
use berth_shared::seam::simulation::{Phase, SplitStep};
use serde_json::json;

use super::directed::{MACHINE, after, knob, lose, millis};
use super::{ANOTHER, Action, Draw, Filter, How, IT, Plan, Scheduled, Stop, Traffic, Trigger, strikes};
use crate::client::Client;
use crate::cluster::{NODES, gateway_name, node_name};
use crate::history::Violation;
use crate::script;

/// The number of shards at the founding, and after each doubling. They are few, because the cost of a run grows with them.
const COUNTS: [&[u16]; 7] = [&[1, 2], &[1, 2, 4], &[1, 2, 4], &[1, 4], &[2, 4], &[2, 4, 8], &[3, 6]];
/// The same if shards are to shift, which helps only a node that owns several.
const SHIFTING_COUNTS: [&[u16]; 2] = [&[4, 8], &[6, 12]];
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
    /// The same, but the survivor ends as soon as its journal has the first split entry, which it has not applied then.
    Logged,
    /// The survivor ends first. The plan's last machine takes its place, and the doubling is complete before the loss.
    Missed,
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
    let counts = if plan.founders < NODES { COUNTS[0] } else { draw_counts(draw, plan) };
    plan.shards = counts[0];
    let mut doublings = counts.windows(2).peekable();
    if plan.loss.is_some() && draw.chance(85) {
        let interrupted = EarlySplit::Interrupted(draw.millis(0..400));
        match draw.below(7) {
            0 => plan.early_split = Some(EarlySplit::Complete),
            1 | 2 => plan.early_split = Some(interrupted),
            3 | 4 => plan.early_split = Some(EarlySplit::Logged),
            _ => missed_doubling(draw, plan),
        }
        doublings.next_if(|pair| pair[1] == 2 * pair[0]);
    }
    let last = plan.heal_at.saturating_sub(Duration::from_secs(2)).as_millis() as u64;
    let mut at = Duration::ZERO;
    for pair in doublings {
        // The second often follows so closely that a replica can miss both.
        let is_soon = !at.is_zero() && draw.chance(50);
        at += draw.millis(1..if is_soon { 500 } else { last.saturating_sub(at.as_millis() as u64).max(2) });
        for _ in 0..if may_break { draw.below(knob("aims", 6).max(1)) } else { 0 } {
            // One request may ask for two doublings.
            let count = draw.one_of(&[pair[0], pair[1] / 2]);
            let action = aim(draw, plan, count);
            plan.schedule(at, action);
        }
        if may_break && draw.chance(knob("missed", 20)) {
            let action = miss_split(draw);
            plan.schedule(at, action);
        }
        plan.schedule(at, Action::Split { to: pair[1] });
    }
}

fn draw_counts(draw: &mut Draw, plan: &Plan) -> &'static [u16] {
    if plan.balances { draw.one_of(&SHIFTING_COUNTS) } else { draw.one_of(&COUNTS) }
}

/// The recovery goes back to before a doubling, and the former members return with the halves.
fn missed_doubling(draw: &mut Draw, plan: &mut Plan) {
    let Some(survivor) = plan.loss.as_ref().map(|loss| node_name(loss.survivor)) else { return };
    (plan.early_split, plan.replace_after) = (Some(EarlySplit::Missed), Duration::from_secs(3));
    plan.machines.push(MACHINE);
    // A gateway that knows the lost halves takes up to ten seconds to ask for them again.
    plan.heal_at += Duration::from_secs(2);
    let starts = plan.actions.iter().filter(|scheduled| matches!(scheduled.action, Action::Start { .. }));
    let back_at = starts.map(|scheduled| scheduled.at).min().unwrap_or_default();
    plan.schedule(back_at, Action::Start { host: node_name(NODES) });
    if draw.chance(60) {
        plan.schedule(back_at, Action::Isolate { host: survivor, how: How::Held, lasts: draw.millis(700..3000) });
    }
    // A new gateway learns of the recovered shards first, and of the halves afterwards.
    if draw.chance(50) {
        plan.schedule(Duration::ZERO, Action::Stop { host: gateway_name(0), how: Stop::Kill });
        plan.schedule(millis(10), Action::Start { host: gateway_name(0) });
    }
}

/// A node starts from a copy of its disk that predates the doublings, or was taken during them. This replaces all other faults,
/// because it is safe only while the other nodes are up to date.
fn older_copy(draw: &mut Draw, plan: &mut Plan) {
    plan.clear_faults();
    let (counts, host) = (draw_counts(draw, plan), node_name(draw.below(NODES as u64) as usize));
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

/// A voter misses the split of the first shard, and the others purge the entry, so that it passes the split by a snapshot.
fn miss_split(draw: &mut Draw) -> Action {
    let (shard, lasts) = (ShardId(0), 1000 + draw.below(3000));
    let mut then = vec![after(0, lose(ANOTHER, Traffic::Raft(shard), lasts))];
    // An owner keeps the log for a voter that it has heard lately.
    then.extend(restart(draw, ANOTHER.to_owned(), 0, lasts));
    then.push(after(draw.below(500), Action::Script(script!(fill_first_log))));
    Action::On { trigger: Trigger::step(SplitStep::Propose).of(shard), then }
}

/// Writes more than a journal holds to the first shard. Whether each write succeeds does not matter.
async fn fill_first_log(mut client: Client) -> Result<(), Violation> {
    let is_first = |id: &String| key::shard_of_hash(key::hash_of(b"document", id.as_bytes()), 16) == ShardId(0);
    let id = (0..1000).map(|number| format!("large-{number}")).find(is_first).unwrap_or_default();
    for number in 0..knob("large", 7) {
        let body = json!({ "value": format!("{number}{}", "x".repeat(200_000)) }).to_string();
        drop(client.send("POST", &format!("/v1/entities/document/{id}/put"), &[], &body).await);
    }
    Ok(())
}

fn restart(draw: &mut Draw, host: String, delay: u64, down: u64) -> [Scheduled; 2] {
    let stop = Action::Stop { host: host.clone(), how: draw.stop() };
    [after(delay, stop), after(delay + down + draw.below(300), Action::Start { host })]
}

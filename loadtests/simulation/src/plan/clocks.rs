//! Draws steps of wall clocks by hours or days: on one node or on all hosts, while they run or at a start, also while another
//! node is away. Most are corrected later. Nothing else breaks, so service and timers must resume after each step.

use std::time::Duration;

use super::{Action, Draw, Plan, QUIET, SETTLING};
use crate::cluster::{CLIENTS, NODES, gateway_name, node_name};
use crate::history::Resumed;

/// Time limit for service and timers to resume after a step.
const RESUMING_MAX: Duration = Duration::from_secs(10);
const HOUR_MICROS: i64 = 3_600_000_000;

/// In place of all other faults.
pub(super) fn draw(draw: &mut Draw, plan: &mut Plan) {
    plan.clear_faults();
    // The checks compare times of different hosts.
    plan.machines.iter_mut().for_each(|machine| machine.clock_per_million = 1_000_000);
    (plan.clients, plan.style.pause, plan.style.writes_documents) = (3, Duration::from_millis(80), false);
    (plan.style.keys_percent, plan.style.retries_percent, plan.style.repeats_percent) = (50, 60, 20);
    let hours = if draw.chance(50) { 1 + draw.below(20) } else { 24 * (2 + draw.below(9)) };
    let offset_micros = hours.cast_signed() * if draw.chance(75) { HOUR_MICROS } else { -HOUR_MICROS };
    let at = draw.millis(1000..2500);
    let is_all = draw.chance(45);
    let (hosts, stepped) =
        if is_all { step_all(draw, plan, at, offset_micros) } else { step_one(draw, plan, at, offset_micros) };
    let last = if is_all && offset_micros > 0 && draw.chance(40) {
        // The time has really passed, as for machines that were suspended.
        plan.schedule(at, Action::SetWallClock { host: CLIENTS.to_owned(), offset_micros });
        stepped
    } else if draw.chance(35) {
        // While all clocks are behind, no timer of a client is due.
        let resumed = resumed(stepped, !is_all || offset_micros > 0);
        plan.resumed.push(resumed);
        set(draw, plan, &hosts, resumed.until, 0)
    } else {
        // The correction may come before a node that is away returns.
        let corrected = at + draw.millis(2500..7000);
        set(draw, plan, &hosts, corrected, 0).max(stepped)
    };
    plan.resumed.push(resumed(last, true));
    plan.heal_at = (last + RESUMING_MAX).saturating_sub(SETTLING);
}

/// Steps the clock of one node. Returns its host, and the time of the last action.
fn step_one(draw: &mut Draw, plan: &mut Plan, at: Duration, offset_micros: i64) -> (Vec<String>, Duration) {
    let number = draw.below(NODES as u64) as usize;
    let hosts = vec![node_name(number)];
    let mut last = if draw.chance(70) {
        restart(draw, plan, &hosts, at, offset_micros)
    } else {
        set(draw, plan, &hosts, at, offset_micros)
    };
    if draw.chance(70) {
        let host = node_name((number + 1) % NODES);
        last += draw.millis(1500..4000);
        plan.schedule(at, Action::Stop { host: host.clone(), how: draw.stop() });
        plan.schedule(last, Action::Start { host });
    }
    (hosts, last)
}

/// Steps the clocks of all nodes and gateways. Returns their hosts, and the time of the last action.
fn step_all(draw: &mut Draw, plan: &mut Plan, at: Duration, offset_micros: i64) -> (Vec<String>, Duration) {
    let hosts: Vec<String> = (0..NODES).map(node_name).chain((0..plan.gateways).map(gateway_name)).collect();
    let last = if draw.chance(40) {
        restart(draw, plan, &hosts, at, offset_micros)
    } else {
        set(draw, plan, &hosts, at, offset_micros)
    };
    (hosts, last)
}

/// Sets the clocks, at once or within a second. Returns the time of the last step.
fn set(draw: &mut Draw, plan: &mut Plan, hosts: &[String], at: Duration, offset_micros: i64) -> Duration {
    let (spread, mut last) = (draw.one_of(&[1, 1000]), at);
    for host in hosts.iter().cloned() {
        let at = at + draw.millis(0..spread);
        plan.schedule(at, Action::SetWallClock { host, offset_micros });
        last = last.max(at);
    }
    last
}

/// Sets the clocks while the hosts are down. Returns the time of the last start.
fn restart(draw: &mut Draw, plan: &mut Plan, hosts: &[String], at: Duration, offset_micros: i64) -> Duration {
    let mut last = at;
    for host in hosts {
        let back = at + draw.millis(100..1000);
        plan.schedule(at, Action::Stop { host: host.clone(), how: draw.stop() });
        plan.schedule(at, Action::SetWallClock { host: host.clone(), offset_micros });
        plan.schedule(back, Action::Start { host: host.clone() });
        last = last.max(back);
    }
    last
}

fn resumed(stepped: Duration, has_timers: bool) -> Resumed {
    Resumed { from: stepped + RESUMING_MAX, until: stepped + RESUMING_MAX + QUIET, has_timers }
}

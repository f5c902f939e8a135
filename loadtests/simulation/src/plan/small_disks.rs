//! Draws disks that fill up under many writes and vacuums, with nodes that start on them. With a reserve, no node may end for lack
//! of room. Without one, a node ends at whichever write is too much, and must lose nothing.

use std::time::Duration;

use super::{Action, Draw, Plan};
use crate::cluster::{NODES, node_name};

/// More than a run writes.
const RESERVE_BYTES: u64 = 64 << 20;
/// Most room beyond the reserve: a few seconds of writes.
const ROOM_BYTES_MAX: u64 = 2 << 20;
const RESTART_INTERVAL: Duration = Duration::from_millis(1500);

/// In place of all other faults.
pub(super) fn draw(draw: &mut Draw, plan: &mut Plan) {
    plan.clear_faults();
    plan.write_much();
    plan.heal_at = Duration::from_secs(10);
    plan.reserve_bytes = draw.one_of(&[0, RESERVE_BYTES]);
    plan.vacuum_interval = draw.chance(60).then(|| draw.millis(1500..4000));
    let first = draw.below(NODES as u64) as usize;
    for number in first..=first + draw.below(NODES as u64) as usize {
        let host = node_name(number % NODES);
        let (mut at, room_bytes) = (draw.millis(0..3000), plan.reserve_bytes + draw.below(ROOM_BYTES_MAX));
        plan.schedule(at, Action::LimitDisk { host: host.clone(), room_bytes });
        if draw.chance(50) {
            plan.schedule(at + draw.millis(0..6000), Action::Stop { host: host.clone(), how: draw.stop() });
        }
        while at < plan.heal_at {
            at += RESTART_INTERVAL;
            plan.schedule(at, Action::Start { host: host.clone() });
        }
    }
}

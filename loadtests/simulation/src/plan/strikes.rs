//! Draws kills and power cuts at single disk operations of a start, a compaction, a vacuum or the installation of a snapshot: on
//! one node or on all, once or several times in a row.

use std::time::Duration;

use berth_shared::seam::simulation::Phase;

use super::{Action, Draw, Plan, Stop};
use crate::cluster::{NODES, node_name};

/// Short, the default, and longer than a run: the longer it is, the more is in the journal alone.
const CHECKPOINT_INTERVALS_MILLIS: [u64; 3] = [500, 5000, 60_000];

/// Ends a node's process during one of the disk operations of a phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Strike {
    pub phase: Phase,
    /// Operations that succeed before. They are counted over all occurrences of the phase.
    pub spared: u64,
    /// Counts only syncs and replacements of files, which are few among the writes of pages.
    pub counts_barriers_only: bool,
    /// A kill or a power cut.
    pub how: Stop,
    /// Time until the node starts again.
    pub down: Duration,
}

/// Adds strikes, to the other faults of the plan or in their place.
pub(super) fn draw(draw: &mut Draw, plan: &mut Plan) {
    if plan.founders < NODES || draw.chance(70) {
        plan.clear_faults();
    }
    plan.write_much();
    plan.checkpoint_interval = Duration::from_millis(draw.one_of(&CHECKPOINT_INTERVALS_MILLIS));
    let mut at = draw.millis(0..1000);
    while at + Duration::from_secs(3) < plan.heal_at {
        let phase = draw.one_of(&[Phase::Start, Phase::Compaction, Phase::Vacuum, Phase::Installation]);
        let one = draw.below(NODES as u64) as usize;
        // A snapshot needs a majority that goes on.
        let numbers = if phase != Phase::Installation && draw.chance(50) { 0..NODES } else { one..one + 1 };
        // Long enough for the others to purge what the node lacks.
        let down = if phase == Phase::Installation { draw.millis(3000..4500) } else { draw.millis(50..500) };
        for host in numbers.map(node_name) {
            if matches!(phase, Phase::Start | Phase::Installation) {
                plan.schedule(at, Action::Stop { host: host.clone(), how: draw.stop() });
                plan.schedule(at + down, Action::Start { host: host.clone() });
            }
            plan.schedule(at, Action::Strike { host, strikes: series(draw, phase) });
        }
        if phase == Phase::Vacuum {
            plan.vacuum_interval = Some(draw.millis(1500..4000));
        }
        at += down + draw.millis(1500..3000);
    }
}

/// A strike in `phase`, and up to two in the next starts or in the next occurrences of the phase.
pub(super) fn series(draw: &mut Draw, phase: Phase) -> Vec<Strike> {
    let mut strikes = vec![strike(draw, phase)];
    for _ in 0..draw.below(3) {
        let phase = if draw.chance(70) { Phase::Start } else { phase };
        strikes.push(strike(draw, phase));
    }
    strikes
}

fn strike(draw: &mut Draw, phase: Phase) -> Strike {
    // About as many as one occurrence of the phase has.
    let (barriers, operations) = match phase {
        Phase::Start => (24, 120),
        Phase::Compaction | Phase::Installation => (10, 100),
        Phase::Vacuum => (30, 200),
        Phase::Recovery => (8, 16),
        Phase::Split => (6, 40),
        // A new journal takes few, and the copy of a store many.
        Phase::Repair => draw.one_of(&[(8, 12), (45, 200)]),
    };
    let counts_barriers_only = draw.chance(50);
    let spared = draw.below(if counts_barriers_only { barriers } else { operations });
    Strike { phase, spared, counts_barriers_only, how: draw.stop(), down: draw.millis(50..600) }
}

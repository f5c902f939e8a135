//! Draws the loss of all quorums, their recovery on one node, and the return of the former members while messages flow.

use std::time::Duration;

use berth_shared::seam::simulation::Phase;

use super::{Action, Cut, Draw, How, Plan, Stop, Strike, strikes};
use crate::cluster::{NODES, node_name};

/// Events before the clients begin. One node is away while the others carry out transfers and send notes. These others are lost,
/// and an operator recovers all shards on the first one, where none of that has happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    pub survivor: usize,
    /// The way in which the nodes end.
    pub how: Stop,
    /// Number of transfers in the lost history, each with some notes.
    pub transfers: u64,
    /// Ends of the survivor while it is recovered.
    pub strikes: Vec<Strike>,
}

/// In place of all other faults.
pub(super) fn draw(draw: &mut Draw, plan: &mut Plan) {
    plan.clear_faults();
    let survivor = draw.below(NODES as u64) as usize;
    let strikes = if draw.chance(60) { strikes::series(draw, Phase::Recovery) } else { Vec::new() };
    plan.loss = Some(Loss { survivor, how: draw.stop(), transfers: 3 + draw.below(8), strikes });
    let former = [1, 2].map(|offset| node_name((survivor + offset) % NODES));
    let mut at = draw.millis(0..1000);
    if draw.chance(25) {
        // They return after the cluster has given them up.
        plan.replace_after = Duration::from_secs(3);
        at += plan.replace_after;
    }
    (plan.clients, plan.heal_at) = (3, at + Duration::from_secs(5));
    for host in former.clone() {
        plan.schedule(at + draw.millis(0..200), Action::Start { host });
    }
    // The former members learn late that they are outlived, so that they elect each other first.
    let (host, until) = (node_name(survivor), at + draw.millis(700..3000));
    match draw.below(5) {
        0 => {}
        1 | 2 => {
            plan.schedule(at, Action::CutGossip { host: host.clone() });
            plan.schedule(until, Action::MendGossip { host });
        }
        _ => {
            let how = draw.one_of(&[How::Both, How::Held]);
            for to in former {
                let cut = Cut { from: host.clone(), to, how };
                plan.schedule(at, Action::Cut(cut.clone()));
                plan.schedule(until, Action::Mend(cut));
            }
        }
    }
}

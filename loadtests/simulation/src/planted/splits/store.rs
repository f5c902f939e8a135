//! The directed plans for the bugs of splits in the rows that the halves share.

use super::{Exposure, directed};
use crate::plan::directed::{MACHINE, knob};
use crate::plan::{Action, Plan};

pub(in crate::planted) fn deletion_clears_shared_rows() -> Exposure {
    (directed!(one_half_moves_away), "processes run")
}

/// A node joins after the split and takes over one replica, so another node deletes one half and keeps the other.
fn one_half_moves_away(seed: u64) -> Plan {
    let mut plan = Plan::calm(seed, knob("heal", 6500));
    plan.machines.push(MACHINE);
    plan.split(300, 2);
    plan.at(knob("join", 600), Action::Join { host: "node-4".to_owned() });
    plan
}

//! The directed plans that expose the planted bugs of splits, in a file for each area. Times are in milliseconds since the
//! clients began.

pub(super) mod archive;
pub(super) mod machine;
pub(super) mod messages;
pub(super) mod raft;
pub(super) mod reads;
pub(super) mod recovery;
pub(super) mod store;

use super::Directed;
use crate::cluster::{gateway_name, node_name};
use crate::plan::directed::{MACHINE, knob, millis};
use crate::plan::{Action, EarlySplit, Ending, How, Loss, Plan, Stop};

/// The plan that exposes a bug, and the promise that the bug breaks there.
type Exposure = (Directed, &'static str);

/// The plan of a `fn(u64) -> Plan`, whose name must be unique among all plans.
macro_rules! directed {
    ($name:ident) => {
        $crate::planted::Directed { name: stringify!($name), of_seed: $name }
    };
}
use directed;

/// Plans that can be run by name, whether or not a bug needs them.
pub(super) fn plain() -> [Directed; 3] {
    [directed!(doubling), directed!(recovery_with_logged_split), directed!(recovery_before_doubling)]
}

pub(super) fn follow_outlived_half() -> Exposure {
    (directed!(former_halves_return), "durable")
}

/// One shard splits while clients write and read.
fn doubling(seed: u64) -> Plan {
    let mut plan = Plan::calm(seed, 1500);
    plan.split(300, 2);
    plan
}

/// The survivor of a lost quorum has a split in its log that it has not applied.
fn recovery_with_logged_split(seed: u64) -> Plan {
    recovered(seed, EarlySplit::Logged, 500)
}

/// The survivor has missed a doubling that the gateway knows of. The former members stay away, and the gateway has to ask for the
/// doubling again, which takes it up to ten seconds.
fn recovery_before_doubling(seed: u64) -> Plan {
    let mut plan = recovered(seed, EarlySplit::Missed, knob("heal", 11_000));
    plan.style.pause = millis(100);
    // Requests must succeed before the former members can have elected anybody.
    plan.ending.settling = millis(knob("settling", 0));
    plan
}

/// The same, but a new gateway reaches both the recovered shard and the former members, who elect an owner for their upper half
/// because they cannot reach the survivor.
fn former_halves_return(seed: u64) -> Plan {
    let (back_at, heal_at) = (knob("back", 500), knob("heal", 3500));
    let mut plan = recovered(seed, EarlySplit::Missed, heal_at);
    plan.stop(0..10, &gateway_name(0), Stop::Kill);
    plan.at(back_at, Action::CutGossip { host: node_name(0) });
    plan.at(back_at, Action::Isolate { host: node_name(0), how: How::Held, lasts: millis(heal_at) });
    (1..4).for_each(|number| plan.at(back_at, Action::Start { host: node_name(number) }));
    plan
}

/// All quorums are lost around a doubling, and recovered on the first node.
fn recovered(seed: u64, early_split: EarlySplit, heal_at: u64) -> Plan {
    let mut plan = Plan { early_split: Some(early_split), ..Plan::calm(seed, heal_at) };
    plan.loss = Some(Loss { survivor: 0, how: Stop::Kill, transfers: 0, strikes: Vec::new() });
    plan.ending = Ending { settling: millis(knob("settling", 3000)), timeout: millis(10_000), ..plan.ending };
    if early_split == EarlySplit::Missed {
        plan.machines.push(MACHINE);
        plan.replace_after = millis(knob("replace", 1000));
    }
    plan
}

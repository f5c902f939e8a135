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
use crate::plan::Plan;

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
pub(super) fn plain() -> Directed {
    directed!(doubling)
}

/// One shard splits while clients write and read.
fn doubling(seed: u64) -> Plan {
    let mut plan = Plan::calm(seed, 1500);
    plan.split(300, 2);
    plan
}

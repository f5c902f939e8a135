//! The directed plans of families. Times are in milliseconds since the clients began. Pure.

use berth_shared::seam::random::{Random, SeededRandom};

use crate::plan::directed::{knob, millis};
use crate::plan::replicated::{Replication, Step};
use crate::plan::{Action, OWNER, Plan, Stop};

/// Time for the retries of calls and of parked results.
const TIMEOUT_MILLIS: u64 = 20_000;

/// Members work at the same moment, and one of them is removed while he waits for events. Nothing breaks.
pub(super) fn members_come_and_go(seed: u64) -> Plan {
    let mut plan = Plan { clients: 2, family_pause: Some(millis(40)), ..Plan::calm(seed, knob("lasts", 2000)) };
    plan.ending.settling = millis(300);
    plan.ending.timeout = millis(TIMEOUT_MILLIS);
    plan
}

/// The same with the feed, while the owner is killed and the shard splits.
pub(super) fn families_fail_over_and_split(seed: u64) -> Plan {
    let derived = crate::plan::derived::Derived { users: 0, ..Default::default() };
    let mut plan =
        Plan { clients: 2, family_pause: Some(millis(60)), derived: Some(derived), ..Plan::calm(seed, 2500) };
    plan.at(700, Action::AssignRoles);
    plan.stop(700..1400, OWNER, Stop::Kill);
    plan.split(1500, 2);
    plan.ending.timeout = millis(TIMEOUT_MILLIS);
    plan
}

/// Only the provider fails while firms are deleted and erased. Members seldom work.
pub(super) fn firms_pay_and_close(seed: u64) -> Plan {
    Plan { family_pause: Some(millis(500)), ..members_come_and_go(seed) }
}

/// The same while the owner stops and the shard may split, at times that the seed draws. It is short, so that many seeds are cheap.
pub(super) fn firms_meet_faults(seed: u64) -> Plan {
    let random = SeededRandom::new(seed);
    let below = |end: u64| random.next_u64() % end;
    let mut plan = Plan { clients: 3, family_pause: Some(millis(500)), ..Plan::calm(seed, 2500) };
    plan.ending.timeout = millis(TIMEOUT_MILLIS);
    // Most steps of the first scripts are early.
    let stops_at = below(1 + below(1500));
    plan.at(stops_at, Action::AssignRoles);
    plan.stop(stops_at..stops_at + 100 + below(800), OWNER, if below(2) == 0 { Stop::Kill } else { Stop::PowerCut });
    if below(2) == 0 {
        plan.split(below(1500), 2);
    }
    plan
}

/// A region is restored from its archive while its families work.
pub(super) fn families_are_restored(seed: u64) -> Plan {
    let mut replication = Replication::calm(&[1, 1]);
    replication.steps.push(Step::Pause(millis(1000)));
    replication.begin_with_restore(millis(600));
    Plan { replication: Some(replication), family_pause: Some(millis(100)), ..Plan::calm(seed, 0) }
}

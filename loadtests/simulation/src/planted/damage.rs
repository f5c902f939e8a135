//! The directed plans that expose the planted bugs of repairs. Pure.

use crate::configure;
use crate::plan::damage::{Harm, Incident, Target, scrub};
use crate::plan::directed::millis;
use crate::plan::{Action, FOLLOWERS, OWNER, Plan, Stop};

/// One follower lags. The other one loses the end of its journal, and the owner stops. The two must elect nobody.
pub(super) fn lost_end_beside_a_lagging_voter(seed: u64) -> Plan {
    let mut plan = Plan::calm(seed, 5000);
    let [lagging, damaged] = FOLLOWERS;
    // No checkpoint shows that the journal was longer.
    (plan.checkpoint_interval, plan.ending.settling) = (millis(60_000), millis(3000));
    plan.at(300, Action::AssignRoles);
    plan.stop(300..1900, lagging, Stop::Kill);
    plan.stop(1800..5000, OWNER, Stop::Kill);
    plan.at(1800, at_rest(damaged, Harm::LostEnd));
    plan
}

/// A page with rows is damaged on a follower. Replicas are not compared, which would make up for a wrong repair.
pub(super) fn damaged_rows(seed: u64) -> Plan {
    let mut plan = Plan { configure: Some(configure!(scrub)), ..Plan::calm(seed, 3500) };
    plan.at(1500, Action::AssignRoles);
    plan.at(1500, at_rest(FOLLOWERS[0], Harm::FlippedBit(Target::Rows)));
    plan
}

/// An old event changes on a follower, with valid checksums and without an effect on the state.
pub(super) fn changed_event(seed: u64) -> Plan {
    let mut plan = Plan::calm(seed, 3000).with_scrubs();
    plan.at(1500, Action::AssignRoles);
    plan.at(1500, at_rest(FOLLOWERS[0], Harm::ChangedEvent));
    plan
}

fn at_rest(host: &str, harm: Harm) -> Incident {
    Incident { host: host.to_owned(), harm: Some(harm), outage: Some((Stop::Kill, millis(100))), into_repair: None }
}

//! The directed plans that expose the planted bugs of relays and of older disks. Times are in milliseconds since the clients
//! began. Pure.

use crate::client::Style;
use crate::plan::directed::millis;
use crate::plan::gray::{DETOUR_TIME, GATEWAY, MARK_TIME};
pub(super) use crate::plan::gray::{bad_results, lasting_partitions, older_disks};
use crate::plan::{Action, FOLLOWERS, How, OWNER, Plan, Stop};

/// The gateway reaches the owner only through a relay. The owner is killed while commands are on their way to a commit, and the
/// followers can elect nobody before the deadlines of those commands.
pub(super) fn relayed_answers_are_lost(seed: u64) -> Plan {
    const KILLED_AT: u64 = DETOUR_TIME + 500;
    let mut plan = Plan { shards: 1, clients: 8, heal_at: millis(KILLED_AT + 1500), ..Plan::gray(seed) };
    plan.style = Style { pause: millis(10), deadline: millis(1000), ..Style::default() };
    plan.ending.settling = millis(2000);

    plan.at(200, Action::AssignRoles);
    plan.break_link(200, GATEWAY, OWNER, None);
    plan.pause_clients(200..DETOUR_TIME);
    plan.at(KILLED_AT, Action::Stop { host: OWNER.to_owned(), how: Stop::Kill });
    plan.break_link(KILLED_AT, FOLLOWERS[0], FOLLOWERS[1], Some(How::Held));
    plan
}

/// Two owners cannot connect to each other, while the gateway reaches all nodes.
pub(super) fn one_link_between_owners_breaks(seed: u64) -> Plan {
    let mut plan = Plan::gray(seed);
    // By then each node owns a shard.
    plan.break_link(2000, "node-1", "node-2", Some(How::Both));
    plan.expect_progress(2000 + DETOUR_TIME);
    plan
}

/// One follower lags. The other one starts from an older disk, and the owner stops. The two must elect nobody.
pub(super) fn older_disk_beside_a_lagging_voter(seed: u64) -> Plan {
    const LAGS_AT: u64 = 300 + MARK_TIME;
    let mut plan = Plan { shards: 1, heal_at: millis(LAGS_AT + 5000), ..Plan::gray(seed) };
    plan.ending.settling = millis(3000);
    let [lagging, older] = FOLLOWERS;

    plan.at(300, Action::AssignRoles);
    plan.at(300, Action::CopyDisk { host: older.to_owned() });
    plan.stop(LAGS_AT..LAGS_AT + 1100, lagging, Stop::Kill);
    plan.at(LAGS_AT + 1000, Action::Stop { host: OWNER.to_owned(), how: Stop::Kill });
    plan.restore(LAGS_AT + 1000, older);
    plan
}

//! The directed plans about copies of shards: when they are needed, that slow ones end, and that they fit on the disks. Times are in
//! milliseconds since the clients began. Pure.

use super::plans::documents;
use crate::cluster::node_name;
use crate::plan::directed::{MACHINE, knob, millis};
use crate::plan::{Action, FOLLOWERS, OWNER, Plan, Stop};

/// A follower is away twice. The first time, the journal gets long enough to be purged, but stays below half of its limit, so the
/// follower only catches up. The second time, more than the whole limit is written, so it must get a snapshot.
pub(super) fn returning_node(seed: u64) -> Plan {
    let (short, long) = (knob("short", 1500), knob("long", 5000));
    let mut plan = Plan::calm(seed, short + long + 4300);
    (plan.style, plan.journal_bytes) = (documents(plan.style), knob("journal_kib", 4096) << 10);
    let follower = FOLLOWERS[0];
    plan.at(300, Action::AssignRoles);

    let back = 300 + short;
    plan.stop(300..back, follower, Stop::Kill);
    plan.pause_clients(back..back + 2000);
    plan.at(back + 1900, Action::ExpectCopies { host: follower.to_owned(), count: 0 });

    let (away, back) = (back + 2000, back + 2000 + long);
    plan.stop(away..back, follower, Stop::Kill);
    plan.pause_clients(back..back + 2000);
    plan.at(back + 1900, Action::ExpectCopies { host: follower.to_owned(), count: 1 });
    plan
}

/// A follower needs a snapshot. Reading a chunk takes longer than the receiver waits in silence, and writing it takes longer than a
/// probe's time limit. The first attempt must succeed.
pub(super) fn slow_copy(seed: u64) -> Plan {
    const BACK: u64 = 3000;
    const END: u64 = BACK + 150_000;
    let mut plan = Plan::calm(seed, END);
    (plan.style, plan.replace_after) = (documents(plan.style), millis(2 * END));
    let follower = FOLLOWERS[0];
    plan.at(300, Action::AssignRoles);
    plan.stop(300..BACK, follower, Stop::Kill);
    plan.pause_clients(BACK..END);

    plan.at(BACK - 100, Action::SlowCopies { host: OWNER.to_owned(), chunk_time: millis(20_000) });
    plan.at(BACK - 100, Action::SlowCopies { host: follower.to_owned(), chunk_time: millis(35_000) });
    plan.at(END - 100, Action::ExpectCopies { host: follower.to_owned(), count: 1 });
    plan
}

/// Nodes have a limit that their disks do not show, and no write fails beyond it. They rewrite their stores all the time, one joins,
/// and one leaves. The clients write until a rewrite no longer fits.
pub(super) fn limited_disks(seed: u64) -> Plan {
    let mut plan = Plan::calm(seed, 7000);
    (plan.style, plan.shards, plan.machines) = (documents(plan.style), 2, vec![MACHINE; 4]);
    (plan.disk_limit, plan.vacuum_interval) = (Some(knob("limit_kib", 16 << 10) << 10), Some(millis(1000)));
    plan.style.pause = millis(knob("pause", 20));
    plan.at(3000, Action::Join { host: node_name(3) });
    plan.at(5000, Action::Leave { host: node_name(0) });
    plan
}

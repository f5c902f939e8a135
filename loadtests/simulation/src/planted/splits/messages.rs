//! The directed plans for the bugs of splits in the delivery of messages.

use berth_shared::ids::ShardId;
use berth_shared::key::EntityKey;

use super::{Exposure, directed};
use crate::cluster::{NODES, node_name};
use crate::plan::directed::{after, knob, lose, millis, withhold};
use crate::plan::{Action, FOLLOWERS, OWNER, Plan, Stop, Traffic, Trigger};

const FOUNDED: u16 = 3;
const DELIVERIES: Traffic = Traffic::Named("Deliver");

pub(in crate::planted) fn deliver_lanes_in_turn() -> Exposure {
    (directed!(messages_wait_through_splits), "nothing is lost or pending")
}

pub(in crate::planted) fn accept_late_parent_delivery() -> Exposure {
    (directed!(late_delivery_of_parent), "every message has one effect")
}

pub(in crate::planted) fn overtake_backlog() -> Exposure {
    (directed!(backlogs_fail_over_and_split), "messages keep their order")
}

/// Slow relays send to each other faster than they run. All shards split meanwhile, and then an owner is killed.
fn backlogs_fail_over_and_split(seed: u64) -> Plan {
    let mut plan = Plan { slow_notes_percent: 70, agenda_pause: Some(millis(25)), ..messages(seed, 3000) };
    let relay = EntityKey::new("relay", "0").map_or(ShardId(0), |key| key.shard(FOUNDED));
    let killed = 600 + seed % 8 * 100;
    plan.at(200, Action::AssignRolesOf(relay));
    plan.split(knob("split", 400), 2 * FOUNDED);
    plan.stop(killed..2800, OWNER, Stop::Kill);
    plan.ending.timeout = millis(30_000);
    plan
}

/// No delivery between nodes arrives while all shards split, so each receiver has messages in two lanes.
fn messages_wait_through_splits(seed: u64) -> Plan {
    let lasts = knob("withheld", 1500);
    let mut plan = messages(seed, 400 + lasts);
    (0..NODES).for_each(|node| plan.at(200, withhold(&node_name(node), DELIVERIES, lasts)));
    plan.split(knob("split", 500), 2 * FOUNDED);
    plan
}

/// A sender's deliveries are delayed while it splits, and its receivers do not. Other nodes take over its halves, and deliver
/// the same messages first.
fn late_delivery_of_parent(seed: u64) -> Plan {
    let lasts = knob("withheld", 2200);
    let mut plan = messages(seed, 400 + lasts);
    let sender = EntityKey::new("relay", "0").map_or(ShardId(0), |key| key.shard(FOUNDED));
    let halves = [sender, ShardId(sender.0 + FOUNDED)];
    plan.at(200, Action::AssignRolesOf(sender));
    let mut deposing = Vec::new();
    for follower in FOLLOWERS {
        plan.at(200, withhold(follower, DELIVERIES, lasts).from(OWNER));
        plan.at(200, lose(OWNER, Traffic::Named("PrepareSplit"), lasts + 100).from(follower));
        deposing
            .extend(halves.map(|half| after(50, lose(follower, Traffic::Raft(half), knob("cut", 1200)).from(OWNER))));
    }
    plan.on(200, Trigger::elected(halves[1]), deposing);
    plan.split(knob("split", 600), 2 * FOUNDED);
    plan.ending.timeout = millis(10_000);
    plan
}

/// Each node owns one shard, and relays send notes.
fn messages(seed: u64, heal_at: u64) -> Plan {
    Plan { shards: FOUNDED, clients: 2, agenda_pause: Some(millis(10)), ..Plan::calm(seed, heal_at) }
}

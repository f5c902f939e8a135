//! The directed plans for the bugs of splits in the delivery of messages.

use berth_shared::ids::ShardId;
use berth_shared::key::EntityKey;

use super::{Exposure, directed};
use crate::cluster::{NODES, node_name};
use crate::plan::directed::{after, knob, lose, millis, withhold};
use crate::plan::{Action, FOLLOWERS, OWNER, Plan, Traffic, Trigger};

const FOUNDED: u16 = 3;
const DELIVERIES: Traffic = Traffic::Named("Deliver");

pub(in crate::planted) fn deliver_lanes_in_turn() -> Exposure {
    (directed!(messages_wait_through_splits), "nothing is lost or pending")
}

pub(in crate::planted) fn accept_late_parent_delivery() -> Exposure {
    (directed!(late_delivery_of_parent), "every message has one effect")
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

//! The directed plans for the bugs of splits in the start and the hold of a new group.

use berth_shared::ids::ShardId;
use berth_shared::key::hash_of;
use berth_shared::part::Part;
use berth_shared::seam::simulation::SplitStep;
use serde_json::json;

use super::{Exposure, directed};
use crate::check::splits::NO_OVERLAP;
use crate::client::Client;
use crate::history::Violation;
use crate::majority::ON_MAJORITY;
use crate::plan::directed::{after, knob, lose, millis};
use crate::plan::{Action, FOLLOWERS, OWNER, Plan, Scheduled, Stop, Traffic, Trigger};
use crate::script;
use crate::watch::DURABLE;

const LOWER: ShardId = ShardId(0);
const UPPER: ShardId = ShardId(1);
const SERVES: &str = "a majority of the voters serves";

pub(in crate::planted) fn start_half_before_checkpoint() -> Exposure {
    (directed!(power_cut_after_split), DURABLE)
}

pub(in crate::planted) fn snapshot_during_hold() -> Exposure {
    (directed!(voters_lag_through_hold), ON_MAJORITY)
}

pub(in crate::planted) fn never_open_missed_half() -> Exposure {
    (directed!(missed_half_is_needed), SERVES)
}

pub(in crate::planted) fn open_covered_half() -> Exposure {
    (directed!(voter_learns_of_split_late), NO_OVERLAP)
}

/// All nodes lose power soon after the upper half has taken its first writes, long before a regular checkpoint.
fn power_cut_after_split(seed: u64) -> Plan {
    let mut plan = splitting(seed, 2500);
    plan.checkpoint_interval = millis(60_000);
    let cut = knob("cut", 300);
    let nodes = [OWNER, FOLLOWERS[0], FOLLOWERS[1]];
    let outage =
        |host: &str| [after(cut, Action::Stop { host: host.to_owned(), how: Stop::PowerCut }), start(cut + 200, host)];
    plan.on(300, Trigger::elected(UPPER), nodes.into_iter().flat_map(outage));
    plan
}

/// Only the owner founds the upper half: one follower lacks the entry, and the other does not learn that it is committed. They
/// return one after the other, while the lower half has every reason to purge its log.
fn voters_lag_through_hold(seed: u64) -> Plan {
    let mut plan = splitting(seed, knob("heal", 5000));
    let [logged, lacking] = FOLLOWERS;
    plan.on(300, Trigger::step(SplitStep::Propose), miss_entry(lacking));
    let (first, second) = (knob("first", 600), knob("second", 3000));
    let mut then = vec![after(0, lose(logged, Traffic::Raft(LOWER), 100)), kill(logged)];
    then.extend(FOLLOWERS.map(|follower| after(0, lose(follower, Traffic::Raft(UPPER), 10_000))));
    then.extend((0..knob("writers", 3)).map(|_| after(20, Action::Script(script!(fill_journal)))));
    then.extend([
        start(first, lacking),
        after(first + 1000, Action::Script(script!(fill_journal))),
        start(second, logged),
    ]);
    plan.on(300, Trigger::step(SplitStep::Apply).by(OWNER), then);
    plan
}

/// A follower passes the split by a snapshot, just when the other one has failed.
fn missed_half_is_needed(seed: u64) -> Plan {
    let mut plan = splitting(seed, knob("heal", 6000));
    let [failing, lacking] = FOLLOWERS;
    plan.on(300, Trigger::step(SplitStep::Propose), miss_entry(lacking));
    let swap = knob("swap", 1200);
    let then = [
        after(0, Action::Script(script!(fill_journal))),
        Scheduled { at: millis(swap), ..kill(failing) },
        start(swap, lacking),
        after(swap, Action::Script(script!(write_to_upper_half))),
    ];
    plan.on(300, Trigger::elected(UPPER), then);
    plan
}

/// A follower hears from the upper half's group long before it gets the split entry.
fn voter_learns_of_split_late(seed: u64) -> Plan {
    let mut plan = splitting(seed, 2000);
    plan.on(300, Trigger::step(SplitStep::Propose), [after(0, lose(FOLLOWERS[1], Traffic::Raft(LOWER), 500))]);
    plan
}

fn splitting(seed: u64, heal_at: u64) -> Plan {
    let mut plan = Plan::calm(seed, heal_at);
    plan.at(300, Action::AssignRoles);
    plan.split(knob("split", 600), 2);
    plan
}

fn miss_entry(host: &str) -> [Scheduled; 2] {
    [after(0, lose(host, Traffic::Raft(LOWER), 100)), kill(host)]
}

fn kill(host: &str) -> Scheduled {
    after(0, Action::Stop { host: host.to_owned(), how: Stop::Kill })
}

fn start(delay: u64, host: &str) -> Scheduled {
    after(delay, Action::Start { host: host.to_owned() })
}

/// Writes enough to the lower half for a compaction. Whether each write succeeds does not matter.
async fn fill_journal(mut client: Client) -> Result<(), Violation> {
    let path = format!("/v1/entities/document/{}/put", id_in("document", LOWER));
    for _ in 0..knob("writes", 5) {
        let value = format!("{}{}", client.seams().random.next_u64(), "x".repeat(knob("bytes", 200_000) as usize));
        let answer = client.send("POST", &path, &[], &json!({ "value": value }).to_string()).await;
        tracing::debug!("a large write: {:?}", answer.map(|answer| answer.status));
    }
    Ok(())
}

/// Fails unless a write succeeds well before the faults are healed.
async fn write_to_upper_half(mut client: Client) -> Result<(), Violation> {
    let path = format!("/v1/entities/counter/{}/add", id_in("counter", UPPER));
    // The owner's lease has ended by then, unless it has a quorum again.
    client.sleep(600).await;
    let until = client.seams().clock.now() + millis(knob("patience", 2000));
    loop {
        let status = client.send("POST", &path, &[], "{}").await.map(|answer| answer.status);
        if status == Ok(200) {
            return Ok(());
        }
        if client.seams().clock.now() > until {
            return Err(Violation::new(SERVES, format!("two of three voters run, and a write gets {status:?}")));
        }
        client.sleep(50).await;
    }
}

/// An id of an entity in `shard`, which the other clients do not use.
fn id_in(kind: &str, shard: ShardId) -> String {
    let is_there = |id: &String| Part::of_hash(1, 2, hash_of(kind.as_bytes(), id.as_bytes())).shard() == shard;
    (0..64).map(|number| format!("half-{number}")).find(is_there).unwrap_or_default()
}

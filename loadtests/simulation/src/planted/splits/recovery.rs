//! The directed plan for the bug of splits in the recovery of a lost quorum.

use berth_shared::ids::ShardId;
use berth_shared::key;
use berth_shared::part::Part;

use super::{Exposure, directed};
use crate::client::Client;
use crate::cluster::{admin_address, gateway_address, node_name};
use crate::history::Violation;
use crate::plan::directed::{MACHINE, knob, millis};
use crate::plan::{Action, FOLLOWERS, OWNER, Plan, Stop};
use crate::script;

const KEEPS_HALF: &str = "a recovery keeps the half that lives elsewhere";

pub(in crate::planted) fn recovery_recreates_living_half() -> Exposure {
    (directed!(recovery_beside_living_half), KEEPS_HALF)
}

/// The first node is replaced by two others before the split. Then all voters of the lower half are lost, and the first node
/// returns with its unsplit replica. One of the four other nodes has only the upper half.
fn recovery_beside_living_half(seed: u64) -> Plan {
    let (lost_at, heal_at) = (knob("lost", 6500), knob("heal", 12_000));
    let mut plan = Plan { replace_after: millis(1000), ..Plan::calm(seed, heal_at) };
    plan.machines.extend([MACHINE; 2]);
    plan.style.pause = millis(10);
    plan.pause_clients(400..heal_at);
    plan.stop(1500..lost_at + 100, &node_name(0), Stop::Kill);
    (3..5).for_each(|number| plan.at(0, Action::Join { host: node_name(number) }));
    plan.split(knob("split", 2500), 2);
    plan.at(lost_at, Action::AssignRoles);
    // They return one by one, so that they do not elect each other before they learn of the recovery.
    for (host, back_at) in [(OWNER, lost_at + 3500), (FOLLOWERS[0], lost_at + 4800), (FOLLOWERS[1], heal_at)] {
        plan.stop(lost_at..back_at, host, Stop::Kill);
    }
    plan.at(0, Action::Script(script!(write_and_recover)));
    plan.ending.settling = millis(knob("settling", 3000));
    plan
}

async fn write_and_recover(mut client: Client) -> Result<(), Violation> {
    let is_upper = |id: &String| Part::of_hash(1, 2, key::hash_of(b"counter", id.as_bytes())).shard() == ShardId(1);
    let id = (0..1000).map(|number| format!("living-{number}")).find(is_upper).unwrap_or_default();
    let (path, lost_at) = (format!("/v1/entities/counter/{id}"), knob("lost", 6500));
    client.sleep_until(lost_at - 500).await;
    let written = client.send("POST", &format!("{path}/add"), &[], r#"{"by":1}"#).await;
    if !written.as_ref().is_ok_and(|written| written.status == 200) {
        return Err(Violation::new("progress", format!("{id} cannot be written: {written:?}")));
    }
    client.sleep_until(lost_at + knob("recover", 2500)).await;
    client.connect(admin_address(0));
    client.recover_offered().await;
    client.sleep_until(knob("heal", 12_000)).await;
    client.connect(gateway_address(0));
    client.replace_token(None);
    for _ in 0..20 {
        match client.send("GET", &path, &[], "").await {
            Ok(read) if read.status == 200 => return Ok(()),
            Ok(read) if read.status == 404 => return Err(Violation::new(KEEPS_HALF, format!("{id} is gone"))),
            _ => client.sleep(200).await,
        }
    }
    Err(Violation::new("liveness", format!("{id} cannot be read after the recovery")))
}

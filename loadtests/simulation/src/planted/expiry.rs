//! The directed plans in which permits expire across a failover and a split: while clocks step back and forth, and while calls are
//! pending. Times are in milliseconds since the clients began.

use berth_node::config::Config;
use futures_util::future::try_join_all;

use crate::client::Client;
use crate::client::permits::Holder;
use crate::cluster::{NODES, node_name};
use crate::history::Violation;
use crate::permit::{KEEPS_RESULTS, KIND, ON_TIME};
use crate::plan::directed::{knob, millis};
use crate::plan::{Action, OWNER, Plan, Stop};
use crate::{configure, script};

const HOLDERS: usize = 6;
/// All clocks are ahead by the life of the first permit for a moment, which is too short for its timer to notice.
const FIRST_LIFE: u64 = 1500;
const AHEAD_FROM: u64 = 600;
const AHEAD_UNTIL: u64 = 800;
/// Between these times, the clock of one node after another is set anew.
const STEPS_FROM: u64 = 2000;
const LAST: u64 = 6000;

/// The seed decides how wrong the clocks are, and when the owner fails and the shard splits.
pub(super) fn permits_expire(seed: u64) -> Plan {
    let mut plan = with_failover_and_split(seed);

    let set_clock = |node, millis: i64| Action::SetWallClock { host: node_name(node), offset_micros: 1000 * millis };
    // Any record would keep the shard's time ahead afterwards.
    plan.pause_clients(AHEAD_FROM / 2..AHEAD_UNTIL + 100);
    for node in 0..NODES {
        plan.at(AHEAD_FROM, set_clock(node, FIRST_LIFE.cast_signed()));
        plan.at(AHEAD_UNTIL, set_clock(node, 0));
        plan.at(LAST, set_clock(node, 0));
    }
    let error_max = knob("clocks", 400);
    for (step, at) in (STEPS_FROM..LAST).step_by(150).enumerate() {
        let error = draw(seed, at, 2 * error_max + 1).cast_signed() - error_max.cast_signed();
        plan.at(at, set_clock(step % NODES, error));
    }

    plan.at(0, Action::Script(script!(hold_permits)));
    plan
}

/// Permits make calls that outlast their time. The plan has payers too, because they bring the provider.
pub(super) fn permits_wait_for_calls(seed: u64) -> Plan {
    let mut plan = Plan { call_pause: Some(millis(1000)), ..with_failover_and_split(seed) };
    plan.ending.timeout = millis(30_000);
    plan.at(0, Action::Script(script!(pay_for_permits)));
    plan
}

fn with_failover_and_split(seed: u64) -> Plan {
    let mut plan = Plan { clients: 1, configure: Some(configure!(has_permits)), ..Plan::calm(seed, LAST) };
    plan.has_sessions = true;
    (plan.style.pause, plan.ending.quiet) = (millis(knob("pause", 120)), millis(500));
    plan.at(0, Action::AssignRoles);

    let fails_at = knob("fails", 2500 + draw(seed, 1, 2000));
    plan.stop(fails_at..fails_at + 300 + draw(seed, 2, 1100), OWNER, Stop::Kill);
    plan.split(knob("split", 2500 + draw(seed, 3, 3000)), 2);
    plan
}

fn draw(seed: u64, salt: u64, below: u64) -> u64 {
    (seed.wrapping_add(salt << 32).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 33) % below
}

fn has_permits(_: usize, config: &mut Config) {
    config.feed.kinds = vec![KIND.to_owned()];
}

async fn hold_permits(client: Client) -> Result<(), Violation> {
    let mut first = Holder::new(&client, HOLDERS);
    first.issue(FIRST_LIFE, None).await?;
    client.sleep_until(AHEAD_FROM + 20).await;
    if first.read().await? != Some(false) {
        return Err(Violation::new(
            ON_TIME,
            "a permit does not read as deleted when all clocks have passed it".to_owned(),
        ));
    }
    client.sleep_until(AHEAD_UNTIL + 20).await;
    first.read().await?;

    let holders: Vec<_> = (0..HOLDERS).map(|number| Holder::new(&client, number).work_until(LAST)).collect();
    try_join_all(holders).await.map(drop)
}

async fn pay_for_permits(client: Client) -> Result<(), Violation> {
    let holders: Vec<_> = (0..HOLDERS).map(|number| Holder::paying(&client, number).work_until(LAST)).collect();
    if try_join_all(holders).await?.iter().sum::<usize>() == 0 {
        return Err(Violation::new(KEEPS_RESULTS, "no result has come after its permit's time".to_owned()));
    }
    Ok(())
}

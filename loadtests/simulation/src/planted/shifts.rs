//! The directed plans of placement by load. Times are in milliseconds since the clients began.

use berth_node::config::Config;
use berth_node::shard::SYSTEM_SHARD;
use berth_shared::process::config::HumanDuration;

use crate::client::{Client, Style};
use crate::cluster::{admin_address, node_name};
use crate::history::Violation;
use crate::plan::directed::{after, knob, lose, millis};
use crate::plan::large::{Size, Trial};
use crate::plan::{Action, Plan, Stop, Traffic};
use crate::{configure, script};

/// With so many plans, the first ones are removed.
const PLANS_MIN: u64 = 126;

/// Twelve nodes get 30 % of their commands on four shards.
pub(super) fn skewed_load(seed: u64) -> Plan {
    twelve_nodes(seed, true)
}

/// Twelve nodes get their commands evenly, apart from chance.
pub(super) fn even_load(seed: u64) -> Plan {
    twelve_nodes(seed, false)
}

fn twelve_nodes(seed: u64, is_skewed: bool) -> Plan {
    let size = Size { nodes: 12, shards: knob("shards", 24) as u16 };
    let mut plan = Plan::large(seed, size, Trial::Balance { is_skewed });
    plan.large.iter_mut().for_each(|large| large.look_interval = millis(50));
    plan.style.retries_percent = 0;
    Plan { balances: true, configure: Some(configure!(a_second_for_a_minute)), ..plan }
}

fn a_second_for_a_minute(_: usize, config: &mut Config) {
    config.cluster.balance_after = HumanDuration::from_secs(3);
    config.cluster.balance_cpu_percent = Config::default().cluster.balance_cpu_percent;
}

/// A founder is killed before it has read the first plan. It returns when the others have shifted shards so often that they have
/// removed that plan. Then all nodes lose power.
pub(super) fn old_plans_are_removed(seed: u64) -> Plan {
    let (late, returns) = (node_name(2), knob("returns", 600_000));
    let mut plan = Plan::calm(seed, returns + 9000);
    (plan.balances, plan.are_slow_in_turn) = (true, true);
    (plan.shards, plan.replace_after) = (knob("shards", 8) as u16, millis(3000));
    (plan.clients, plan.style) = (2, Style { reads_percent: 90, ..plan.style });
    (plan.ending.settling, plan.ending.timeout) = (millis(5000), millis(30_000));
    plan.configure = Some(configure!(trims_every_second));
    plan.beginnings.push(after(0, lose(&late, Traffic::Raft(SYSTEM_SHARD), 10_000)));
    plan.stop(0..returns, &late, Stop::Kill);
    plan.at(returns - 2000, Action::Script(script!(has_many_plans)));
    (0..3).for_each(|number| plan.stop(returns + 8000..returns + 8500, &node_name(number), Stop::PowerCut));
    plan
}

fn trims_every_second(_: usize, config: &mut Config) {
    config.store.forced_trim_interval = Some(millis(1000));
}

async fn has_many_plans(mut client: Client) -> Result<(), Violation> {
    client.connect(admin_address(0));
    let view = client.send("GET", "/v1/cluster", &[], "").await.ok().and_then(|answer| answer.json());
    match view.and_then(|view| view["planEpoch"].as_u64()) {
        Some(epoch) if epoch >= PLANS_MIN => Ok(()),
        epoch => Err(Violation::new("old plans are removed", format!("the newest plan is only {epoch:?}"))),
    }
}

//! The directed plan for the bug of splits in the archive. The nodes archive to memory, and a script prunes and restores that.

use std::sync::Arc;
use std::time::Duration;

use berth_node::archive::{KeyFiles, Location, Request, Source, check_whole, maintain, restore_aside};
use berth_node::config::Config;
use berth_node::disk::SimulatedDisk;
use berth_node::entity::{EntityKey, Registry};
use berth_shared::ids::{ClusterId, ShardId};
use berth_shared::seam::Seams;
use berth_shared::seam::simulation::SplitStep;

use super::{Exposure, directed};
use crate::client::Client;
use crate::history::Violation;
use crate::plan::directed::{after, knob};
use crate::plan::{Action, OWNER, Plan, Stop, Trigger};
use crate::{configure, script};

const RESTORABLE: &str = "the archive restores every kept time";
const URL: &str = "memory://";
/// Enough counters to have one in each half.
const COUNTERS: usize = 6;
const ATTEMPTS_MAX: u32 = 10;

pub(in crate::planted) fn prune_ancestor_base() -> Exposure {
    (directed!(pruning_after_split), RESTORABLE)
}

/// The upper half takes a base after the split, while the lower half goes on with the one from before. The owner loses power
/// during the split, so the next one must archive the parent's last entries.
fn pruning_after_split(seed: u64) -> Plan {
    let mut plan = Plan { configure: Some(configure!(archived)), ..Plan::calm(seed, knob("heal", 2500)) };
    let steps = [SplitStep::Propose, SplitStep::Apply, SplitStep::Start, SplitStep::Release];
    if let Some(step) = steps.get(knob("step", 2) as usize) {
        let (host, delay) = (OWNER.to_owned(), knob("delay", 0));
        let stop = Action::Stop { host: host.clone(), how: Stop::PowerCut };
        plan.at(0, Action::AssignRoles);
        plan.on(100, Trigger::step(*step).by(OWNER), [after(delay, stop), after(delay + 500, Action::Start { host })]);
    }
    plan.split(knob("split", 1800), knob("to", 2) as u16);
    plan.at(0, Action::Script(script!(prune_and_restore)));
    plan
}

fn archived(_: usize, config: &mut Config) {
    config.archive.url = Some(URL.to_owned());
    config.archive.interval.0 = Duration::from_secs(1);
}

async fn prune_and_restore(mut client: Client) -> Result<(), Violation> {
    let seams = client.seams().clone();
    let checked = async {
        let archive = Location::open(URL, KeyFiles::default(), &seams).await?;
        let (mut times, rounds) = (Vec::new(), knob("rounds", 2));
        for round in 0..rounds {
            client.sleep_until(knob("first", 1500) + round * knob("every", 2500)).await;
            count(&mut client, round).await?;
            times.push(seams.clock.wall_micros());
        }
        client.sleep(knob("archived", 2500)).await;
        for (until_micros, events) in times.iter().copied().zip(1..) {
            let cluster = restore(&archive, until_micros, events, &seams).await?;
            if events == rounds {
                maintain(&archive, cluster, until_micros, Duration::ZERO).await?;
                restore(&archive, until_micros, events, &seams).await?;
            }
        }
        anyhow::Ok(())
    };
    checked.await.map_err(|error| Violation::new(RESTORABLE, format!("{error:#}")))
}

async fn count(client: &mut Client, round: u64) -> anyhow::Result<()> {
    let key = round.to_string();
    for counter in 0..COUNTERS {
        let path = format!("/v1/entities/counter/archived-{counter}/add");
        for attempt in 1.. {
            match client.send("POST", &path, &[("idempotency-key", &key)], r#"{"by":1}"#).await {
                Ok(answer) if answer.status == 200 => break,
                answer => anyhow::ensure!(attempt < ATTEMPTS_MAX, "{path} gets {answer:?}"),
            }
        }
    }
    Ok(())
}

/// Checks that all shards are restored with this many events of each counter. Returns the archived cluster.
async fn restore(archive: &Location, until_micros: u64, events: u64, seams: &Seams) -> anyhow::Result<ClusterId> {
    let source = Source::find(archive, Request { until_micros: Some(until_micros), ..Request::default() }).await?;
    let source = source.ok_or_else(|| anyhow::anyhow!("the archive is empty"))?;
    let (disk, kinds) = (SimulatedDisk::new(), Arc::new(Registry::all_examples()));
    let shards: Vec<ShardId> = (0..source.shards()).map(ShardId).collect();
    anyhow::ensure!(shards.len() > 1, "the archive has no split");
    let (store, restored) = restore_aside(&source, &shards, &disk, "aside", kinds, seams).await?;
    check_whole(&restored)?;
    for counter in 0..COUNTERS {
        let key = EntityKey::new("counter", &format!("archived-{counter}"))?;
        let found = store.events(source.shard_of(&key), &key, 0, 1000, 1 << 20)?.map_or(0, |page| page.events.len());
        anyhow::ensure!(found as u64 == events, "{} is restored with {found} events instead of {events}", key.as_str());
    }
    store.close().await?;
    source.cluster().parse().map_err(|_| anyhow::anyhow!("the folder {} is no cluster's", source.cluster()))
}

//! The directed plan for the bug of splits in the archive. The nodes archive to memory, and a script prunes and restores that.

use std::sync::Arc;
use std::time::Duration;

use berth_node::archive::{KeyFiles, Location, Request, Source, check_whole, maintain, restore_aside};
use berth_node::config::Config;
use berth_node::disk::SimulatedDisk;
use berth_node::entity::{EntityKey, Registry};
use berth_shared::ids::{ClusterId, ShardId};
use berth_shared::seam::Seams;

use super::{Exposure, directed};
use crate::client::Client;
use crate::history::Violation;
use crate::plan::directed::knob;
use crate::plan::{Action, Plan};
use crate::{configure, script};

const RESTORABLE: &str = "the archive restores every kept time";
const URL: &str = "memory://";
/// Enough counters to have one in each half.
const COUNTERS: usize = 6;

pub(in crate::planted) fn prune_ancestor_base() -> Exposure {
    (directed!(pruning_after_split), RESTORABLE)
}

/// The upper half takes a base after the split, while the lower half goes on with the one from before.
fn pruning_after_split(seed: u64) -> Plan {
    let mut plan = Plan { configure: Some(configure!(archived)), ..Plan::calm(seed, knob("heal", 2500)) };
    plan.split(knob("split", 1800), 2);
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
        let mut times = Vec::new();
        for (round, at) in [(1, knob("before", 1500)), (2, knob("after", 4000))] {
            client.sleep_until(at).await;
            count(&mut client, round).await?;
            times.push(seams.clock.wall_micros());
        }
        client.sleep(knob("archived", 2500)).await;
        restore(&archive, times[0], 1, &seams).await?;
        let cluster = restore(&archive, times[1], 2, &seams).await?;
        maintain(&archive, cluster, times[1], Duration::ZERO).await?;
        restore(&archive, times[1], 2, &seams).await.map(drop)
    };
    checked.await.map_err(|error| Violation::new(RESTORABLE, format!("{error:#}")))
}

async fn count(client: &mut Client, round: usize) -> anyhow::Result<()> {
    let key = round.to_string();
    for counter in 0..COUNTERS {
        let path = format!("/v1/entities/counter/archived-{counter}/add");
        let answer = client.send("POST", &path, &[("idempotency-key", &key)], r#"{"by":1}"#).await;
        anyhow::ensure!(answer.as_ref().is_ok_and(|answer| answer.status == 200), "{path} gets {answer:?}");
    }
    Ok(())
}

/// Checks that both halves are restored with this many events of each counter. Returns the archived cluster.
async fn restore(archive: &Location, until_micros: u64, events: usize, seams: &Seams) -> anyhow::Result<ClusterId> {
    let source = Source::find(archive, Request { until_micros: Some(until_micros), ..Request::default() }).await?;
    let source = source.ok_or_else(|| anyhow::anyhow!("the archive is empty"))?;
    let (disk, kinds) = (SimulatedDisk::new(), Arc::new(Registry::all_examples()));
    let (store, restored) = restore_aside(&source, &[ShardId(0), ShardId(1)], &disk, "aside", kinds, seams).await?;
    check_whole(&restored)?;
    for counter in 0..COUNTERS {
        let key = EntityKey::new("counter", &format!("archived-{counter}"))?;
        let found = store.events(source.shard_of(&key), &key, 0, 10, 1 << 20)?.map_or(0, |page| page.events.len());
        anyhow::ensure!(found == events, "{} is restored with {found} events instead of {events}", key.as_str());
    }
    store.close().await?;
    source.cluster().parse().map_err(|_| anyhow::anyhow!("the folder {} is no cluster's", source.cluster()))
}

//! The directed plans in which sessions are forgotten and their ids are used again, across a failover and a split. The nodes archive to
//! memory, and a script restores that beside the cluster. Times are in milliseconds since the clients began.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use berth_node::archive::{KeyFiles, Location, Request, Source, check_whole, restore_aside};
use berth_node::config::Config;
use berth_node::disk::SimulatedDisk;
use berth_node::entity::{EntityKey, Registry};
use berth_node::record::RowSort;
use berth_node::shard::state::agenda::Floor;
use berth_shared::ids::ShardId;
use berth_shared::seam::Seams;
use serde_json::Value;

use crate::client::Client;
use crate::client::sessions::Known;
use crate::history::Violation;
use crate::plan::directed::{knob, millis};
use crate::plan::{Action, OWNER, Plan, Stop};
use crate::session::{CHILD_KIND, KIND, RESTORED, Session, Site};
use crate::{configure, script};

const URL: &str = "memory://";
/// The users go on until this time.
const LAST: u64 = 5000;
/// A time that is restored. The archive has its first bases by then.
const EARLIER: u64 = 1400;
/// Time for the archive to get the last writes.
const ARCHIVED: u64 = 1200;

pub(super) fn sessions_are_forgotten(seed: u64) -> Plan {
    let mut plan = Plan { configure: Some(configure!(forgets)), ..with_faults(seed) };
    plan.at(0, Action::Script(script!(use_sessions)));
    plan
}

/// The sessions are children, which their parents create and change too.
pub(super) fn children_are_forgotten(seed: u64) -> Plan {
    let mut plan = Plan { configure: Some(configure!(forgets_children)), ..with_faults(seed) };
    plan.at(0, Action::Script(script!(use_children)));
    plan
}

/// The seed decides when the owner fails, how, for how long, and whether the split comes before or after that.
fn with_faults(seed: u64) -> Plan {
    let draw =
        |salt: u64, below: u64| (seed.wrapping_add(salt << 32).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 33) % below;
    let mut plan = Plan { clients: 1, ..Plan::calm(seed, LAST) };
    plan.has_sessions = true;
    (plan.style.pause, plan.ending.quiet) = (millis(knob("pause", 120)), millis(500));

    let (fails_at, lasts) = (knob("fails", 1500 + draw(1, 2000)), 300 + draw(2, 1100));
    plan.at(0, Action::AssignRoles);
    plan.stop(fails_at..fails_at + lasts, OWNER, if draw(3, 2) == 0 { Stop::Kill } else { Stop::PowerCut });
    plan.split(knob("split", 1500 + draw(4, 3000)), 2);
    plan
}

fn forgets(_: usize, config: &mut Config) {
    config.feed.kinds = vec![KIND.to_owned()];
    config.feed.keep.0 = Duration::ZERO;
    config.store.forced_trim_interval = Some(millis(200));
    config.store.forced_comparison_interval = Some(millis(2000));
    config.archive.url = Some(URL.to_owned());
    config.archive.interval.0 = millis(400);
}

fn forgets_children(node: usize, config: &mut Config) {
    forgets(node, config);
    config.feed.kinds = vec![CHILD_KIND.to_owned()];
}

async fn use_sessions(client: Client) -> Result<(), Violation> {
    use_and_restore(client, KIND).await
}

async fn use_children(client: Client) -> Result<(), Violation> {
    use_and_restore(client, CHILD_KIND).await
}

async fn use_and_restore(client: Client, kind: &'static str) -> Result<(), Violation> {
    let seams = client.seams().clone();
    let earlier_micros = seams.clock.wall_micros() + EARLIER * 1000;
    let known = Box::pin(client.use_sessions(kind, LAST)).await?;
    client.sleep(ARCHIVED).await;

    for until_micros in [Some(earlier_micros), None] {
        let restored = Box::pin(restore(&known, until_micros, &seams)).await;
        restored.map_err(|error| Violation::new(RESTORED, format!("at {until_micros:?}: {error:#}")))?;
    }
    Ok(())
}

/// Checks that no erased token returns. The latest time must also have each id at its version, or else a floor above that.
async fn restore(known: &[Known], until_micros: Option<u64>, seams: &Seams) -> anyhow::Result<()> {
    let archive = Location::open(URL, KeyFiles::default(), seams).await?;
    let source = Source::find(&archive, Request { until_micros, ..Request::default() }).await?;
    let source = source.context("the archive is empty")?;
    let kinds = Registry::all_examples().add(Session::<false>)?.add(Site)?.add(Session::<true>)?;
    let (disk, kinds) = (SimulatedDisk::new(), Arc::new(kinds));
    let shards: Vec<ShardId> = (0..source.shards()).map(ShardId).collect();
    let (store, restored) = restore_aside(&source, &shards, &disk, "aside", kinds, seams).await?;
    check_whole(&restored)?;

    for known in known {
        let key = EntityKey::new(known.kind, &known.id)?;
        let shard = source.shard_of(&key);
        let events = store.events(shard, &key, 0, 1000, 1 << 20)?.map_or_default(|page| page.events);
        for event in &events {
            let token = serde_json::from_slice::<Value>(&event.data)?["token"].as_u64();
            ensure!(token.is_none_or(|token| token > known.erased_token), "{known:?} has {event:?} again");
        }

        let floors = store.agenda(shard, RowSort::Floor.prefix(), &[], 1)?;
        let floor = floors.first().and_then(|(key, row)| Floor::read(key, row)).unwrap_or_default().1;
        let is_current = match events.last() {
            Some(last) => last.version == known.version,
            None => known.tokens.is_empty() && floor.version >= known.version,
        };
        ensure!(is_current || until_micros.is_some(), "{known:?} is restored with {events:?} and {floor:?}");
    }
    store.close().await?;
    Ok(())
}

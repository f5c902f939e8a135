//! Connects the archive's timelines with the rest of the node: with the system shard, with gossip, and with the gate for calls and
//! consumer groups.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Notify;

use berth_shared::seam::Seams;

use crate::archive::writer::{Record, Register, Standing};
use crate::cluster::membership::ArchiveGossip;
use crate::cluster::system::{self, Timelines};
use crate::links::Links;
use crate::shard::messaging::calls::{CallGate, Passage};
use crate::shard::table::ShardTable;

const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// Calls and groups wait this long for the archive's answer, from when the node first owns a shard.
const UNDECIDED_MAX: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct SystemRegister {
    pub(crate) shard_table: Arc<ShardTable>,
    pub(crate) seams: Seams,
}

impl Register for SystemRegister {
    fn read(&self) -> BoxFuture<'_, Option<Record>> {
        Box::pin(async move {
            let hosted = self.shard_table.system()?;
            if !hosted.group.confirm(hosted.group.term()?).await {
                return None;
            }

            let applied = system::applied_timelines(&hosted.shard).await;
            let Timelines { ids, incarnation, is_held } =
                applied.inspect_err(|error| tracing::error!("{error}")).ok()?;
            Some(Record { timelines: ids, incarnation, is_held })
        })
    }

    fn write(&self, record: Record) -> BoxFuture<'_, Option<()>> {
        Box::pin(async move {
            let hosted = self.shard_table.system()?;
            let timelines =
                Timelines { ids: record.timelines, incarnation: record.incarnation, is_held: record.is_held };
            let recorded =
                system::record_timelines(&timelines, &hosted.mailbox, &hosted.shard.registry(), &self.seams).await;
            recorded.inspect_err(|error| tracing::info!("the archive's timeline is not committed yet: {error}")).ok()
        })
    }
}

/// Exchanges the cluster's standing with the other nodes, and sets the gate by it.
pub(crate) async fn share(
    links: Links,
    standing: Arc<Standing>,
    gate: CallGate,
    archive_facts: Arc<Mutex<ArchiveGossip>>,
    facts_changed: Arc<Notify>,
    seams: Seams,
) {
    let mut owns_since = None;
    loop {
        let (members, own) = (links.gossip.members().borrow().clone(), standing.text());
        for other in members.iter().filter(|other| other.node != links.node && other.facts.archive.timeline != own) {
            standing.hear(&other.facts.archive.timeline);
        }

        let text = standing.text();
        if std::mem::replace(&mut archive_facts.lock().timeline, text.clone()) != text {
            facts_changed.notify_one();
        }

        let now = seams.clock.now();
        if owns_since.is_none() && links.shard_table.all().iter().any(|hosted| hosted.group.term().is_some()) {
            owns_since = Some(now);
        }
        let has_waited = owns_since.is_some_and(|since| now.since(since) >= UNDECIDED_MAX);
        if let Some(is_held) = standing.is_held().or(has_waited.then_some(false)) {
            gate.set(if is_held { Passage::Held } else { Passage::Open });
        }
        seams.spawner.timeout(LOOK_INTERVAL, standing.changed()).await;
    }
}

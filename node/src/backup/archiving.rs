//! Starts the writer of the archive, and connects it with gossip.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

use berth_shared::seam::Seams;

use crate::archive::writer::{self, Parts, Unarchived};
use crate::archive::{Activity, Lag};
use crate::cluster::membership::ArchiveGossip;
use crate::error::Error;
use crate::links::Links;

/// Interval between exchanges with gossip.
const GOSSIP_INTERVAL: Duration = Duration::from_millis(250);
/// The gossiped time is rounded down to a multiple of this, so that it seldom changes.
const WHOLE_STEP_MICROS: u64 = 15 * 1_000_000;

/// A running writer.
#[derive(Debug)]
pub(crate) struct Archiving {
    stop: DropGuard,
    task: JoinHandle<Result<(), Unarchived>>,
}

impl Archiving {
    /// Archives the shards that this node owns.
    pub(crate) fn start(parts: Parts) -> Self {
        let (spawner, stop) = (parts.seams.spawner, CancellationToken::new());
        Self { task: spawner.spawn(writer::run(parts, stop.clone())), stop: stop.drop_guard() }
    }

    /// Ends the writer after its last round.
    pub(crate) async fn finish(self) -> Result<(), Error> {
        drop(self.stop);
        Ok(self.task.await.map_err(|_| Error::Panicked)??)
    }
}

/// Tells the other nodes whether this one writes and how far it is archived, and learns the same of them. The lag of their shards
/// is needed because the storage may be away when this node comes to own one.
pub(crate) async fn gossip(
    links: Links,
    lag: Arc<Lag>,
    activity: Arc<Activity>,
    archive_facts: Arc<Mutex<ArchiveGossip>>,
    facts_changed: Arc<Notify>,
    seams: Seams,
) {
    loop {
        let members = links.gossip.members().borrow().clone();
        let others = || members.iter().filter(|other| other.node != links.node && other.suspected.is_none());
        let owners = others().filter(|other| !other.facts.led.is_empty()).map(|other| other.node).collect();
        activity.heard(others().any(|other| other.facts.archive.writes), owners);
        for facts in others().map(|other| &other.facts).filter(|facts| facts.archive.whole_micros > 0) {
            facts.led.iter().for_each(|(shard, _)| lag.read(*shard, facts.archive.whole_micros));
        }
        let whole_micros = seams.clock.wall_micros().saturating_sub(lag.at_most().as_micros() as u64);
        let writes = activity.writes(seams.clock.now());
        let wrote = {
            let mut facts = archive_facts.lock();
            facts.whole_micros = whole_micros - whole_micros % WHOLE_STEP_MICROS;
            std::mem::replace(&mut facts.writes, writes)
        };
        if writes && !wrote {
            facts_changed.notify_one();
        }
        seams.spawner.sleep(GOSSIP_INTERVAL).await;
    }
}

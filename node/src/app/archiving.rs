//! Starts the writer of the archive, and connects it with gossip.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

use berth_shared::seam::Seams;

use super::Error;
use super::archive::Archives;
use super::context::NodeContext;
use super::stages::{Node, Stage};
use crate::archive::writer::{Parts, Unarchived, Writer};
use crate::archive::{Activity, Lag};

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

impl Node {
    /// Archives the shards that this node owns.
    pub(crate) fn archive(&self, context: &Arc<NodeContext>, archives: &Archives) -> Option<Archiving> {
        let archive = archives.written.clone()?;
        let founded = archives.started.filter(|_| context.identity.record().is_some());
        // By a clock that is far ahead, history would be pruned early.
        let seams = crate::health::clocks::corrected(&self.seams, &context.clock);
        let lag = Arc::new(Lag::new(context.shard_table.clone(), founded, seams.clone()));
        let activity = Arc::new(Activity::default());
        crate::health::observe::archive(&self.metrics, &lag);
        context.notices.of_archive(&lag);
        self.while_running(gossip(context.clone(), lag.clone(), activity.clone(), self.stage.clone(), seams.clone()));
        let writer = Writer::new(Parts {
            archive,
            cluster: context.cluster,
            node: context.identity.node,
            journal: context.journal.clone(),
            store: context.store.clone(),
            shard_table: context.shard_table.clone(),
            lag,
            activity,
            key_lifetime: self.config.shard.key_lifetime.0,
            interval: self.config.archive.interval.0,
            keep: self.config.archive.keep.0,
            seams,
        });
        let stop = CancellationToken::new();
        Some(Archiving { task: self.seams.spawner.spawn(writer.run(stop.clone())), stop: stop.drop_guard() })
    }
}

impl Archiving {
    /// Ends the writer after its last round.
    pub(crate) async fn finish(self) -> Result<(), Error> {
        drop(self.stop);
        Ok(self.task.await.map_err(|_| Error::Panicked)??)
    }
}

/// Tells the other nodes whether this one writes and how far it is archived, and learns the same of them. The lag of their shards
/// is needed because the storage may be away when this node comes to own one.
async fn gossip(
    context: Arc<NodeContext>,
    lag: Arc<Lag>,
    activity: Arc<Activity>,
    stage: watch::Sender<Stage>,
    seams: Seams,
) {
    loop {
        let members = context.gossip.members().borrow().clone();
        let others = || members.iter().filter(|other| other.node != context.identity.node && other.suspected.is_none());
        let owners = others().filter(|other| !other.facts.led.is_empty()).map(|other| other.node).collect();
        activity.heard(others().any(|other| other.facts.archive.writes), owners);
        for facts in others().map(|other| &other.facts).filter(|facts| facts.archive.whole_micros > 0) {
            facts.led.iter().for_each(|(shard, _)| lag.read(*shard, facts.archive.whole_micros));
        }
        let whole_micros = seams.clock.wall_micros().saturating_sub(lag.at_most().as_micros() as u64);
        let writes = activity.writes(seams.clock.now());
        let wrote = {
            let mut facts = context.archive_facts.lock();
            facts.whole_micros = whole_micros - whole_micros % WHOLE_STEP_MICROS;
            std::mem::replace(&mut facts.writes, writes)
        };
        if writes && !wrote {
            // Wakes the announcer, which watches the stage.
            stage.send_modify(|_| {});
        }
        seams.spawner.sleep(GOSSIP_INTERVAL).await;
    }
}

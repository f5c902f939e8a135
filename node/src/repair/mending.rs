//! Finishes a repair while the node runs: it wakes dormant replicas, deletes the damaged files once they are not needed, and tells
//! operators what is still missing.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;

use berth_shared::ids::{LogId, NodeId, ShardId};
use berth_shared::protocol::peer::{self, Class};
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::Seams;
use berth_shared::views::report::NodeReport;

use super::history::History;
use super::majority::Majorities;
use crate::disk::Disk;
use crate::health::disk_faults::{DiskFaults, Fault};
use crate::health::gather::Gatherer;
use crate::kept;
use crate::links::Links;
use crate::raft::PeerGate;
use crate::recovery::survey::{ShardName, UnsplitHolding};
use crate::replicas::Replicas;
use crate::shard::SYSTEM_SHARD;
use crate::transport::wire::NodeRequest;

const INTERVAL: Duration = Duration::from_millis(500);
/// Rounds in which a node that has just started finds the others, and owners are elected.
const STARTING_ROUNDS: u64 = 10;
/// Time limit for another node's answer.
const ANSWER_MAX: TimeLimit = TimeLimit::from_secs(1).plus_trips(2);
/// Limit on the shards that a notice names.
const NAMED_MAX: usize = 16;

pub(crate) struct Mending {
    pub(crate) links: Links,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) gate: Arc<PeerGate>,
    pub(crate) gatherer: Gatherer,
    pub(crate) faults: Arc<DiskFaults>,
    pub(crate) history: History,
    pub(crate) disk: Weak<dyn Disk>,
    pub(crate) admin_url: String,
    pub(crate) seams: Seams,
}

impl Mending {
    /// Runs until dropped.
    pub(crate) async fn run(mut self) {
        let kept = self.on_disk(kept::files).await;
        self.faults.set_keeps_files(kept.is_ok_and(|names| !names.is_empty()));
        loop {
            if self.is_damaged() {
                self.mend().await;
            }
            self.replicas.has_dropped_data.notified().await;
        }
    }

    /// A replica below its vote floor may be all that shows an interrupted repair. But on an older copy of the disk, whole replicas
    /// get floors too, and [`super::confirming`] waits for those.
    fn is_damaged(&self) -> bool {
        let is_below_floor = self.links.hosted().any(|hosted| hosted.group.status().is_below_floor);
        let is_older_copy = self.gate.confirmed().is_some();

        (is_below_floor && !is_older_copy) || self.awaits_majority() || !self.replicas.dormant().is_empty()
    }

    fn awaits_majority(&self) -> bool {
        self.faults.keeps_files() || self.history.forgotten_below == History::ALL_SHARDS
    }

    async fn mend(&mut self) {
        let mut majorities = Majorities::default();
        for round in 0_u64.. {
            let dormant = self.replicas.dormant();
            let behind = self.links.hosted().filter(|hosted| hosted.group.status().is_below_floor);
            let lacking: BTreeSet<ShardId> =
                behind.map(|hosted| hosted.shard.id()).chain(dormant.keys().copied()).collect();
            let awaits_majority = self.awaits_majority();
            if lacking.is_empty() && !awaits_majority {
                if round > 0 {
                    tracing::info!("the repair of this node's files is complete");
                }
                break;
            }
            self.wake(&dormant).await;
            let reports = self.gatherer.gather_from(self.seams.time(ANSWER_MAX), |_| true).await.reports;
            let (shards, safe) = (self.shards(&reports, &lacking), majorities.safe(&reports));
            if round < STARTING_ROUNDS && !shards.is_subset(&safe) {
                let looking = "its files were damaged, and it is looking for sound replicas";
                self.faults.set(Fault::Repairing, Some(looking.to_owned()));
            } else {
                self.report(&lacking, &shards, &safe);
            }
            if awaits_majority
                && shards.is_subset(&safe)
                && let Err(error) = self.finish(&shards).await
            {
                tracing::error!(%error, "cannot delete the damaged files");
            }
            self.seams.spawner.sleep(INTERVAL).await;
        }
        self.faults.set(Fault::Repairing, None);
        self.faults.set(Fault::NoSoundCopy, None);
        self.faults.set(Fault::NoRoomForRepair, None);
    }

    /// A log that is at least as far as a dormant replica's has all its committed entries, so that replica may drop its own.
    async fn wake(&self, dormant: &BTreeMap<ShardId, Option<LogId>>) {
        if dormant.is_empty() {
            return;
        }
        let request = NodeRequest::Holdings { shards: dormant.keys().copied().collect() };
        let answers = join_all(self.links.peers.connected().into_iter().map(|node| self.ask(node, &request))).await;
        let holdings = answers.into_iter().flatten().flatten();
        let covering = holdings.filter(|(shard, last, ..)| dormant.get(shard).is_some_and(|ours| Some(*last) >= *ours));
        for shard in covering.map(|(shard, ..)| shard).collect::<BTreeSet<_>>() {
            if let Err(error) = self.replicas.wake(shard).await {
                tracing::error!(%shard, "cannot rebuild a replica: {error}");
            }
        }
    }

    async fn ask(&self, node: NodeId, request: &NodeRequest<'_>) -> Option<Vec<UnsplitHolding>> {
        let deadline = self.seams.clock.now() + self.seams.time(ANSWER_MAX);
        let answer = self.links.peers.call(node, Class::Control, peer::encode(request).ok()?, deadline).await.ok()?;
        peer::decode(&answer).ok()
    }

    /// All shards of the cluster, because damaged files no longer tell which of them they had.
    fn shards(&self, reports: &[NodeReport], lacking: &BTreeSet<ShardId>) -> BTreeSet<ShardId> {
        let existing = self.links.gossip.members().borrow().existing(self.links.shard_table.founded());
        let reported = reports.iter().flat_map(|report| &report.replicas).map(|replica| replica.shard);
        existing.shards().chain(reported).chain(lacking.iter().copied()).chain([SYSTEM_SHARD]).collect()
    }

    async fn finish(&mut self, shards: &BTreeSet<ShardId>) -> io::Result<()> {
        if self.history.forgotten_below == History::ALL_SHARDS {
            let mut history = self.history.clone();
            history.forgotten_below = shards.range(..SYSTEM_SHARD).next_back().map_or(1, |last| last.0 + 1);
            self.history = self.on_disk(move |disk| history.write(disk).map(|()| history)).await?;
            self.replicas.set_forgotten_below(self.history.forgotten_below);
        }
        self.on_disk(|disk| kept::files(disk)?.iter().try_for_each(|name| disk.remove(name))).await?;
        tracing::info!("every shard has a sound majority, so no damaged files are kept");
        self.faults.set_keeps_files(false);
        Ok(())
    }

    fn report(&self, lacking: &BTreeSet<ShardId>, shards: &BTreeSet<ShardId>, safe: &BTreeSet<ShardId>) {
        let rebuilt = listed(lacking.intersection(safe));
        let rebuilding = rebuilt
            .map(|shards| format!("its files were damaged, and other nodes are rebuilding its replica of {shards}"));
        self.faults.set(Fault::Repairing, rebuilding);
        let concerned = if self.faults.keeps_files() || lacking.is_empty() { shards } else { lacking };
        let left_out = self.replicas.left_out();
        let (too_large, lost): (Vec<_>, Vec<_>) =
            concerned.difference(safe).partition(|shard| left_out.contains(shard));
        let without_room = listed(too_large.into_iter()).map(|shards| {
            format!(
                "its files were damaged, and its disk has no room to repair {shards}. Enlarge the disk, so that it has as \
                 much free space as the node's files take, and restart the node. Delete none of them, because they may be the \
                 last copy"
            )
        });
        self.faults.set(Fault::NoRoomForRepair, without_room);
        let waiting = listed(lost.into_iter()).map(|shards| {
            format!(
                "its files were damaged, and it keeps all of them, because no sound majority has {shards}. Start any missing \
                 nodes. If this stays, copy the data directory, and see what `berth recover --url {}` can continue. The \
                 rest needs a restore from the archive; the runbook \"A damaged disk\" has the steps",
                self.admin_url
            )
        });
        self.faults.set(Fault::NoSoundCopy, waiting);
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Disk) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let disk = self.disk.clone();
        self.seams.spawner.blocking(move || work(&*disk.upgrade().ok_or(io::ErrorKind::NotFound)?)).await
    }
}

/// `None` if there are no shards.
fn listed<'a>(mut shards: impl Iterator<Item = &'a ShardId>) -> Option<String> {
    let named: Vec<String> = shards.by_ref().take(NAMED_MAX).map(|shard| ShardName(*shard).to_string()).collect();
    match shards.count() {
        0 => (!named.is_empty()).then(|| named.join(", ")),
        more => Some(format!("{} and {more} more", named.join(", "))),
    }
}

//! Tracks all long work of a node, for its reports. It only reads the counts that the work keeps, so no work waits for it.

mod indexes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use berth_shared::ids::{SYSTEM_SHARD, ShardId};
use berth_shared::progress::{Count, Meters, Progress, Subject, Tracker, Unit, Work};
use berth_shared::seam::Seams;
use parking_lot::Mutex;

use crate::cluster::reconcile::Moves;
use crate::lifecycle::standing::Standing;
use crate::shard::derived::Definitions;
use crate::store::Store;
use indexes::Indexes;

const INTERVAL: Duration = Duration::from_millis(500);

/// The node's long work, as of the last look.
#[derive(Debug, Default)]
pub(crate) struct Board {
    pub(crate) restores: Meters,
    tracked: Mutex<Vec<Progress>>,
}

/// The parts of a node that have long work.
pub(crate) struct Sources {
    pub(crate) board: Arc<Board>,
    pub(crate) standing: Arc<Standing>,
    pub(crate) moves: Arc<Moves>,
    pub(crate) store: Store,
    /// The program's own. Those of deployments share their activity.
    pub(crate) definitions: Arc<Definitions>,
    pub(crate) seams: Seams,
}

/// Counts work of which only the rest is known. The total is the largest rest since there was none.
#[derive(Default)]
struct Countdown(u64);

impl Board {
    /// Findings depend on whether a restore runs, so that part does not wait for the next look.
    pub(crate) fn all(&self) -> Vec<Progress> {
        let (mut all, restores) = (self.tracked.lock().clone(), self.restores.counts());
        all.retain(|progress| !progress.is_restore() || !restores.is_empty());
        if !all.iter().any(Progress::is_restore) {
            all.extend(restores.into_iter().map(Count::progress));
        }
        all
    }
}

impl Sources {
    /// Runs until dropped.
    pub(crate) async fn track(self) {
        let indexes = Indexes::new(&self.standing.links.shard_table, &self.store, &self.definitions, &self.seams);
        let (mut trackers, mut replicas) = (BTreeMap::<Subject, Tracker>::new(), <(Countdown, Countdown)>::default());
        let look = async {
            loop {
                let (mut counts, now) = (self.board.restores.counts(), self.seams.clock.now());
                counts.extend(self.replicas(&mut replicas));
                counts.extend(self.copies());
                counts.extend(indexes.count());
                counts.extend(self.store.rewrites());

                trackers.retain(|subject, _| counts.iter().any(|count| count.subject == *subject));
                let track = |count: Count| trackers.entry(count.subject).or_default().track(count, now);
                *self.board.tracked.lock() = counts.into_iter().map(track).collect();
                self.seams.spawner.sleep(INTERVAL).await;
            }
        };
        tokio::join!(biased; look, indexes.count_totals());
    }

    /// The replicas that are still to leave a draining node, or to arrive at any other. The small system shard does not count.
    fn replicas(&self, (leaving, arriving): &mut (Countdown, Countdown)) -> Option<Count> {
        let links = &self.standing.links;
        if self.standing.leaves.load(Ordering::Relaxed) {
            // A replaced replica is deleted only some seconds later, and may hear nothing after the joint configuration.
            let statuses = links.shard_table.all().into_iter().map(|hosted| hosted.group.status());
            let needed = statuses.filter(|status| status.voters.contains(&links.node) && !status.is_joint);
            return leaving.count(Work::Drain, needed.count());
        }

        let votes = |shard: &ShardId| {
            links.shard_table.any(*shard).is_some_and(|hosted| hosted.group.status().voters.contains(&links.node))
        };
        let mut lacking = links.plans.newest()?.hosted_by(links.node);
        lacking.retain(|shard| *shard != SYSTEM_SHARD && !votes(shard));
        if !lacking.is_empty() {
            // A plan names the halves of a split before they exist.
            let existing = links.gossip.members().borrow().existing(links.shard_table.founded());
            lacking.retain(|shard| existing.part(*shard).is_some());
        }
        arriving.count(Work::Receive, lacking.len())
    }

    /// The snapshots that this node sends, and the logs that new replicas get in place of one or after it.
    fn copies(&self) -> Vec<Count> {
        let mut copies = self.standing.groups.snapshots_sent();
        copies.retain(|count| count.subject.copy.is_some_and(|(shard, _)| shard != SYSTEM_SHARD));
        if self.moves.is_empty() {
            return copies;
        }

        let sent: BTreeSet<_> = copies.iter().filter_map(|count| count.subject.copy).collect();
        let logs = self.standing.links.shard_table.all().into_iter().filter_map(|hosted| {
            let shard = hosted.shard.id();
            let target = self.moves.current(shard).filter(|current| current.step == "catch-up")?.target;
            let observed = hosted.group.observe().filter(|_| !sent.contains(&(shard, target)))?;
            // Without any entry, the copy still waits for its turn.
            let matched = observed.followers.get(&target)?.matched.filter(|matched| *matched > 0)?;
            Some(Count::of_copy(shard, target, Unit::Entries, (matched, Some(observed.last))))
        });
        copies.extend(logs);
        copies
    }
}

impl Countdown {
    fn count(&mut self, work: Work, left: usize) -> Option<Count> {
        let left = left as u64;
        self.0 = if left == 0 { 0 } else { self.0.max(left) };
        (left > 0).then(|| work.count(Unit::Replicas, self.0 - left, Some(self.0)))
    }
}

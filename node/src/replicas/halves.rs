//! Opens the upper halves of splits: those that this node has founded (rule S5), and blank ones for splits that it has missed
//! (rule S7). Also decides whether another replica is in the way of one (rule S8).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use berth_shared::ids::{ReplicaId, ShardId};
use berth_shared::part::Part;
use berth_shared::planted::{self, Bug};
use berth_shared::seam::simulation::{self, SplitStep};

use super::{Parts, Replicas};
use crate::error::Error;
use crate::journal::Journal;
use crate::raft::NewHalf;
use crate::store::Store;

/// Interval between attempts to open a replica that has to wait for another one.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The same for a new half whose shard is claimed by an operation that will find it reserved.
const CLAIM_INTERVAL: Duration = Duration::from_millis(1);

impl Replicas {
    /// Starts the task that opens upper halves, until [`Self::close`]. Call it before any replica is opened, because that may
    /// apply a split.
    pub(crate) fn follow_splits(self: &Arc<Self>) {
        self.parts.seams.spawner.spawn(self.clone().open_halves());
    }

    async fn open_halves(self: Arc<Self>) {
        let (halves, spawner) = (self.parts.groups.halves(), self.parts.seams.spawner);
        loop {
            for half in halves.take_founded() {
                spawner.spawn(self.clone().open_founded(half));
            }
            for shard in halves.take_in_the_way() {
                if let Err(error) = Box::pin(self.discard_blank(shard)).await {
                    tracing::error!(%shard, "cannot delete a blank replica that is in the way of a split: {error}");
                }
            }
            let mut waiting = false;
            let deferred: Vec<ShardId> = self.deferred.lock().iter().copied().collect();
            for shard in deferred.into_iter().chain(halves.missed()) {
                match Box::pin(self.open_blank(shard)).await {
                    Ok(is_settled) => waiting |= !is_settled,
                    Err(error) => tracing::error!(%shard, "cannot open the upper half of a split: {error}"),
                }
            }
            tokio::select! {
                biased;
                () = self.closed.cancelled() => return,
                () = halves.changed() => {}
                () = self.has_deferred.notified() => {}
                () = spawner.sleep(RETRY_INTERVAL), if waiting => {}
            }
        }
    }

    /// A half that is not opened here, because the node stops, is opened or founded again at the next start.
    async fn open_founded(self: Arc<Self>, half: NewHalf) {
        let Parts { groups, journal, seams, .. } = &self.parts;
        let shard = half.shard.clone();
        let _claim = loop {
            match self.claim(shard.id()) {
                Some(claim) => break claim,
                None if self.closed.is_cancelled() => return,
                None => seams.spawner.sleep(CLAIM_INTERVAL).await,
            }
        };
        match groups.start_half(half, journal.clone()).await {
            Ok(group) => {
                tracing::info!(part = %shard.part(), "the upper half of a split has started");
                self.host(shard, group);
            }
            // A failed store or journal ends the process. A dormant half is opened when it is woken.
            Err(error) => tracing::error!(shard = %shard.id(), "cannot start the upper half of a split: {error}"),
        }
    }

    /// Opens a replica that is deferred, or that its group expects here although this node has never had it. Returns false if
    /// that has to be tried again.
    async fn open_blank(&self, shard: ShardId) -> Result<bool, Error> {
        let Parts { node, groups, journal, .. } = &self.parts;
        let missed = self.parent_of_missed(shard);
        if self.hosted(shard).is_some() || (missed.is_none() && !self.deferred.lock().contains(&shard)) {
            self.deferred.lock().remove(&shard);
            groups.halves().dismiss(shard);
            return Ok(true);
        }
        if self.must_wait(shard) {
            return Ok(false);
        }
        let Some(_claim) = self.claim(shard) else { return Ok(false) };
        // Checked again under the claim.
        if let Some(parent) = self.parent_of_missed(shard) {
            tracing::info!(%shard, %parent, "opening a blank replica: this node has missed the split that created it");
            simulation::reach(SplitStep::OpenMissed, parent);
            journal.create_replica(shard, ReplicaId(node.0)).await.map_err(Error::Repair)?;
        }
        self.deferred.lock().remove(&shard);
        if journal.shards().contains(&shard) {
            self.open_claimed(shard, &[], false).await?;
        }
        Ok(true)
    }

    /// Deletes the replica of `shard` if it is blank. A half with data goes once a quorum confirms that a recovered ancestor holds
    /// its keys, but a blank one belongs to no incarnation, and would keep that ancestor from splitting for ever.
    async fn discard_blank(&self, shard: ShardId) -> Result<(), Error> {
        let Parts { groups, journal, store, .. } = &self.parts;
        let is_blank = || journal.log_state(shard).last.is_none() && !is_stored(store, shard);
        let Some(_claim) = self.claim(shard) else { return Ok(()) };
        if !is_blank() || groups.halves().is_founding(shard) {
            return Ok(());
        }
        if let Some(hosted) = self.hosted(shard) {
            self.stop(&hosted).await;
        }
        // Its group may have written to it until now.
        if !is_blank() {
            return self.open_claimed(shard, &[], false).await;
        }
        tracing::warn!(%shard, "deleting a blank replica: its keys were recovered from before its split");
        self.deferred.lock().remove(&shard);
        Ok(crate::replica_files::delete_replica(journal, store, shard).await?)
    }

    /// The part that has split into `shard`, if its group counts on this node and the journal has never known it. A replica that
    /// was deleted here is a lost one instead, and its owner replaces it by one with a new id.
    pub(super) fn parent_of_missed(&self, shard: ShardId) -> Option<Part> {
        let Parts { groups, journal, store, shard_table, .. } = &self.parts;
        let is_missed = groups.halves().is_missed(shard)
            && !journal.knows(shard)
            && shard.0 >= self.forgotten_below.load(Ordering::Acquire)
            && !is_stored(store, shard)
            && !self.is_restoring()
            && !planted::is(Bug::NeverOpenMissedHalf);
        Part::first_of(shard_table.founded(), shard).filter(|_| is_missed)?.parent()
    }

    /// True if `shard` must not be opened now, because a split on this node creates it or may still do so. The order of the checks
    /// matters: a split reserves the half before it changes the heads.
    pub(super) fn must_wait(&self, shard: ShardId) -> bool {
        let Parts { node, groups, journal, store, shard_table, .. } = &self.parts;
        let Some(first) = Part::first_of(shard_table.founded(), shard) else { return false };
        let is_covered = !is_stored(store, shard) && is_covered(journal, store, ReplicaId(node.0), first);
        (is_covered && !planted::is(Bug::OpenCoveredHalf)) || groups.halves().is_founding(shard)
    }

    /// Has a replica opened as soon as it no longer has to wait.
    pub(super) fn defer(&self, shard: ShardId) {
        self.deferred.lock().insert(shard);
        self.has_deferred.notify_one();
    }
}

fn is_stored(store: &Store, shard: ShardId) -> bool {
    store.shard_head(shard).is_some_and(|head| head.applied.is_some())
}

/// True if a replica in the node's files, open or not, has not split `half` off yet. An empty replica that has joined its group
/// under an id of its own does not count, because a split needs the whole log on every voter.
fn is_covered(journal: &Journal, store: &Store, of_node: ReplicaId, half: Part) -> bool {
    half.lineage().skip(1).any(|ancestor| {
        let shard = ancestor.shard();
        match store.shard_head(shard).filter(|head| head.applied.is_some()) {
            Some(head) => head.part.is_none_or(|part| part.covers(half)),
            None if journal.replica(shard).is_some_and(|replica| replica != of_node) => {
                journal.log_state(shard).last.is_some() || journal.vote_floor(shard).is_some()
            }
            None => journal.shards().contains(&shard),
        }
    })
}

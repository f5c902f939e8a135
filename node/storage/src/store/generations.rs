//! State in memory of generations that are not the content of their shard: those being staged, those about to become content,
//! and garbage. Part of the queue, and pure like it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_shared::ids::ShardId;
use tokio::sync::oneshot;

use super::Error;
use super::layer::Layer;
use super::model::{Prefix, ShardHead};
use super::snapshots::chunk::SnapshotError;

/// Invariant: a generation that may have rows in the file is named by a head, or is in exactly one of `staged`,
/// `installing` and `garbage`, or in both `staged` and `installing`.
#[derive(Debug, Default)]
pub(super) struct Generations {
    /// One per living [`super::Staging`] or [`super::Installed`], and per half of a split that is prepared or under way.
    staged: BTreeSet<(ShardId, u32)>,
    /// Staged generations whose shard was deleted meanwhile. They never become content.
    revoked: BTreeSet<(ShardId, u32)>,
    /// New heads of shards that take no changes, because another generation is becoming their content.
    installing: BTreeMap<ShardId, ShardHead>,
    /// At most one per shard in `installing`.
    requests: Vec<InstallRequest>,
    garbage: BTreeSet<(ShardId, u32)>,
}

#[derive(Debug)]
pub(super) struct InstallRequest {
    pub(super) shard: ShardId,
    pub(super) head: ShardHead,
    pub(super) answer: oneshot::Sender<Result<(), Error>>,
    /// The generation is empty, and the flusher publishes it.
    pub(super) is_deletion: bool,
    /// Set for a split: the heads and the changes of all halves, this one included.
    pub(super) halves: Option<Arc<Layer>>,
}

impl Generations {
    pub(super) fn new(garbage: BTreeSet<(ShardId, u32)>) -> Self {
        Self { garbage, ..Self::default() }
    }

    /// Like [`Self::reserve`], but `None` while rows of the shard are to be cleared.
    pub(super) fn begin(&mut self, shard: ShardId, named: Option<u32>) -> Option<u32> {
        self.garbage.iter().all(|(of, _)| *of != shard).then(|| self.reserve(shard, named))
    }

    /// Stages a new generation. `named` is the highest one of the shard that a head names.
    pub(super) fn reserve(&mut self, shard: ShardId, named: Option<u32>) -> u32 {
        let generation = self.unused(shard, named);
        self.staged.insert((shard, generation));
        generation
    }

    /// A number above all known ones, because their rows may be in the file for a while.
    fn unused(&self, shard: ShardId, named: Option<u32>) -> u32 {
        let known = self.staged.iter().chain(&self.garbage).filter(|(of, _)| *of == shard);
        let installing = self.installing.get(&shard).map(|head| head.generation);
        // Numbers only ever grow; one per second would last 136 years. Generation 0 is left to a shard that has applied
        // nothing yet, which may start with it at any time.
        known.map(|(_, generation)| *generation).chain(installing).chain(named).max().unwrap_or(0) + 1
    }

    /// Ends the staging of a generation. Unless a head names it or is about to, its rows are to be cleared.
    pub(super) fn end(&mut self, Prefix { shard, generation }: Prefix, is_named: bool) {
        self.staged.remove(&(shard, generation));
        self.revoked.remove(&(shard, generation));
        let is_installing = self.installing.get(&shard).is_some_and(|head| head.generation == generation);
        if !is_installing && !is_named {
            self.garbage.insert((shard, generation));
        }
    }

    pub(super) fn is_revoked(&self, Prefix { shard, generation }: Prefix) -> bool {
        self.revoked.contains(&(shard, generation))
    }

    /// True if the file has rows under a prefix that no head names.
    pub(super) fn has_any(&self) -> bool {
        !self.staged.is_empty() || !self.garbage.is_empty()
    }

    /// Requests that the staged generations of all `halves` become content together. `shard` is the one that splits.
    pub(super) fn request_split(
        &mut self,
        shard: ShardId,
        halves: Layer,
    ) -> Result<oneshot::Receiver<Result<(), Error>>, SnapshotError> {
        for (half, changes) in &halves.shards {
            if self.revoked.contains(&(*half, changes.head.generation)) {
                return Err(SnapshotError::Deleted);
            }
            if self.is_installing(*half) {
                return Err(SnapshotError::Installing);
            }
        }
        self.installing.extend(halves.shards.iter().map(|(half, changes)| (*half, changes.head.clone())));
        let ((answer, receiver), head) = (oneshot::channel(), self.installing[&shard].clone());
        self.requests.push(InstallRequest { shard, head, answer, is_deletion: false, halves: Some(Arc::new(halves)) });
        Ok(receiver)
    }

    pub(super) fn request(
        &mut self,
        shard: ShardId,
        head: ShardHead,
    ) -> Result<oneshot::Receiver<Result<(), Error>>, SnapshotError> {
        if self.revoked.contains(&(shard, head.generation)) {
            return Err(SnapshotError::Deleted);
        }
        self.push_request(shard, head, false)
    }

    /// Requests that an empty generation becomes the content of a shard. `named` is as for [`Self::reserve`].
    pub(super) fn request_deletion(
        &mut self,
        shard: ShardId,
        named: Option<u32>,
    ) -> Result<oneshot::Receiver<Result<(), Error>>, SnapshotError> {
        let of_shard = |(of, _): &&(ShardId, u32)| *of == shard;
        let generation = self.unused(shard, named);
        let answer = self.push_request(shard, ShardHead { generation, ..ShardHead::default() }, true)?;
        self.revoked.extend(self.staged.iter().filter(of_shard));
        Ok(answer)
    }

    pub(super) fn is_staged(&self, shard: ShardId) -> bool {
        self.staged.iter().any(|(of, _)| *of == shard)
    }

    fn push_request(
        &mut self,
        shard: ShardId,
        head: ShardHead,
        is_deletion: bool,
    ) -> Result<oneshot::Receiver<Result<(), Error>>, SnapshotError> {
        if self.is_installing(shard) {
            return Err(SnapshotError::Installing);
        }
        let (answer, receiver) = oneshot::channel();
        self.installing.insert(shard, head.clone());
        self.requests.push(InstallRequest { shard, head, answer, is_deletion, halves: None });
        Ok(receiver)
    }

    pub(super) fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    pub(super) fn take_requests(&mut self) -> Vec<InstallRequest> {
        std::mem::take(&mut self.requests)
    }

    pub(super) fn is_installing(&self, shard: ShardId) -> bool {
        self.installing.contains_key(&shard)
    }

    pub(super) fn installing(&self) -> &BTreeMap<ShardId, ShardHead> {
        &self.installing
    }

    /// Ends the installation of `shard`, and returns its new head.
    pub(super) fn installed(&mut self, shard: ShardId) -> Option<ShardHead> {
        self.installing.remove(&shard)
    }

    pub(super) fn mark_garbage(&mut self, shard: ShardId, generation: u32) {
        self.garbage.insert((shard, generation));
    }

    pub(super) fn to_clear(&self) -> Option<(ShardId, u32)> {
        self.garbage.first().copied()
    }

    pub(super) fn cleared(&mut self, shard: ShardId, generation: u32) {
        self.garbage.remove(&(shard, generation));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_never_shares_its_generation_with_a_deletion_under_way() {
        let (shard, mut generations) = (ShardId(3), Generations::default());
        let _answer = generations.request_deletion(shard, Some(7)).expect("nothing else is installed");
        let deleted = generations.installing()[&shard].generation;
        let staged = generations.begin(shard, Some(7)).expect("there is no garbage");
        assert!(staged > deleted, "{staged} is not above {deleted}");
    }
}

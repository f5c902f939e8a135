//! State in memory of generations that are not the content of their shard: those being staged, those about to become content,
//! and garbage. Part of the queue, and pure like it.

use std::collections::{BTreeMap, BTreeSet};

use berth_shared::ids::ShardId;
use tokio::sync::oneshot;

use super::Error;
use super::chunk::SnapshotError;
use super::model::ShardHead;

/// Invariant: a generation that may have rows in the file is named by its shard's head, or is in exactly one of `staged`,
/// `installing` and `garbage`, or in both `staged` and `installing`.
#[derive(Debug, Default)]
pub(super) struct Generations {
    /// One per living [`super::Staging`] or [`super::Installed`].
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
}

impl Generations {
    pub(super) fn new(garbage: BTreeSet<(ShardId, u32)>) -> Self {
        Self { garbage, ..Self::default() }
    }

    /// Reserves a generation above `current`, which is the shard's content, above all staged ones, and above the one that is
    /// being installed. `None` while rows of the shard are to be cleared.
    pub(super) fn begin(&mut self, shard: ShardId, current: Option<u32>) -> Option<u32> {
        if self.garbage.iter().any(|(of, _)| *of == shard) {
            return None;
        }
        let staged = self.staged.iter().filter(|(of, _)| *of == shard).map(|(_, generation)| *generation);
        let installing = self.installing.get(&shard).map(|head| head.generation);
        // Numbers only ever grow; one per second would last 136 years. Generation 0 is left to a shard that has applied
        // nothing yet, which may start with it at any time.
        let generation = staged.chain(installing).chain(current).max().unwrap_or(0) + 1;
        self.staged.insert((shard, generation));
        Some(generation)
    }

    /// Ends the staging of a generation. Unless it has become content, its rows are to be cleared.
    pub(super) fn end(&mut self, shard: ShardId, generation: u32, current: Option<u32>) {
        self.staged.remove(&(shard, generation));
        self.revoked.remove(&(shard, generation));
        let is_installing = self.installing.get(&shard).is_some_and(|head| head.generation == generation);
        if !is_installing && current != Some(generation) {
            self.garbage.insert((shard, generation));
        }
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

    /// Requests that an empty generation becomes the content of a shard whose content is `current`. Its number is above all
    /// known ones, because their rows may be in the file for a while.
    pub(super) fn request_deletion(
        &mut self,
        shard: ShardId,
        current: Option<u32>,
    ) -> Result<oneshot::Receiver<Result<(), Error>>, SnapshotError> {
        let of_shard = |(of, _): &&(ShardId, u32)| *of == shard;
        let known = self.staged.iter().chain(&self.garbage).filter(of_shard).map(|(_, generation)| *generation);
        let generation = known.chain(current).max().unwrap_or(0) + 1;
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
        self.requests.push(InstallRequest { shard, head, answer, is_deletion });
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

//! The queue's part in replacing the content of shards, by a snapshot, a deletion or a split: it stages generations, switches
//! heads, and notes the rows that they leave behind. Pure.

use berth_shared::ids::ShardId;
use berth_shared::part::Part;
use berth_shared::planted::{self, Bug};
use berth_shared::seam::BootInstant;
use tokio::sync::oneshot;

use super::super::Error;
use super::super::generation::Cleared;
use super::super::generations::InstallRequest;
use super::super::layer::{Layer, SequenceError};
use super::super::model::{Lane, Prefix, ShardHead};
use super::super::place::Place;
use super::super::snapshots::chunk::SnapshotError;
use super::{Queue, Step};

type Answer = oneshot::Receiver<Result<(), Error>>;

impl Queue {
    /// `None` while rows of the shard are still to be cleared.
    pub(in super::super) fn begin_generation(&mut self, shard: ShardId) -> Option<Prefix> {
        let generation = self.generations.begin(shard, self.highest_named(shard))?;
        Some(Prefix { shard, generation })
    }

    /// Like [`Self::begin_generation`], for a split, which cannot wait.
    pub(in super::super) fn reserve_generation(&mut self, shard: ShardId) -> Prefix {
        Prefix { shard, generation: self.generations.reserve(shard, self.highest_named(shard)) }
    }

    pub(in super::super) fn end_generation(&mut self, prefix: Prefix) {
        self.generations.end(prefix, self.is_named(prefix));
    }

    /// True if the shard of this staged generation was deleted meanwhile.
    pub(in super::super) fn is_revoked(&self, prefix: Prefix) -> bool {
        self.generations.is_revoked(prefix)
    }

    /// Requests that a staged generation becomes the content of its shard. This happens with the next checkpoint, which is
    /// due at once. The shard takes no changes until [`Self::publish`].
    pub(in super::super) fn install(&mut self, shard: ShardId, head: ShardHead) -> Result<Answer, Error> {
        self.check_open()?;
        let before = self.heads.get(&shard).and_then(|head| head.applied);
        if before >= head.applied {
            return Err(SnapshotError::NotNewer { snapshot: head.applied, shard: before }.into());
        }
        Ok(self.generations.request(shard, head)?)
    }

    /// Requests that the shard's content is deleted. This happens with the next checkpoint, which is due at once. The shard
    /// takes no changes until then. `None` if it is empty already.
    pub(in super::super) fn delete(&mut self, shard: ShardId) -> Result<Option<Answer>, Error> {
        self.check_open()?;
        if self.heads.get(&shard).is_none_or(|head| head.applied.is_none()) && !self.generations.is_staged(shard) {
            return Ok(None);
        }
        Ok(Some(self.generations.request_deletion(shard, self.highest_named(shard))?))
    }

    /// Refuses the shard's changes until [`Self::thaw`], and returns its head.
    pub(in super::super) fn freeze(&mut self, shard: ShardId) -> Result<ShardHead, Error> {
        self.check_open()?;
        if self.generations.is_installing(shard) || !self.frozen.insert(shard) {
            return Err(SequenceError::Installing(shard).into());
        }
        Ok(self.heads.get(&shard).cloned().unwrap_or_default())
    }

    pub(in super::super) fn thaw(&mut self, shard: ShardId) {
        self.frozen.remove(&shard);
    }

    /// Requests that `halves`, whose generations are staged, take the place of `parent`. This happens with the next checkpoint,
    /// which is due at once. They take no changes until [`Self::publish_all`].
    pub(in super::super) fn split(
        &mut self,
        shard: ShardId,
        parent: &ShardHead,
        halves: Layer,
    ) -> Result<Answer, Error> {
        self.check_open()?;
        let refuse = |reason| Err(SequenceError::Split { shard, reason }.into());
        if self.heads.get(&shard).is_some_and(|head| head != parent) {
            return refuse("it was deleted or replaced meanwhile");
        }
        let exists = |half: &ShardId| self.heads.get(half).is_some_and(|head| head.applied.is_some());
        if halves.shards.keys().any(|half| *half != shard && exists(half)) {
            return refuse("this node has a replica of one of its new halves already");
        }
        Ok(self.generations.request_split(shard, halves)?)
    }

    /// True if `head` is from a split that is not published yet.
    pub(in super::super) fn is_unpublished_half(&self, shard: ShardId, head: &ShardHead) -> Result<bool, Error> {
        self.check_open()?;
        Ok(head.shared.is_some() && self.generations.installing().get(&shard) == Some(head))
    }

    /// Switches reads and changes to the installed generation, whose rows and head are in the file.
    pub(in super::super) fn publish(&mut self, shard: ShardId) -> Option<ShardHead> {
        self.publish_all(&[shard]).pop()
    }

    /// Publishes several shards at one moment.
    pub(in super::super) fn publish_all(&mut self, shards: &[ShardId]) -> Vec<ShardHead> {
        let (mut heads, mut left) = (Vec::new(), Vec::new());
        for shard in shards.iter().copied() {
            let Some(head) = self.generations.installed(shard) else { continue };
            debug_assert!(!self.filling.contains_key(&shard), "a shard takes no changes while it is installed");
            let is_planted = head.applied.is_none() && planted::is(Bug::DeletionClearsSharedRows);
            let before = self.heads.insert(shard, head.clone()).map(|before| Place::of(shard, &before));
            left.extend(before.into_iter().flat_map(Place::prefixes).map(|prefix| (prefix, is_planted)));
            for lane in Lane::ALL {
                // The former holder of the keys may not have cleared them yet.
                self.mark_expired_keys(shard, lane, Vec::new());
            }
            heads.push(head);
        }
        for (prefix, is_planted) in left {
            if self.is_named(prefix) && !is_planted {
                self.sweeps.insert(prefix);
            } else {
                self.sweeps.remove(&prefix);
                self.generations.mark_garbage(prefix.shard, prefix.generation);
            }
        }
        heads
    }

    /// The shared prefix that needs a sweep once `request` is carried out, and whether entities are left behind in it.
    pub(super) fn sweep_after(&self, request: &InstallRequest) -> Option<(Prefix, bool)> {
        let before = self.heads.get(&request.shard)?;
        let Some((halves, lower)) = request.halves.as_ref().zip(request.head.part) else {
            return before.shared.map(|prefix| (prefix, true));
        };
        let count_before = before.part.map_or(lower.founded(), Part::count);
        let drops_half = halves.shards.len() < usize::from(lower.count() / count_before);
        let prefix = Place::of(request.shard, before).entities();
        (drops_half || before.shared.is_none()).then_some((prefix, drops_half))
    }

    /// Notes that the file has the mark of a sweep under this prefix.
    pub(in super::super) fn mark_sweep(&mut self, prefix: Prefix) {
        self.sweeps.insert(prefix);
    }

    pub(super) fn next_sweep(&self) -> Option<Step> {
        self.sweeps.iter().find_map(|prefix| {
            let holders = || self.heads.iter().filter(|(_, head)| head.shared == Some(*prefix));
            // A holder that is leaving may have restarted the sweep in the file already, and its rows must not be passed over.
            let is_settled = holders().all(|(shard, _)| !self.generations.is_installing(*shard));
            is_settled.then(|| Step::Sweep(*prefix, holders().filter_map(|(_, head)| head.part).collect()))
        })
    }

    pub(in super::super) fn swept(&mut self, prefix: Prefix, cleared: Cleared, now: BootInstant) {
        self.has_cleared = true;
        self.wrote(cleared.bytes as u64, now);
        if cleared.is_all {
            self.sweeps.remove(&prefix);
        }
    }

    /// True if the file may have rows that are no shard's content.
    pub(in super::super) fn has_stray_rows(&self) -> bool {
        self.generations.has_any() || !self.sweeps.is_empty()
    }

    /// True if rows are still to be cleared or swept.
    pub(in super::super) fn has_garbage(&self) -> bool {
        self.generations.to_clear().is_some() || !self.sweeps.is_empty()
    }

    fn named(&self) -> impl Iterator<Item = Prefix> {
        self.heads.iter().flat_map(|(shard, head)| Place::of(*shard, head).prefixes())
    }

    fn is_named(&self, prefix: Prefix) -> bool {
        self.named().any(|named| named == prefix)
    }

    /// The highest generation of `shard` that its own head or another one names.
    fn highest_named(&self, shard: ShardId) -> Option<u32> {
        self.named().filter(|prefix| prefix.shard == shard).map(|prefix| prefix.generation).max()
    }
}

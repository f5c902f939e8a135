//! Replicas whose store lacks entries that their log has purged. Such a replica is *dormant*: it is not open, and keeps its log and
//! its vote until another node is known to have as much. It then continues from its store, under a vote floor. So it helps to elect
//! only candidates that have everything it has acknowledged, and does not stand itself before it has caught up.
//!
//! A replica that a repair has left out for lack of room is dormant too.

use std::collections::{BTreeMap, BTreeSet};

use berth_shared::ids::{LogId, ShardId};
use berth_shared::seam::simulation::{self, Phase};

use super::{Parts, Replicas};
use crate::error::Error;
use crate::repair::gaps::{gap, gaps};

impl Replicas {
    /// The dormant replicas, each with the end of its log.
    pub(crate) fn dormant(&self) -> BTreeMap<ShardId, Option<LogId>> {
        let Parts { journal, store, .. } = &self.parts;
        let shards = gaps(journal, store).into_iter().map(|gap| gap.shard).chain(self.left_out());
        shards.map(|shard| (shard, journal.log_state(shard).last)).collect()
    }

    /// The dormant replicas that lack only room, as far as this node knows.
    pub(crate) fn left_out(&self) -> BTreeSet<ShardId> {
        self.left_out.lock().clone()
    }

    pub(super) fn is_dormant(&self, shard: ShardId) -> bool {
        gap(&self.parts.journal, &self.parts.store, shard).is_some() || self.left_out.lock().contains(&shard)
    }

    /// Drops the log of a dormant replica, and opens it. Does nothing while another operation is under way on it.
    pub(crate) async fn wake(&self, shard: ShardId) -> Result<(), Error> {
        let Parts { journal, store, groups, .. } = &self.parts;
        let Some(_claim) = self.claim(shard) else { return Ok(()) };
        let is_in_use = groups.halves().is_founding(shard) || self.hosted(shard).is_some();
        if is_in_use || !self.is_dormant(shard) {
            return Ok(());
        }
        let _phase = simulation::during(Phase::Repair);
        tracing::warn!(%shard, "rebuilding a replica from other nodes");
        journal.rewind(shard, store.shard_head(shard).and_then(|head| head.applied)).await.map_err(Error::Repair)?;
        self.left_out.lock().remove(&shard);
        self.open_claimed(shard, &[], false).await
    }

    /// Drops what the store has of a shard. The replica is then rebuilt from its log, or else from other nodes. The caller must know
    /// that a sound majority has the data. Returns false if this has to be tried later.
    pub(crate) async fn rebuild(&self, shard: ShardId) -> Result<bool, Error> {
        let (Some(_claim), Some(hosted)) = (self.claim(shard), self.hosted(shard)) else { return Ok(false) };
        // Rule S6: other voters may not have the halves of a recent split yet.
        if hosted.group.is_held().is_some() || hosted.shard.is_as_created() {
            return Ok(false);
        }
        let _phase = simulation::during(Phase::Repair);
        self.stop(&hosted).await;
        drop(hosted);
        let deleted = self.parts.store.delete(shard).await;
        self.has_dropped_data.notify_one();
        self.open_claimed(shard, &[], false).await?;
        Ok(deleted.map(|()| true)?)
    }
}

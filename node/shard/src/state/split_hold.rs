//! The hold after a split (rule S6), as it follows from the heads in the store. It has no state of its own, so it survives a
//! restart, and ends when the upper half is deleted or replaced.
//!
//! Until a majority of the voters has founded the upper half, the only other copies of its entities are in their unsplit
//! replicas. A snapshot of the lower half, or a removal from its group, would destroy those.

use berth_node_storage::store::ShardHead;
use berth_shared::ids::ShardId;
use berth_shared::part::Part;

use crate::Shard;
use crate::state::incarnation::is_of_earlier_incarnation;

impl Shard {
    /// An upper half on this node that was split off this shard, and has not applied an entry of its own group yet. A recovery
    /// of this shard ends the hold, because the other voters of that split are gone.
    pub fn unstarted_half(&self) -> Option<ShardId> {
        let ours = self.store.shard_head(self.id)?;
        let term = ours.applied?.term;
        let is_unstarted = |head: ShardHead| {
            is_as_created(&head) && head.applied.is_some_and(|split| !is_of_earlier_incarnation(split.term, term))
        };
        let splits = ours.part?.lineage().skip(1).take_while(|part| part.shard() == self.id);
        let mut halves = splits.filter_map(Part::halves).map(|[_, upper]| upper.shard());
        halves.find(|half| self.store.shard_head(*half).is_some_and(is_unstarted))
    }

    /// True if a split has created this replica, and nothing was applied to it since.
    pub fn is_as_created(&self) -> bool {
        is_as_created(self.machine().head())
    }

    /// True if the store of this node has content of the shard `other`.
    pub fn is_stored_beside(&self, other: ShardId) -> bool {
        self.store.shard_head(other).is_some_and(|head| head.applied.is_some())
    }
}

fn is_as_created(head: &ShardHead) -> bool {
    head.applied.is_some_and(|applied| head.created == Some(applied.index))
}

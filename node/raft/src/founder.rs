//! Applies a split entry, and founds the replicas of its upper halves on this node (rules S4 and S5).
//!
//! | step | after a crash that follows it |
//! | --- | --- |
//! | 1. The journal gets the new replica's id, and the entry's term as its vote. | The parent applies the entry again. If a snapshot takes it past the entry, the new replica opens blank. |
//! | 2. The store makes all heads durable, in one checkpoint. | The new replica opens like one that has just installed a snapshot. |
//! | 3. The group starts, and its log begins after the entry. | It is an ordinary replica. |
//!
//! The parent continues after step 2, and [`crate::Groups::start_half`] takes step 3.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use futures_util::future::{try_join, try_join_all};

use berth_node_shard::Shard;
use berth_node_shard::state::incarnation::is_of_earlier_incarnation;
use berth_node_shard::state::machine::Applied;
use berth_node_storage::journal::{Journal, Vote};
use berth_node_storage::record::Batch;
use berth_node_storage::store;
use berth_shared::ids::{LogId, NodeId, ReplicaId, ShardId, Term};
use berth_shared::part::Part;
use berth_shared::seam::simulation::{self, SplitStep};

use super::halves::{Halves, NewHalf};
use super::{Member, Membership, decode_membership, encode_membership, node_of};

/// Applies the batches of a node's replicas, splits included.
#[derive(Clone, Debug)]
pub struct Founder {
    pub node: NodeId,
    pub journal: Journal,
    /// Receives the halves that are founded.
    pub halves: Arc<Halves>,
}

impl Founder {
    pub async fn apply(&self, shard: &Shard, log_id: LogId, batch: &Arc<Batch>) -> io::Result<Applied> {
        let uppers = batch.split().and_then(|_| shard.split_by(log_id, batch));
        match uppers {
            Some(uppers) => Box::pin(self.split(shard, log_id, batch, &uppers)).await,
            None => shard.apply(log_id, batch).await,
        }
    }

    /// True if this node has a replica of `half` that a split must not replace. One with this node's id and without content is
    /// left over from an interrupted founding.
    pub(super) fn has_other_replica(&self, parent: &Shard, half: ShardId) -> bool {
        let is_leftover = self.journal.replica(half) == Some(ReplicaId(self.node.0));
        parent.is_stored_beside(half)
            || self.journal.deleting().contains(&half)
            || (!is_leftover && self.journal.shards().contains(&half))
    }

    async fn split(&self, shard: &Shard, log_id: LogId, batch: &Arc<Batch>, uppers: &[Part]) -> io::Result<Applied> {
        let (id, part) = (shard.id(), shard.part());
        let replica = self.journal.replica(id).unwrap_or(ReplicaId(self.node.0));
        let members = decode_membership(&shard.machine().head().membership.bytes)?;
        // A recovery gives the replica a new id before it has applied the rest of its log.
        let is_recovered = |vote: Vote| vote.replica == replica && is_of_earlier_incarnation(log_id.term, vote.term);
        let is_voter = match self.journal.vote(id).is_some_and(is_recovered) {
            true => members.voter_ids().any(|voter| node_of(&members, ReplicaId(voter)) == Some(self.node)),
            false => members.voter_ids().any(|voter| voter == replica.0),
        };
        let uppers = uppers.iter().map(|upper| upper.shard());
        let halves: Vec<ShardId> = uppers.filter(|half| is_voter && self.reserve(shard, *half, log_id.term)).collect();
        let has_run = |half: &ShardId| self.journal.vote(*half).is_some_and(|vote| vote.term > log_id.term);
        let have_run: BTreeSet<ShardId> = halves.iter().copied().filter(has_run).collect();
        try_join_all(halves.iter().map(|half| self.write_journal(*half, log_id.term))).await?;

        let bytes = encode_membership(&founding_members(&members)?).map_err(io::Error::other)?;
        let kept = halves.iter().map(|half| (*half, store::Membership { log_id: Some(log_id), bytes: bytes.clone() }));
        simulation::reach(SplitStep::Checkpoint, part);
        let (applied, founded) = shard.apply_split(log_id, batch, kept.collect()).await?;

        let leads = self.journal.vote(id).is_some_and(|vote| vote.committed && vote.replica == replica);
        let stands_first = leads || members.voter_ids().count() == 1;
        for shard in founded {
            let is_new = !have_run.contains(&shard.id());
            self.halves.add_founded(NewHalf { shard, stands_first, is_new });
        }
        Ok(applied)
    }

    /// Reserves `half`, unless this node has or had another replica of it. A deleted replica may have had this node's id too, so
    /// only a shard that was recovered may found it again: the terms of its incarnation fence off the old group.
    fn reserve(&self, parent: &Shard, half: ShardId, term: Term) -> bool {
        let was_deleted = self.journal.knows(half) && !self.journal.shards().contains(&half);
        let is_free = !self.has_other_replica(parent, half) && (!was_deleted || is_of_earlier_incarnation(0, term));
        let is_reserved = is_free && self.halves.begin_founding(half);
        if !is_reserved {
            tracing::warn!(shard = %parent.id(), %half, was_deleted, "an upper half is not founded here: this node has had another replica of it");
        }
        is_reserved
    }

    /// The vote is for nobody. It only makes the first election of the new group use a later term than the split.
    async fn write_journal(&self, half: ShardId, term: Term) -> io::Result<()> {
        let journal = &self.journal;
        let create = async {
            match journal.replica(half) {
                Some(_) => Ok(()),
                None => journal.create_replica(half, ReplicaId(self.node.0)).await,
            }
        };
        let vote = async {
            if journal.vote(half).is_some_and(|vote| vote.term >= term) {
                return Ok(());
            }
            journal.save_vote(half, Vote { term, replica: ReplicaId::default(), committed: false }).await
        };
        // Both are queued in this order when they are first polled, and so share a sync.
        try_join(create, vote).await.map(drop)
    }
}

/// The members of an upper half: the voters of its parent, under the ids of their nodes.
fn founding_members(parent: &Membership) -> io::Result<Membership> {
    let node = |replica: &u64| node_of(parent, ReplicaId(*replica)).map(|node| node.0);
    let voters = parent.get_joint_config().iter().map(|voters| voters.iter().filter_map(node).collect());
    let members = parent.voter_ids().filter_map(|voter| parent.get_node(&voter));
    let members: BTreeMap<u64, Member> = members.map(|member| (member.node.0, member.clone())).collect();
    Membership::new(voters.collect(), members).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_found_the_half_under_the_ids_of_their_nodes() {
        let member = |node: u64| Member { node: NodeId(node), address: format!("n{node}") };
        let members = BTreeMap::from([(1, member(1)), (72, member(2)), (73, member(3)), (74, member(4))]);
        let parent = Membership::new(vec![[1, 72, 73].into()], members).unwrap();
        let expected: BTreeMap<u64, Member> = (1..=3).map(|node| (node, member(node))).collect();
        assert_eq!(founding_members(&parent).unwrap(), Membership::new(vec![[1, 2, 3].into()], expected).unwrap());
    }
}

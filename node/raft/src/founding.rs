//! Prepares a shard's files for its group: checks them, determines the replica's id, and writes the first entry of a new group.
//!
//! Stale state must never count again. These are the ways in which it could return:
//!
//! | case | prevented by | test |
//! | --- | --- | --- |
//! | a replica is deleted and created again, within seconds or years | an id that its group has never seen ([`prepare_replica`]) | `tests/whole/replication/returning.rs` |
//! | a log is older than the snapshot beside it | [`check`], and a purge up to the snapshot | `tests/install.rs` |
//! | a group is founded a second time | [`Journal::knows`], which outlives deletion | `journal/tests/deleting.rs` |
//! | members return after a recovery without them | incarnations ([`crate::recovery`]) | `tests/whole/replication/recovering.rs` |
//! | a journal is damaged or lost | new ids for all replicas ([`journal::begin_anew`]) | `tests/whole/safety/damage.rs` |
//! | a data directory is restored from an old copy | the marks of its peers ([`super::PeerGate`]), or else the owner ([`super::losses`]) | `tests/whole/safety/older_copies.rs` |
//!
//! In the last case, the owner sends again what the copy lacks, and replaces replicas whose ids are outdated. Until then a
//! majority may rest on a copy that is newer than every mark. After the loss of a node's disk, start with an empty one, and never with an old copy.

use std::collections::BTreeMap;

use tokio::sync::oneshot;

use berth_node_shard::Shard;
use berth_node_storage::journal::{self, Journal};
use berth_node_storage::store::ShardHead;
use berth_shared::ids::{LogId, NodeId, ReplicaId, ShardId};
use berth_shared::planted::{self, Bug};
use berth_shared::seam::Random;

use super::{Member, Membership, encode_membership};

/// Checks that a shard's store and the journal belong together.
pub(super) fn check(shard: &Shard, journal: &Journal) -> Result<(), String> {
    let id = shard.id();
    let head = shard.machine().head().clone();
    let (state, applied) = (journal.log_state(id), head.applied);
    check_journal(id, &head, journal)?;
    if state.last_purged > applied {
        // One flipped bit in the store's file can bring back the checkpoint before the last. Never start from that.
        let purged = state.last_purged;
        return Err(format!("its store holds entries up to {applied:?}, and its journal begins after {purged:?}"));
    }
    Ok(())
}

/// Checks that the journal reaches as far as a shard's store. A checkpoint waits for the journal, so otherwise votes and entries are
/// lost. Only a snapshot gets ahead of the log, which is purged up to it afterwards.
pub fn check_journal(shard: ShardId, head: &ShardHead, journal: &Journal) -> Result<(), String> {
    let (last, applied) = (journal.log_state(shard).last, head.applied);
    if (applied > last && !head.is_as_installed()) || (applied.is_some() && journal.vote(shard).is_none()) {
        return Err(format!("its store holds entries up to {applied:?}, and its journal ends at {last:?}"));
    }
    Ok(())
}

/// Returns the id of this node's replica of a shard, and whether it is new. An existing replica keeps its id. If this node
/// has never had anything of the shard, and there are `voters`, the first entry of a new group is written: a group must not
/// be founded twice. Any other replica is new, with an id that its group has never seen, which is on disk on return.
///
/// With the id of a deleted replica, the new one would take itself for that one. Its log starts with the members of a time
/// when that one was among them, or was the only one, and it would elect itself as soon as nobody prevented it.
pub(super) async fn prepare_replica(
    node: NodeId,
    shard: &Shard,
    journal: &Journal,
    voters: &[(NodeId, String)],
    random: &dyn Random,
) -> std::io::Result<(ReplicaId, bool)> {
    let (id, of_node) = (shard.id(), ReplicaId(node.0));
    if let Some(replica) = journal.replica(id) {
        return Ok((replica, false));
    }
    if !journal.knows(id) && !voters.is_empty() {
        found_group(id, journal, voters).await?;
        return Ok((of_node, true));
    }
    if journal.shards().contains(&id) || shard.machine().head().applied.is_some() {
        return Ok((of_node, false));
    }
    let replica = if planted::is(Bug::ReuseReplicaId) { of_node } else { ReplicaId(random.next_u64()) };
    journal.create_replica(id, replica).await?;
    Ok((replica, true))
}

/// Writes the first entry of a group: its members. Every voter writes the same one before it takes any message, from the plan
/// that all of them follow, and has the id of its node. So none depends on the others to know the members. (The library's
/// `initialize` does the same on one voter, but refuses to on one that has voted already. If the only voter with the entry
/// were then lost, the others could never start.)
async fn found_group(shard: ShardId, journal: &Journal, voters: &[(NodeId, String)]) -> std::io::Result<()> {
    let member = |(node, address): &(NodeId, String)| (node.0, Member { node: *node, address: address.clone() });
    let members: BTreeMap<u64, Member> = voters.iter().map(member).collect();
    let ids = members.keys().copied().collect();
    let membership = Membership::new(vec![ids], members).map_err(std::io::Error::other)?;
    let bytes = encode_membership(&membership).map_err(std::io::Error::other)?;
    let entry = journal::Entry { log_id: LogId { term: 0, index: 0 }, payload: journal::Payload::Membership(bytes) };
    let (sender, written) = oneshot::channel();
    let done = Box::new(|result| {
        // The caller has given up if the node is stopping.
        let _ = sender.send(result);
    });
    journal.append(shard, vec![entry], done).await?;
    written.await.unwrap_or_else(|_| Err(std::io::Error::other("the journal's writer has ended")))
}

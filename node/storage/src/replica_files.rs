//! Lists replicas and deletes them. A replica has two parts on disk, its log in the journal and its content in the store, and
//! no single commit covers both.
//!
//! Neither order of deletion is safe alone. At a start, a store with applied entries but no journal means that the journal was
//! lost, and a purged journal without a store means that the store was lost. Both are refused, because a failed disk looks the
//! same. So a mark in the journal is made durable first; from then on the replica does not exist, whatever is left of it. Then
//! the store's content is deleted, then the journal's, and the mark with the last of it. A start first completes all marked
//! deletions.
//!
//! A node may delete its replica only if it is no longer a member of the shard's group: the leader has said so, from a
//! committed membership, and the group has stopped here. Promises that the replica made to its group outlive the deletion; see
//! the journal's section on deletion.

use std::io;

use berth_shared::ids::ShardId;

use crate::journal::Journal;
use crate::store::{self, Store};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the log of shard {shard} is not deleted: {source}")]
    Journal { shard: ShardId, source: io::Error },
    #[error("the content of shard {shard} is not deleted: {source}")]
    Store { shard: ShardId, source: store::Error },
}

/// Lists the shards with a replica on this node, ascending. Call [`finish_deletions`] first.
pub fn replicas(journal: &Journal, store: &Store) -> Vec<ShardId> {
    let mut shards = [journal.shards(), store.shards()].concat();
    shards.sort_unstable();
    shards.dedup();
    shards
}

/// Deletes this node's replica of `shard`, if there is one. On return it is gone for good, and the shard may be hosted here
/// again, blank. After an error, or if this future is dropped, parts may be left; the next call or the next start completes the
/// deletion.
pub async fn delete_replica(journal: &Journal, store: &Store, shard: ShardId) -> Result<(), Error> {
    let applied = store.shard_head(shard).and_then(|head| head.applied);
    journal.begin_delete(shard, applied).await.map_err(|source| Error::Journal { shard, source })?;
    delete_marked(journal, store, shard).await
}

/// Completes deletions that the last run of the node has begun. Call it at the start, before any replica is opened. Returns the
/// shards.
pub async fn finish_deletions(journal: &Journal, store: &Store) -> Result<Vec<ShardId>, Error> {
    let shards = journal.deleting();
    for shard in &shards {
        delete_marked(journal, store, *shard).await?;
    }
    Ok(shards)
}

async fn delete_marked(journal: &Journal, store: &Store, shard: ShardId) -> Result<(), Error> {
    store.delete(shard).await.map_err(|source| Error::Store { shard, source })?;
    journal.delete(shard).await.map_err(|source| Error::Journal { shard, source })
}

//! Transfers snapshots: a leader streams a shard to a member that its log no longer reaches. Chunks are acknowledged one by
//! one, and only between regions are several in flight. The receiver stages them and replaces the shard in one step after the last.

mod delivery;
mod pace;
mod receiver;
mod sender;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use openraft::StoredMembership;
use openraft::errors::{NetworkError, StreamingError};
use openraft::raft::SnapshotResponse;
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};

use berth_node_shard::Shard;
use berth_node_storage::store::{ShardHead, Staging};
use berth_shared::seam::{Seams, simulation};

use super::{Runtime, Types, decode_membership, to_raft};

pub(super) use delivery::Delivery;
pub(super) use receiver::Receiver;

/// Snapshots that a node sends concurrently, apart from those to slow receivers. Each retains the pages of its moment in the store's
/// file.
pub(super) const SENDS_MAX: usize = 2;
/// Chunks in flight between regions. With one, a stream would move only 1 MiB per round trip.
const DISTANT_WINDOW: usize = 8;

/// A snapshot as the consensus library passes it around.
pub(super) enum SnapshotHandle {
    /// The shard as it is when it is sent, which is at least as new as the library takes the snapshot to be.
    Ours(Arc<Shard>),
    /// A completely received snapshot.
    Received(Box<Staging>),
}

type Snapshot<R> = SnapshotOf<Types<R>, SnapshotHandle>;
type Failure<R> = StreamingError<Types<R>>;
type Sent<R> = Result<SnapshotResponse<Types<R>>, Failure<R>>;

/// Takes as long as a simulation wants a chunk to take on this node's disk.
async fn simulate_slow_disk(seams: &Seams) {
    let began = seams.clock.now();
    while simulation::current().is_some_and(|world| seams.clock.now().since(began) < world.chunk_time()) {
        seams.spawner.sleep(Duration::from_millis(100)).await;
    }
}

fn failed<R: Runtime>(why: impl ToString) -> Failure<R> {
    NetworkError::from_string(why).into()
}

/// Snapshot metadata of a head.
pub(super) fn meta<R: Runtime>(head: &ShardHead) -> std::io::Result<SnapshotMetaOf<Types<R>>> {
    let last_membership = match &head.membership.log_id {
        None => StoredMembership::default(),
        Some(log_id) => StoredMembership::new(Some(to_raft(*log_id)), decode_membership(&head.membership.bytes)?),
    };
    Ok(SnapshotMetaOf::<Types<R>> { last_log_id: head.applied.map(to_raft), last_membership })
}

impl fmt::Debug for SnapshotHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ours(shard) => f.debug_tuple("Ours").field(&shard.id()).finish(),
            Self::Received(staging) => f.debug_tuple("Received").field(staging).finish(),
        }
    }
}

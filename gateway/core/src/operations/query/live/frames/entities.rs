//! Reads watched entities at their owners, and bounds their number and their memory. No read is repeated once its time is over.

use std::sync::Arc;

use berth_shared::ids::ShardId;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::access::{Added, Content, Followed, Readers};
use berth_shared::protocol::message::Response;
use berth_shared::protocol::tags::Tag;
use berth_shared::protocol::views::VIEW_LOST;
use berth_shared::round_trip::TimeLimit;
use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Snapshot;
use super::audience::Audience;
use crate::forward::{Acting, Forward, Reply, Watched};
use crate::nodes::Nodes;
use crate::operations::lanes::Lanes;

/// Concurrent reads per node. The others wait here, where no time limit runs.
const READS_PER_NODE_MAX: usize = 16;
/// Concurrent reads per shard, so that a shard without a quorum does not take all the turns of its node.
const READS_PER_SHARD_MAX: usize = 8;
/// Time limit of a read, once it has its turn.
pub(super) const READ_TIME: TimeLimit = TimeLimit::from_secs(2).plus_trips(2);
/// A larger state needs room.
const SMALL_BYTES_MAX: usize = 4 * 1024;
/// The room of one gateway.
const ROOM_BYTES: usize = 64 * 1024 * 1024;

pub(in super::super) struct Entities<N> {
    forward: Arc<Forward<N>>,
    shards: Lanes<Option<ShardId>>,
    /// By the address of the owner.
    nodes: Lanes<Option<String>>,
    /// A permit for each further entity that may be watched.
    places: Arc<Semaphore>,
    places_max: usize,
    /// A permit for each byte of [`ROOM_BYTES`].
    room: Arc<Semaphore>,
}

/// Why a read has found no snapshot.
pub(super) enum Failure {
    /// The view is lost, or its owner has not answered.
    Unanswered,
    Refused(Code, String),
}

impl Failure {
    /// True if a retry makes no sense. End users are told only the refusals that depend on the kind alone.
    pub(super) fn is_final(&self, is_for_users: bool) -> bool {
        match self {
            Self::Unanswered => false,
            Self::Refused(code, _) if is_for_users => matches!(code, Code::UnknownKind | Code::Forbidden),
            Self::Refused(code, _) => !code.is_retryable(),
        }
    }
}

impl<N: Nodes> Entities<N> {
    pub(in super::super) fn new(forward: &Arc<Forward<N>>, places_max: usize) -> Self {
        Self {
            forward: forward.clone(),
            shards: Lanes::new(READS_PER_SHARD_MAX),
            nodes: Lanes::new(READS_PER_NODE_MAX),
            places: Arc::new(Semaphore::new(places_max)),
            places_max,
            room: Arc::new(Semaphore::new(ROOM_BYTES)),
        }
    }

    /// Counts an entity. `None` if the gateway watches as many as it may.
    pub(super) fn enter(&self) -> Option<OwnedSemaphorePermit> {
        self.places.clone().try_acquire_owned().ok()
    }

    /// Returns a function that counts the entities.
    pub(super) fn counter(&self) -> impl Fn() -> f64 + Send + Sync + use<N> {
        let places = self.places.clone();
        let places_max = self.places_max;
        move || (places_max - places.available_permits()) as f64
    }

    /// Prepares a snapshot for being kept, and returns the room that it takes. `None` if there is none.
    pub(super) fn keep(&self, mut snapshot: Snapshot) -> Option<(Snapshot, Option<OwnedSemaphorePermit>)> {
        let mut room = None;
        if let Snapshot::State(_, state) = &mut snapshot {
            if state.len() > SMALL_BYTES_MAX {
                room = Some(self.room.clone().try_acquire_many_owned(u32::try_from(state.len()).ok()?).ok()?);
            }
            // A copy, because the state shares a connection's buffer.
            *state = Bytes::copy_from_slice(state);
        }
        Some((snapshot, room))
    }

    /// Reads the whole state for a trusted caller, which needs a view. For end users, reads the shown fields and their audience,
    /// which has the state for at least the first of the wanted additions.
    pub(super) async fn read(
        &self,
        acting: Acting<'_>,
        key: &EntityKey,
        watched: Watched<'_>,
    ) -> Result<(Snapshot, Audience), Failure> {
        let shard = self.forward.nodes().table().place(key).map(|(shard, _)| shard);
        let _of_shard = self.shards.enter(shard).await;
        // Looked up after the wait, during which the owner may have changed.
        let owner = self.forward.nodes().table().place(key).and_then(|(_, owner)| Some(owner?.address.clone()));
        let _of_node = self.nodes.enter(owner).await;

        let reply = self.forward.watched(acting, key, watched, self.forward.time(READ_TIME)).await;
        let reply = reply.map_err(|_| Failure::Unanswered)?;
        match reply.response() {
            Response::Refused(refusal) if refusal.code != Code::Overloaded && refusal.detail != VIEW_LOST => {
                Err(Failure::Refused(refusal.code, refusal.detail.to_owned()))
            }
            _ => followed(&reply).ok_or(Failure::Unanswered),
        }
    }
}

/// The content of a form of [`Response::Followed`], and its audience.
fn followed(reply: &Reply) -> Option<(Snapshot, Audience)> {
    let (history, Followed { version, content, readers }, joint, added) = match reply.response() {
        Response::Followed(followed) => (None, followed, Vec::new(), Added::default()),
        Response::FollowedIn(history, followed) => (Some(history), followed, Vec::new(), Added::default()),
        Response::FollowedWith { history, followed, joint, .. } => (history, followed, joint, Added::default()),
        Response::FollowedByReader { history, followed, joint, added, .. } => (history, followed, joint, *added),
        _ => return None,
    };
    let snapshot = match content {
        Content::State(state) => Snapshot::State(Tag { version, history }, reply.part(state)),
        Content::Nothing if version == 0 => Snapshot::Absent,
        Content::Nothing => Snapshot::Deleted(Tag { version, history }),
        Content::Unreadable => {
            let why = "the entity's history cannot be read; a GET of the entity tells why, and what to do";
            Snapshot::Refused(Code::Internal, why.to_owned())
        }
    };
    Some((snapshot, Audience::new(Readers { joint, ..readers }, added)))
}

//! The reads and polls of watches. All go to the owner, and none is repeated here once its time is over.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::ids::{ShardId, Version};
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::access::{Added, Additions, Content, Followed, Readers};
use berth_shared::protocol::message::{Consistency, Response, TOMBSTONE};
use berth_shared::protocol::tags::Tag;
use berth_shared::protocol::views::{VIEW_LOST, ViewId};
use berth_shared::round_trip::TimeLimit;
use tokio::sync::{OwnedSemaphorePermit, watch};

use super::{Audience, Snapshot};
use crate::forward::{Acting, Forward, Page, Reply, Watched};
use crate::nodes::Nodes;
use crate::operations::lanes::Lanes;
use crate::operations::tags::history_at;

/// Concurrent reads per node. The others wait here, where no time limit runs.
const READS_PER_NODE_MAX: usize = 16;
/// Concurrent reads per shard, so that a shard without a quorum does not take all the turns of its node.
const READS_PER_SHARD_MAX: usize = 8;
/// With more watchers than this, a read asks for all readers instead of naming them.
const NAMED_MAX: usize = 4096;
/// Time limit of a read, once it has its turn.
const READ_TIME: TimeLimit = TimeLimit::from_secs(2).plus_trips(2);
/// Additional time for the response to a long poll.
const POLL_GRACE: TimeLimit = TimeLimit::from_secs(5).plus_trips(2);

#[derive(Debug)]
pub(super) struct Reader<N> {
    forward: Arc<Forward<N>>,
    shards: Lanes<Option<ShardId>>,
    /// By the address of the owner.
    nodes: Lanes<Option<String>>,
}

/// What a follower has read last.
#[derive(Clone, Copy, Debug)]
pub(super) struct Known {
    pub(super) version: Version,
    /// Set if end users watch a child: see [`Response::FollowedWith`].
    pub(super) ancestry: Option<u64>,
}

impl<N: Nodes> Reader<N> {
    pub(super) fn new(forward: Arc<Forward<N>>) -> Self {
        Self { forward, shards: Lanes::new(READS_PER_SHARD_MAX), nodes: Lanes::new(READS_PER_NODE_MAX) }
    }

    /// See [`Forward::deployments`].
    pub(super) fn deployments(&self) -> watch::Receiver<()> {
        self.forward.deployments()
    }

    /// Reads an entity whose version is probably `near` or a little higher. `None` if the read should be repeated.
    pub(super) async fn snapshot(&self, key: &EntityKey, near: Version) -> Option<Snapshot> {
        let _turn = self.turn(key).await;
        let reply = self
            .forward
            .read(Acting::Trusted, key, Consistency::Linearizable, "", self.forward.time(READ_TIME))
            .await
            .ok()?;
        let refusal = match reply.response() {
            Response::State { version, state, seen } => {
                let tag = Tag { version, history: history_at(self.forward.nodes(), seen) };
                return Some(Snapshot::State(tag, reply.part(state)));
            }
            Response::Refused(refusal) => refusal,
            _ => return None,
        };
        match refusal.code {
            Code::NotFound => Some(Snapshot::Absent),
            Code::Deleted => {
                let history = refusal.seen.and_then(|seen| history_at(self.forward.nodes(), seen));
                Some(match self.find_tombstone(key, near).await? {
                    0 => Snapshot::Absent,
                    version => Snapshot::Deleted(Tag { version, history }),
                })
            }
            code if code.is_retryable() => None,
            code => Some(Snapshot::Refused(code, refusal.detail.to_owned())),
        }
    }

    /// Reads the shown fields of an entity, who may see them, and its [ancestry](Known::ancestry). Other principals than `watchers`
    /// may be left out, and so may the states for all `wanted` additions but the first. `None` if the read should be repeated.
    pub(super) async fn shown(
        &self,
        key: &EntityKey,
        watchers: &[&str],
        wanted: &[Additions],
    ) -> Option<(Snapshot, Audience, Option<u64>)> {
        let _turn = self.turn(key).await;
        let time = self.forward.time(READ_TIME);
        let watched = Watched { watchers: (watchers.len() <= NAMED_MAX).then_some(watchers), wanted, view: None };
        let reply = self.forward.watched(Acting::ANY_USER, key, watched, time).await.ok()?;
        match reply.response() {
            // These refusals depend on the kind alone.
            Response::Refused(refusal) if matches!(refusal.code, Code::UnknownKind | Code::Forbidden) => {
                Some((Snapshot::Refused(refusal.code, refusal.detail.to_owned()), Audience::anyone(), None))
            }
            _ => followed(&reply),
        }
    }

    /// Reads an entity in a held view: its shown fields and their audience if there are `watchers`, and otherwise its whole state.
    /// `None` if the read should be repeated in another view.
    pub(super) async fn in_view(
        &self,
        key: &EntityKey,
        watchers: Option<&[&str]>,
        wanted: &[Additions],
        view: ViewId,
    ) -> Option<(Snapshot, Audience)> {
        let _turn = self.turn(key).await;
        let acting = if watchers.is_some() { Acting::ANY_USER } else { Acting::Trusted };
        let asked = Watched { watchers: Some(watchers.unwrap_or_default()), wanted, view: Some(view) };
        let reply = self.forward.watched(acting, key, asked, self.forward.time(READ_TIME)).await.ok()?;
        match reply.response() {
            Response::Refused(refusal) if refusal.code != Code::Overloaded && refusal.detail != VIEW_LOST => {
                Some((Snapshot::Refused(refusal.code, refusal.detail.to_owned()), Audience::default()))
            }
            _ => followed(&reply).map(|(snapshot, audience, _)| (snapshot, audience)),
        }
    }

    /// Returns whether the entity has changed. `None` if the owner does not answer.
    pub(super) async fn has_changed(&self, key: &EntityKey, known: Known) -> Option<bool> {
        let _turn = self.turn(key).await;
        self.poll(key, known, Duration::ZERO).await
    }

    /// Like [`Self::has_changed`], and waits for a change up to `wait`.
    pub(super) async fn poll(
        &self,
        key: &EntityKey,
        Known { version, ancestry }: Known,
        wait: Duration,
    ) -> Option<bool> {
        let reply = match ancestry {
            None => self.first_event(key, version, wait).await?,
            Some(ancestry) => self.forward.await_change(key, (version, ancestry), wait, self.time(wait)).await.ok()?,
        };
        Some(match reply.response() {
            Response::Events { events, .. } => !events.is_empty(),
            Response::Changed(has_changed) => has_changed,
            // An ancestor was deleted.
            Response::Refused(refusal) => refusal.code == Code::NotFound && version > 0 && key.has_parent(),
            _ => false,
        })
    }

    /// Finds the version of a deleted entity, which nodes do not send with their refusal. It searches for the end of the history,
    /// by doubling and then halving. `None` if a read fails, or the entity is not deleted any more. 0 for a child that is deleted
    /// with an ancestor, and has no tombstone of its own yet.
    async fn find_tombstone(&self, key: &EntityKey, near: Version) -> Option<Version> {
        // The version is above `low`, and at most `high`.
        let (mut low, mut high): (Version, Option<Version>) = (0, None);
        let mut after = near.saturating_sub(1);
        for _ in 0..2 * Version::BITS {
            let reply = self.first_event(key, after, Duration::ZERO).await?;
            let (events, next) = match reply.response() {
                Response::Events { events, next, .. } => (events, next),
                Response::Refused(refusal) if refusal.code == Code::NotFound && key.has_parent() => return Some(0),
                _ => return None,
            };
            match (events.last(), next) {
                (Some(event), None) => return (event.event_type == TOMBSTONE).then_some(event.version),
                (Some(event), Some(_)) => low = event.version,
                (None, _) => high = Some(after),
            }
            after = match high {
                None => low.saturating_mul(2),
                Some(high) if high > low => low.midpoint(high),
                Some(_) => return None,
            };
        }
        None
    }

    async fn first_event(&self, key: &EntityKey, after: Version, wait: Duration) -> Option<Reply> {
        let page = Page {
            after,
            limit: 1,
            // Nodes recognize a watch by this limit, and refuse its poll once an ancestor is deleted.
            bytes_max: 1,
            consistency: Consistency::Linearizable,
            wait,
            is_live: true,
            upcasts: false,
        };
        // Only the version of the event is used, so this serves the followers of end users too.
        self.forward.events(Acting::Trusted, key, page, "", self.time(wait)).await.ok()
    }

    /// The time limit of a request that may wait for so long.
    fn time(&self, wait: Duration) -> Duration {
        if wait.is_zero() { self.forward.time(READ_TIME) } else { wait + self.forward.time(POLL_GRACE) }
    }

    /// Waits until a read of `key` may begin.
    async fn turn(&self, key: &EntityKey) -> [Option<OwnedSemaphorePermit>; 2] {
        let shard = self.forward.nodes().table().place(key).map(|(shard, _)| shard);
        let of_shard = self.shards.enter(shard).await;
        // Looked up after the wait, during which the owner may have changed.
        let owner = self.forward.nodes().table().place(key).and_then(|(_, owner)| Some(owner?.address.clone()));
        [of_shard, self.nodes.enter(owner).await]
    }
}

/// The content of a form of [`Response::Followed`], its audience and its ancestry.
fn followed(reply: &Reply) -> Option<(Snapshot, Audience, Option<u64>)> {
    let (history, Followed { version, content, readers }, joint, ancestry, added) = match reply.response() {
        Response::Followed(followed) => (None, followed, Vec::new(), None, None),
        Response::FollowedIn(history, followed) => (Some(history), followed, Vec::new(), None, None),
        Response::FollowedWith { history, followed, joint, ancestry } => (history, followed, joint, ancestry, None),
        Response::FollowedByReader { history, followed, joint, ancestry, added } => {
            (history, followed, joint, ancestry, Some(added))
        }
        _ => return None,
    };
    let snapshot = match content {
        Content::State(state) => Snapshot::State(Tag { version, history }, reply.part(state)),
        Content::Nothing if version == 0 => Snapshot::Absent,
        Content::Nothing => Snapshot::Deleted(Tag { version, history }),
        Content::Unreadable => Snapshot::Refused(Code::Internal, "the entity's history cannot be read".to_owned()),
    };
    let added = added.map_or_else(Added::default, |added| *added);
    Some((snapshot, Audience::new(Readers { joint, ..readers }, added), ancestry))
}

//! The reads of entities for frames. They need no follower, and count towards the same limits.

use std::sync::Arc;

use berth_shared::key::EntityKey;
use berth_shared::protocol::access::Additions;
use berth_shared::protocol::views::ViewId;
use bytes::Bytes;
use tokio::sync::OwnedSemaphorePermit;

use super::follower::KEPT_BYTES_MAX;
use super::{Audience, Snapshot, Watches};
use crate::nodes::Nodes;

/// Counts one entity towards `watched_entities_max`, until it is dropped.
#[derive(Debug)]
pub(crate) struct EntityPlace {
    _counted: Arc<()>,
}

impl<N: Nodes> Watches<N> {
    /// `None` if the gateway watches as many entities as it may.
    pub(crate) fn enter_framed(&self) -> Option<EntityPlace> {
        let followed = self.followed.lock();
        (followed.len() + framed_count(&self.framed) < self.entities_max)
            .then(|| EntityPlace { _counted: self.framed.clone() })
    }

    /// One of the gateway's long polls, unless all are taken.
    pub(crate) fn enter_poll(&self) -> Option<OwnedSemaphorePermit> {
        self.waits.polls.clone().try_acquire_owned().ok()
    }

    /// Reads an entity in a held view: its shown fields and their audience if there are `watchers`, and otherwise its whole state.
    /// The audience has the state for at least the first of the `wanted` additions. `None` if the read should be repeated in another view.
    pub(crate) async fn read_in_view(
        &self,
        key: &EntityKey,
        watchers: Option<&[&str]>,
        wanted: &[Additions],
        view: ViewId,
    ) -> Option<(Snapshot, Audience)> {
        self.reader.in_view(key, watchers, wanted, view).await
    }

    /// Prepares a snapshot for being kept, and returns the room that it takes. `None` if there is none, or it is a refusal.
    pub(crate) fn keep(&self, snapshot: Snapshot) -> Option<(Snapshot, OwnedSemaphorePermit)> {
        let (bytes, snapshot) = match snapshot {
            // A copy, because the state shares a connection's buffer.
            Snapshot::State(tag, state) => (state.len(), Snapshot::State(tag, Bytes::copy_from_slice(&state))),
            Snapshot::Absent | Snapshot::Deleted(_) => (0, snapshot),
            Snapshot::Refused(..) | Snapshot::Stale => return None,
        };
        let counted = if bytes > KEPT_BYTES_MAX { u32::try_from(bytes).ok()? } else { 0 };
        Some((snapshot, self.waits.large_views.clone().try_acquire_many_owned(counted).ok()?))
    }
}

/// The number of [`EntityPlace`]s.
pub(super) fn framed_count(framed: &Arc<()>) -> usize {
    Arc::strong_count(framed) - 1
}

//! One end user's view of an entity that a follower reads for all its users. A user that may not read the entity gets the same
//! messages as for one that does not exist.

use std::sync::Arc;

use berth_shared::auth::Principal;
use berth_shared::key::EntityKey;
use berth_shared::protocol::access::{Readers, User};
use berth_shared::seam::Seams;

use super::follower::News;
use super::reader::Reader;
use super::{OWN_READ_TIME, Snapshot, SnapshotMark, Subscription};
use crate::nodes::Nodes;

/// The caller of a subscription to which the kind's rules apply.
pub(super) struct Watcher {
    pub(super) principal: Principal,
    /// Identifies the follower's last news that was dealt with. The client may have been sent something else, or nothing.
    pub(super) taken: Option<SnapshotMark>,
}

impl Subscription {
    /// What the subscription's user may see of `news`. `None` if it takes a read, which has failed.
    pub(super) async fn view<N: Nodes>(
        &mut self,
        news: News,
        reader: &Arc<Reader<N>>,
        seams: &Seams,
    ) -> Option<Snapshot> {
        let principal = self.user.as_ref()?.principal.clone();
        // After a read of its own, the client may have a later state than the follower has found in the same time.
        let kept = news.snapshot.zip(news.readers).filter(|_| news.round > self.outdated_round);
        let snapshot = match kept {
            Some((snapshot, readers)) => seen_by(&principal, &self.key, snapshot, &readers),
            None => {
                // In a task of its own, because it holds permits, and a stream is not polled while its client is slow.
                let (reader, key, spawner, time) =
                    (reader.clone(), self.key.clone(), seams.spawner, seams.time(OWN_READ_TIME));
                let read = async move {
                    let (snapshot, readers, _) =
                        spawner.timeout(time, reader.shown(&key, &[&*principal.name])).await??;
                    Some(seen_by(&principal, &key, snapshot, &readers))
                };
                let snapshot = spawner.spawn(read).await.ok()??;
                self.outdated_round = self.board.round();
                snapshot
            }
        };
        self.user.as_mut()?.taken = Some(news.mark);
        Some(snapshot)
    }
}

fn seen_by(principal: &Principal, key: &EntityKey, snapshot: Snapshot, readers: &Readers) -> Snapshot {
    let user = User { principal: &principal.name, claims: &principal.claims };
    if readers.include(user, key.id()) { snapshot } else { Snapshot::Absent }
}

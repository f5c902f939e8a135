//! One end user's view of an entity that a follower reads for all its users. A user that may not read the entity gets the same
//! messages as for one that does not exist.

use std::sync::Arc;

use berth_shared::auth::Principal;
use berth_shared::problem::Code;
use berth_shared::protocol::access::Additions;
use berth_shared::protocol::query::FieldPath;
use berth_shared::seam::Seams;

use super::follower::News;
use super::reader::Reader;
use super::{Audience, OWN_READ_TIME, Snapshot, SnapshotMark, Subscription};
use crate::nodes::Nodes;

/// The first read of a subscription's own may only tell which additions its user has now.
const OWN_READS_MAX: usize = 2;

/// The caller of a subscription to which the kind's rules apply.
pub(super) struct Watcher {
    pub(super) principal: Principal,
    /// Identifies the follower's last news that was dealt with. The client may have been sent something else, or nothing.
    pub(super) taken: Option<SnapshotMark>,
    /// The user's additions at the last read. The follower asks for their state.
    pub(super) additions: Additions,
    /// The subscription is refused once the user reads a state without seeing one of these fields.
    needed: Vec<FieldPath>,
}

impl Watcher {
    pub(super) fn new(principal: &Principal, needed: &[FieldPath]) -> Self {
        Self { principal: principal.clone(), taken: None, additions: Additions::NONE, needed: needed.to_vec() }
    }
}

impl Subscription {
    /// What the subscription's user may see of `news`. `None` if it takes a read, which has failed.
    pub(super) async fn view<N: Nodes>(
        &mut self,
        news: News,
        reader: &Arc<Reader<N>>,
        seams: &Seams,
    ) -> Option<Snapshot> {
        // After a read of its own, the client may have a later state than the follower has found in the same time.
        let kept = news.snapshot.zip(news.audience).filter(|_| news.round > self.outdated_round);
        let mut seen = kept.and_then(|(snapshot, audience)| self.seen_of(&snapshot, &audience));
        for _ in 0..OWN_READS_MAX {
            if seen.is_some() {
                break;
            }
            let (snapshot, audience) = self.read_own(reader, seams).await?;
            seen = self.seen_of(&snapshot, &audience);
        }

        let snapshot = seen?;
        self.user.as_mut()?.taken = Some(news.mark);
        Some(snapshot)
    }

    /// Also notes the user's additions. `None` if the read lacks the state for them.
    fn seen_of(&mut self, snapshot: &Snapshot, audience: &Audience) -> Option<Snapshot> {
        let watcher = self.user.as_mut()?;
        let judged = audience.judge(&watcher.principal, &self.key);
        let additions = judged.unwrap_or_default();
        self.board.replace_additions(std::mem::replace(&mut watcher.additions, additions), additions);

        let has_state = judged.is_some() && matches!(snapshot, Snapshot::State(..));
        match watcher.needed.iter().find(|field| has_state && audience.hides(additions, field)) {
            Some(field) => {
                let why = format!("no access rule shows the field {field} of this entity to this caller");
                Some(Snapshot::Refused(Code::Forbidden, why))
            }
            None => audience.seen(judged, snapshot),
        }
    }

    /// Reads in a task of its own, because that holds permits, and a stream is not polled while its client is slow.
    async fn read_own<N: Nodes>(&mut self, reader: &Arc<Reader<N>>, seams: &Seams) -> Option<(Snapshot, Audience)> {
        let watcher = self.user.as_ref()?;
        let name = watcher.principal.name.clone();
        let wanted = Vec::from_iter(Some(watcher.additions).filter(|additions| *additions != Additions::NONE));
        let reader = reader.clone();
        let key = self.key.clone();
        let spawner = seams.spawner;
        let time = seams.time(OWN_READ_TIME);

        let read = async move { spawner.timeout(time, reader.shown(&key, &[&*name], &wanted)).await? };
        let (snapshot, audience, _) = spawner.spawn(read).await.ok()??;
        self.outdated_round = self.board.round();
        Some((snapshot, audience))
    }
}

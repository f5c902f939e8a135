//! Retains log entries for members that are catching up: those after the snapshot that is being sent, and those that live
//! followers still lack. Otherwise, under constant writes, a member would need one snapshot after another. Pure except for the
//! lock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use berth_node_shard::group::Follower;
use berth_shared::ids::{LogIndex, ReplicaId};
use berth_shared::seam::BootInstant;

/// Nothing is kept for a follower that has been silent for this long. It may be away for days.
const AWAY_AFTER: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Default)]
pub(super) struct Needed(Arc<Mutex<Entries>>);

#[derive(Debug, Default)]
struct Entries {
    /// Last entry of each snapshot being sent. Bounded by the members of the group.
    sent: BTreeMap<ReplicaId, LogIndex>,
    /// Last entry that is archived, if those after it are wanted.
    archived: Option<LogIndex>,
}

/// Retains the entries after a snapshot that is being sent, until it is dropped.
pub(super) struct Sent {
    needed: Needed,
    to: ReplicaId,
}

impl Needed {
    /// Registers a snapshot that ends with `last` and is being sent to `to`.
    pub(super) fn begin(&self, to: ReplicaId, last: LogIndex) -> Sent {
        self.0.lock().sent.insert(to, last);
        Sent { needed: self.clone(), to }
    }

    /// Retains the entries after `index`; `None`: none.
    pub(super) fn retain_after(&self, index: Option<LogIndex>) {
        self.0.lock().archived = index;
    }

    /// Last entry that no live member needs any more. `purged` is the last purged one; members that lack entries before it
    /// need a snapshot anyway. With `has_room`, what is not archived is needed too.
    pub(super) fn needless<'a>(
        &self,
        followers: impl Iterator<Item = &'a Follower>,
        purged: Option<LogIndex>,
        has_room: bool,
        now: BootInstant,
    ) -> LogIndex {
        let is_live = |follower: &&Follower| follower.answered.is_some_and(|at| now.since(at) < AWAY_AFTER);
        let has = followers.filter(is_live).map(|follower| follower.matched.unwrap_or(0));
        let reached = has.filter(|matched| purged.is_none_or(|purged| *matched >= purged));
        let entries = self.0.lock();
        reached
            .chain(entries.sent.values().copied())
            .chain(entries.archived.filter(|_| has_room))
            .min()
            .unwrap_or(LogIndex::MAX)
    }
}

impl Drop for Sent {
    fn drop(&mut self) {
        self.needed.0.lock().sent.remove(&self.to);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: BootInstant = BootInstant(60_000_000_000);

    fn follower(matched: Option<LogIndex>, answered_before: Duration) -> Follower {
        Follower {
            matched,
            answered: Some(BootInstant(NOW.0 - answered_before.as_nanos() as u64)),
            ..Follower::default()
        }
    }

    #[test]
    fn entries_are_kept_for_live_followers_and_snapshots_on_their_way() {
        let (needed, soon) = (Needed::default(), Duration::from_millis(90));
        let needless = |followers: &[Follower], purged| needed.needless(followers.iter(), purged, true, NOW);
        assert_eq!(needless(&[], None), LogIndex::MAX);
        let followers = [follower(Some(80), soon), follower(Some(90), soon), follower(Some(9), AWAY_AFTER)];
        assert_eq!(needless(&followers, Some(20)), 80);
        let sent = needed.begin(ReplicaId(7), 50);
        assert_eq!(needless(&followers, Some(20)), 50);
        drop(sent);
        assert_eq!(needless(&followers, Some(20)), 80);
        needed.retain_after(Some(30));
        assert_eq!(needless(&followers, Some(20)), 30);
        assert_eq!(needed.needless(followers.iter(), Some(20), false, NOW), 80);
        needed.retain_after(None);
        assert_eq!(needless(&followers, Some(20)), 80);
    }

    #[test]
    fn nothing_is_kept_for_a_follower_that_needs_a_snapshot_anyway() {
        let (needed, soon) = (Needed::default(), Duration::from_millis(90));
        let blank = [follower(None, soon), follower(Some(80), soon)];
        assert_eq!(needed.needless(blank.iter(), None, true, NOW), 0, "it can still be sent everything");
        assert_eq!(needed.needless(blank.iter(), Some(20), true, NOW), 80);
    }
}

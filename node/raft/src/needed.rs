//! Retains log entries for members that are catching up: those after the snapshot that is being sent, and those that live
//! followers still lack. Otherwise, under constant writes, a member would need one snapshot after another. For a while, it also retains
//! them for voters that are away, so that a restart costs what they have missed. A follower without room for its entries counts as
//! away. Pure except for the lock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use berth_node_shard::group::{Follower, Observed};
use berth_shared::ids::{LogIndex, ReplicaId, Term};
use berth_shared::seam::BootInstant;

/// A follower that has been silent for this long is away.
const AWAY_AFTER: Duration = Duration::from_secs(5);
/// Nothing is kept for longer for a voter that is away. The log may have erased data, which must be gone within a day.
const AWAY_MAX: Duration = Duration::from_hours(12);

#[derive(Clone, Debug, Default)]
pub(super) struct Needed(Arc<Mutex<Entries>>);

#[derive(Debug, Default)]
struct Entries {
    /// Last entry of each snapshot being sent. Bounded by the members of the group.
    sent: BTreeMap<ReplicaId, LogIndex>,
    /// Last entry that is archived, if those after it are wanted.
    archived: Option<LogIndex>,
    /// The term in which this replica has led last, and when it first wanted to purge in it.
    led_since: Option<(Term, BootInstant)>,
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

    /// True if a snapshot is being sent that needs entries up to `index` afterwards.
    pub(super) fn is_sending_before(&self, index: LogIndex) -> bool {
        self.0.lock().sent.values().any(|last| *last < index)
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
        let is_live = |follower: &&Follower| {
            follower.refuses_since.is_none() && follower.answered.is_some_and(|at| now.since(at) < AWAY_AFTER)
        };
        let has = followers.filter(is_live).map(|follower| follower.matched.unwrap_or(0));
        let reached = has.filter(|matched| purged.is_none_or(|purged| *matched >= purged));
        let entries = self.0.lock();
        reached
            .chain(entries.sent.values().copied())
            .chain(entries.archived.filter(|_| has_room))
            .min()
            .unwrap_or(LogIndex::MAX)
    }

    /// Last entry that no voter needs if it returns within `patience`. `purged` is the last purged one.
    pub(super) fn needless_for_returns(
        &self,
        observed: &Observed,
        purged: LogIndex,
        patience: Duration,
        now: BootInstant,
    ) -> LogIndex {
        let led_since = {
            let mut entries = self.0.lock();
            entries.led_since.take_if(|(term, _)| *term != observed.term);
            entries.led_since.get_or_insert((observed.term, now)).1
        };

        let needless = |follower: &Follower| {
            // A new leader does not know how far a voter has come that left before its election, so that one may need all entries.
            let (has, since) =
                follower.matched.zip(follower.refuses_since.or(follower.answered)).unwrap_or((purged, led_since));
            (now.since(since) < patience.min(AWAY_MAX)).then_some(has)
        };
        let voters = observed.followers.iter().filter(|(node, _)| !observed.learners.contains(node));
        voters.filter_map(|(_, follower)| needless(follower)).min().unwrap_or(LogIndex::MAX)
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
    fn entries_are_kept_for_voters_that_may_return() {
        let (needed, minute) = (Needed::default(), Duration::from_mins(1));
        let needless = |away: Follower, is_learner: bool, term, now| {
            let node = berth_shared::ids::NodeId(2);
            let observed = Observed {
                term,
                configurations: Vec::new(),
                learners: is_learner.then_some(node).into_iter().collect(),
                is_committed: true,
                changed: 1,
                last: 100,
                followers: [(node, away)].into(),
            };
            needed.needless_for_returns(&observed, 20, minute, now)
        };
        assert_eq!(needless(follower(Some(30), minute / 2), false, 1, NOW), 30);
        assert_eq!(needless(follower(Some(30), minute), false, 1, NOW), LogIndex::MAX);
        let full = Follower { refuses_since: Some(NOW - minute), ..follower(Some(30), Duration::ZERO) };
        assert_eq!(needless(full, false, 1, NOW), LogIndex::MAX, "it answers, but stores nothing");
        assert_eq!(needed.needless([full].iter(), Some(20), true, NOW), LogIndex::MAX);
        assert_eq!(needless(follower(Some(30), minute / 2), true, 1, NOW), LogIndex::MAX);

        assert_eq!(needless(Follower::default(), false, 1, NOW + minute / 2), 20, "it left before the election");
        assert_eq!(needless(Follower::default(), false, 1, NOW + minute), LogIndex::MAX);
        assert_eq!(needless(Follower::default(), false, 2, NOW + minute), 20);
    }

    #[test]
    fn nothing_is_kept_for_a_follower_that_needs_a_snapshot_anyway() {
        let (needed, soon) = (Needed::default(), Duration::from_millis(90));
        let blank = [follower(None, soon), follower(Some(80), soon)];
        assert_eq!(needed.needless(blank.iter(), None, true, NOW), 0, "it can still be sent everything");
        assert_eq!(needed.needless(blank.iter(), Some(20), true, NOW), 80);
    }
}

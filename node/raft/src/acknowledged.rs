//! Records when members acknowledged that this replica leads, by our own count. The library's is not enough for a lease: it
//! knows nothing of each member's promise, and includes the probes that `voter_logs` answers without asking the member.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::watch;

use berth_shared::ids::{ReplicaId, Term};
use berth_shared::seam::BootInstant;

use super::losses::Losses;

/// Answers of the members of one group.
#[derive(Debug)]
pub(super) struct Acknowledged {
    newest: Mutex<Newest>,
    changed: watch::Sender<()>,
    pub(super) losses: Losses,
}

/// Answers in one term only, because a leader needs no others. Bounded by the members asked in that term.
#[derive(Debug, Default)]
struct Newest {
    term: Term,
    members: BTreeMap<ReplicaId, Answered>,
}

#[derive(Clone, Copy, Debug)]
struct Answered {
    /// Send time of the newest append that the member has answered.
    sent: BootInstant,
    /// End of the longest lease that it has granted. A restart does not revoke it (rule R2).
    lease_end: BootInstant,
}

impl Acknowledged {
    pub(super) fn new() -> Self {
        Self { newest: Mutex::default(), changed: watch::Sender::new(()), losses: Losses::default() }
    }

    /// Records that the member follows the leader of `term`: it answered an append that was sent at `sent` or later, and
    /// has granted a `lease` from then on.
    pub(super) fn note(&self, member: ReplicaId, term: Term, sent: BootInstant, lease: Duration) {
        let is_awaited = {
            let mut newest = self.newest.lock();
            if term < newest.term {
                return;
            }
            if term > newest.term {
                *newest = Newest { term, members: BTreeMap::new() };
            }
            let lease_end = sent + lease;
            let before = newest.members.entry(member).or_insert(Answered { sent, lease_end });
            *before = Answered { sent: sent.max(before.sent), lease_end: lease_end.max(before.lease_end) };
            // Waiting is rare, and a notification has a cost even without receivers. A later receiver sees this answer
            // anyway.
            self.changed.receiver_count() > 0
        };
        if is_awaited {
            self.changed.send_replace(());
        }
    }

    /// Latest time such that a majority of each of `configurations` has answered an append that `leader` sent then or later,
    /// as the leader of `term`. The leader itself counts as having answered.
    pub(super) fn quorum(
        &self,
        term: Term,
        leader: ReplicaId,
        configurations: &[BTreeSet<u64>],
    ) -> Option<BootInstant> {
        self.of_majorities(term, leader, configurations, |answered| answered.sent)
    }

    /// Latest time until which a majority of each of `configurations` has granted `leader` a lease in `term`.
    pub(super) fn lease_end(
        &self,
        term: Term,
        leader: ReplicaId,
        configurations: &[BTreeSet<u64>],
    ) -> Option<BootInstant> {
        self.of_majorities(term, leader, configurations, |answered| answered.lease_end)
    }

    fn of_majorities(
        &self,
        term: Term,
        leader: ReplicaId,
        configurations: &[BTreeSet<u64>],
        time: fn(&Answered) -> BootInstant,
    ) -> Option<BootInstant> {
        let newest = self.newest.lock();
        let of_voter = |voter: &u64| match ReplicaId(*voter) {
            voter if voter == leader => Some(BootInstant(u64::MAX)),
            voter if newest.term == term => newest.members.get(&voter).map(time),
            _ => None,
        };
        let majority = |voters: &BTreeSet<u64>| {
            let mut times: SmallVec<Option<BootInstant>, 5> = voters.iter().map(of_voter).collect();
            times.sort_unstable();
            // No answer sorts first, so a majority is at or above the one in the middle, the lower of two.
            *times.get((times.len().checked_sub(1)?) / 2)?
        };
        configurations.iter().map(majority).try_fold(BootInstant(u64::MAX), |least, time| Some(least.min(time?)))
    }

    /// Send time of the newest append that each member has answered to the leader of `term`.
    pub(super) fn answered(&self, term: Term) -> BTreeMap<ReplicaId, BootInstant> {
        let newest = self.newest.lock();
        let members = newest.members.iter().filter(|_| newest.term == term);
        members.map(|(member, answered)| (*member, answered.sent)).collect()
    }

    /// Notified of every answer after this call.
    pub(super) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OURS: ReplicaId = ReplicaId(1);

    fn voters<const N: usize>(ids: [u64; N]) -> BTreeSet<u64> {
        BTreeSet::from(ids)
    }

    fn noted(answers: &[(u64, Term, u64)]) -> Acknowledged {
        let acknowledged = Acknowledged::new();
        answers.iter().for_each(|(member, term, sent)| {
            acknowledged.note(ReplicaId(*member), *term, BootInstant(*sent), Duration::ZERO);
        });
        acknowledged
    }

    #[test]
    fn a_majority_counts_from_the_oldest_answer_that_it_needs() {
        let quorum = |answers, voters| noted(answers).quorum(7, OURS, &[voters]).map(|at| at.0);
        assert_eq!(quorum(&[], voters([1, 2, 3])), None);
        assert_eq!(quorum(&[(2, 7, 50)], voters([1, 2, 3])), Some(50), "ours and one more");
        assert_eq!(quorum(&[(2, 7, 50), (3, 7, 60)], voters([1, 2, 3])), Some(60));
        assert_eq!(quorum(&[(2, 7, 50), (3, 7, 60)], voters([1, 2, 3, 4, 5])), Some(50));
        assert_eq!(quorum(&[(2, 7, 50)], voters([1, 2, 3, 4])), None, "two of four are no majority");
        assert_eq!(quorum(&[(2, 7, 50), (3, 7, 60)], voters([1, 2, 3, 4])), Some(50));
        assert_eq!(quorum(&[(2, 7, 50), (3, 7, 60)], voters([2, 3, 4])), Some(50), "a leader that is no voter");
        assert_eq!(quorum(&[(9, 7, 50)], voters([1, 2, 3])), None, "who is no voter does not count");
        assert_eq!(quorum(&[], voters([1])), Some(u64::MAX), "alone it needs nobody");
    }

    #[test]
    fn a_lease_ends_with_the_shortest_that_a_majority_needs() {
        let acknowledged = Acknowledged::new();
        let grant = |member, sent, lease| {
            acknowledged.note(ReplicaId(member), 7, BootInstant(sent), Duration::from_nanos(lease));
        };
        let end = |voters| acknowledged.lease_end(7, OURS, &[voters]).map(|at| at.0);
        grant(2, 100, 1620);
        grant(3, 200, 540);
        assert_eq!((end(voters([1, 2, 3])), end(voters([1, 2, 3, 4, 5]))), (Some(1720), Some(740)));
        grant(2, 1500, 540);
        assert_eq!(end(voters([1, 2, 3])), Some(2040), "a later answer does not inherit the longer promise");
    }

    #[test]
    fn both_configurations_of_a_change_must_agree() {
        let acknowledged = noted(&[(2, 7, 50), (4, 7, 40)]);
        let both = [voters([1, 2, 3]), voters([1, 4, 5])];
        assert_eq!(acknowledged.quorum(7, OURS, &both), Some(BootInstant(40)));
        assert_eq!(acknowledged.quorum(7, OURS, &[voters([1, 2, 3]), voters([3, 5, 6])]), None);
    }

    #[test]
    fn answers_count_in_their_term_and_never_make_it_older() {
        let three = [voters([1, 2, 3])];
        let acknowledged = noted(&[(2, 7, 50), (2, 7, 30), (2, 6, 90)]);
        assert_eq!(acknowledged.quorum(7, OURS, &three), Some(BootInstant(50)));
        assert_eq!(acknowledged.quorum(6, OURS, &three), None);
        acknowledged.note(ReplicaId(3), 8, BootInstant(70), Duration::ZERO);
        assert_eq!(acknowledged.quorum(7, OURS, &three), None);
        assert_eq!(acknowledged.quorum(8, OURS, &three), Some(BootInstant(70)));
    }
}

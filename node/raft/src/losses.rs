//! Finds members that have lost data, as after a start from an older copy of their disk: their log lacks entries that they have
//! acknowledged, or their node does not host them. The library repairs the first case without telling its caller, and retries the
//! second for ever. It does not tell of members that refuse entries for lack of room either.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use berth_shared::ids::{LogIndex, ReplicaId, Term};
use berth_shared::seam::BootInstant;

/// A leader's record of the members of one group.
#[derive(Debug, Default)]
pub(super) struct Losses {
    /// The newest term, and the members that were asked in it.
    newest: Mutex<(Term, BTreeMap<ReplicaId, Member>)>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Member {
    /// The last entry that it has acknowledged, and when that answer arrived.
    stored: Option<(LogIndex, BootInstant)>,
    /// True if the last answer of its node was that it is not there.
    pub(super) is_absent: bool,
    /// When its log was last found to have gone back.
    pub(super) reverted: Option<BootInstant>,
    /// The entry after which it has last refused others for lack of room, and when its refusals began.
    refused: Option<(Option<LogIndex>, BootInstant)>,
}

impl Losses {
    pub(super) fn of(&self, member: ReplicaId, term: Term) -> Member {
        let newest = self.newest.lock();
        newest.1.get(&member).filter(|_| newest.0 == term).copied().unwrap_or_default()
    }

    /// Changes the record of a member, unless a later term has begun.
    pub(super) fn note(&self, member: ReplicaId, term: Term, change: impl FnOnce(&mut Member)) {
        let mut newest = self.newest.lock();
        if term > newest.0 {
            *newest = (term, BTreeMap::new());
        }
        if term == newest.0 {
            change(newest.1.entry(member).or_default());
        }
    }
}

impl Member {
    /// Records that the member has the entries up to `index` on its disk.
    pub(super) fn store(&mut self, index: LogIndex, now: BootInstant) {
        if self.stored.is_none_or(|(stored, _)| stored < index) {
            self.stored = Some((index, now));
        }
        self.refused.take_if(|(after, _)| *after < Some(index));
    }

    /// Records that the member has no room for the entries after `previous`.
    pub(super) fn refuse(&mut self, previous: Option<LogIndex>, now: BootInstant) {
        self.refused = Some((previous, self.refused.map_or(now, |(_, since)| since)));
    }

    /// Since when the member refuses entries. A snapshot ends that too, which only `matched` shows.
    pub(super) fn refuses_since(&self, matched: Option<LogIndex>) -> Option<BootInstant> {
        self.refused.filter(|(after, _)| matched <= *after).map(|(_, since)| since)
    }

    /// True if the member had acknowledged the entry before `sent`. A request that was sent earlier may have arrived before the
    /// entry did.
    pub(super) fn had(&self, index: LogIndex, sent: BootInstant) -> bool {
        self.stored.is_some_and(|(stored, at)| index <= stored && at < sent)
    }

    pub(super) fn revert(&mut self, now: BootInstant) {
        (self.stored, self.reverted) = (None, Some(now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_earlier_acknowledgement_of_the_term_counts() {
        let (losses, member) = (Losses::default(), ReplicaId(2));
        losses.note(member, 7, |member| member.store(10, BootInstant(50)));
        losses.note(member, 7, |member| member.store(9, BootInstant(70)));
        losses.note(member, 6, |member| member.store(20, BootInstant(55)));
        let had = |term, index, sent| losses.of(member, term).had(index, BootInstant(sent));
        assert!(had(7, 10, 60) && had(7, 3, 60));
        assert!(!had(7, 11, 60) && !had(7, 10, 50) && !had(8, 10, 60));
    }

    #[test]
    fn a_refusal_lasts_until_the_member_is_past_it() {
        let mut member = Member::default();
        member.refuse(Some(10), BootInstant(50));
        member.refuse(Some(10), BootInstant(60));
        assert_eq!([Some(10), Some(30)].map(|matched| member.refuses_since(matched)), [Some(BootInstant(50)), None]);

        member.store(11, BootInstant(70));
        assert_eq!(member.refuses_since(Some(10)), None);
    }
}

//! Validates messages before the consensus library sees them. The library expects members that follow the protocol: it
//! asserts what they could not violate, and a failed assertion ends the node. Some invalid messages would even make the
//! receiver lead. So everything that no member sends is refused here, judged by the receiver's own state. Pure.

use std::cmp::Ordering;

use berth_shared::ids::{LogId, ReplicaId, Term};

use super::message::{Append, Campaign, Transfer, Vote};

/// Limit for a term ahead of ours. Terms count elections, so nobody has missed this many. It also keeps terms away from the
/// end of their range, after which there could be no election.
const TERMS_AHEAD_MAX: Term = 1 << 32;
/// No log gets this long. The library adds to indexes without overflow checks.
const INDEX_MAX: u64 = 1 << 62;

/// State of the receiver.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ours {
    pub(super) replica: ReplicaId,
    pub(super) vote: Vote,
    /// An entry that is known to be committed, not necessarily the last one.
    pub(super) committed: Option<LogId>,
}

/// The one refusal that members can cause: they have elected a leader while one of them ran on an older copy of its disk.
pub(super) const CONTRADICTS_COMMITTED: &str = "it contradicts what is committed";

type Checked = Result<(), &'static str>;

pub(super) fn append(ours: &Ours, append: &Append<'_>) -> Checked {
    leader(ours, append.vote)?;
    let entries = append.entries.iter().map(|entry| LogId { term: entry.term, index: entry.index });
    let mut before = append.previous;
    for id in append.previous.into_iter().chain(append.committed).chain(entries.clone()) {
        log_id(append.vote, id)?;
        require(
            append.committed.is_none_or(|committed| fit(committed, id)),
            "what it says is committed contradicts its log",
        )?;
        // The library refuses a deposed leader by its vote.
        require(
            append.vote.term < ours.vote.term || ours.committed.is_none_or(|committed| fit(committed, id)),
            CONTRADICTS_COMMITTED,
        )?;
    }
    for id in entries {
        let is_next = before.map_or(id.index == 0, |before| id.index == before.index + 1 && id.term >= before.term);
        require(is_next, "its entries do not follow each other")?;
        before = Some(id);
    }
    Ok(())
}

pub(super) fn campaign(ours: &Ours, campaign: &Campaign) -> Checked {
    let Campaign { vote, last, .. } = campaign;
    term(ours, *vote)?;
    require(!vote.committed, "a candidate is no leader yet")?;
    require(vote.replica != ours.replica, "it asks for a vote in the name of the receiver")?;
    last.map_or(Ok(()), |last| log_id(*vote, last))
}

pub(super) fn transfer(ours: &Ours, transfer: &Transfer) -> Checked {
    leader(ours, transfer.from)?;
    transfer.last.map_or(Ok(()), |last| log_id(transfer.from, last))
}

/// Checks that a message comes from an elected leader other than the receiver.
pub(super) fn leader(ours: &Ours, vote: Vote) -> Checked {
    term(ours, vote)?;
    require(vote.committed, "its sender was not elected")?;
    require(vote.replica != ours.replica, "it names the receiver as the leader")
}

/// Checks a completely received snapshot: its last entry, and the entry of its membership.
pub(super) fn snapshot(ours: &Ours, vote: Vote, last: Option<LogId>, membership: Option<LogId>) -> Checked {
    leader(ours, vote)?;
    let last = last.ok_or("it is a snapshot of nothing")?;
    log_id(vote, last)?;
    require(
        vote.term < ours.vote.term || ours.committed.is_none_or(|committed| fit(committed, last)),
        CONTRADICTS_COMMITTED,
    )?;
    require(
        membership.is_none_or(|membership| membership.index <= last.index && membership.term <= last.term),
        "its members are of an entry after its last one",
    )
}

fn term(ours: &Ours, vote: Vote) -> Checked {
    require(vote.term <= ours.vote.term.saturating_add(TERMS_AHEAD_MAX), "its term is too far ahead")
}

fn log_id(vote: Vote, id: LogId) -> Checked {
    require(id.term <= vote.term, "an entry is of a later term than its sender")?;
    require(id.index <= INDEX_MAX, "an index is out of range")
}

/// True if one log can have both: terms never decrease along a log.
fn fit(one: LogId, other: LogId) -> bool {
    match one.index.cmp(&other.index) {
        Ordering::Less => one.term <= other.term,
        Ordering::Equal => one.term == other.term,
        Ordering::Greater => one.term >= other.term,
    }
}

fn require(holds: bool, otherwise: &'static str) -> Checked {
    if holds { Ok(()) } else { Err(otherwise) }
}

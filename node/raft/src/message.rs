//! Messages within a group, encoded with postcard. Terms, votes and entries have their own encoding here, because the consensus
//! library may change its own. Pure.
//!
//! A request travels inside [`berth_node_transport::wire::NodeRequest::Raft`], and its answer is an [`Answer`]. Batches are sent
//! as the bytes that the journal has: they are not encoded again, are verified on arrival, and share the memory of the
//! received message.
//!
//! Any change of a type here changes the protocol: it needs a new [`berth_shared::cluster_version::ClusterVersion`].

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::impls::leader_id_std::LeaderId;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest,
};
use serde::{Deserialize, Serialize};

use berth_node_storage::record::Batch;
use berth_shared::ids::{LogId, LogIndex, ReplicaId, Term};

use super::{
    PROMISE_MIN, Proposal, RaftLogId, Runtime, Types, decode_membership, encode_membership, from_raft, to_raft,
};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Request<'a> {
    /// Answered with [`Answer::Append`].
    #[serde(borrow)]
    Append(Append<'a>),
    /// Answered with [`Answer::Vote`].
    Vote(Campaign),
    /// Answered with [`Answer::Vote`]; changes nothing.
    PreVote(Campaign),
    /// Answered with [`Answer::Transfer`].
    Transfer(Transfer),
    /// A part of a snapshot. Answered with [`Answer::SnapshotPart`] once it is written, and the last one with
    /// [`Answer::Installed`] once the whole snapshot is the shard's durable content.
    #[serde(borrow)]
    Snapshot(SnapshotPart<'a>),
}

impl Request<'_> {
    /// Term of the sender, or the one that it campaigns for.
    pub(super) fn term(&self) -> Term {
        match self {
            Self::Append(append) => append.vote.term,
            Self::Vote(campaign) | Self::PreVote(campaign) => campaign.vote.term,
            Self::Transfer(transfer) => transfer.from.term,
            Self::Snapshot(part) => part.vote.term,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Answer {
    Append(Appended),
    Vote {
        vote: Vote,
        granted: bool,
        last: Option<LogId>,
    },
    Transfer(Transferred),
    /// The part was written.
    SnapshotPart,
    /// Vote of the receiver. If it is higher than the sender's, nothing was installed.
    Installed(Vote),
    /// The replica is not on this node.
    NotHosted,
    /// Not done, with a reason for people to read.
    Failed(String),
    /// Like [`Answer::Append`], from a replica whose election time-out is longer than [`super::PROMISE_MIN`].
    AppendWithPromise {
        appended: Appended,
        promise_millis: u16,
    },
    /// Answers an empty part while an earlier one is being written.
    WritingSnapshot,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Vote {
    pub(super) term: Term,
    pub(super) replica: ReplicaId,
    /// True if a quorum has granted it, which makes it the vote of a leader.
    pub(super) committed: bool,
}

/// Without entries it is a heartbeat.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Append<'a> {
    pub(super) vote: Vote,
    /// The entry before the first of `entries`.
    pub(super) previous: Option<LogId>,
    pub(super) committed: Option<LogId>,
    #[serde(borrow)]
    pub(super) entries: Vec<Entry<'a>>,
    pub(super) staleness: Option<StalenessBound>,
}

/// Staleness bound from a leader, for reads of its followers: everything acknowledged to a client longer ago than this is
/// among the entries up to `applied`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StalenessBound {
    /// Last entry that the leader itself has applied.
    pub(super) applied: LogIndex,
    /// Time since it sent an append that a quorum has answered, so that nobody else can have led then.
    pub(super) age_micros: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Entry<'a> {
    pub(super) term: Term,
    pub(super) index: LogIndex,
    #[serde(borrow)]
    pub(super) payload: Payload<'a>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Payload<'a> {
    Blank,
    /// As laid out in [`berth_node_storage::record`].
    Batch(#[serde(serialize_with = "serde_bytes::serialize")] &'a [u8]),
    /// Members as encoded in the journal.
    Membership(&'a [u8]),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Appended {
    Success,
    /// The entry before the first one differs here, or is missing.
    Conflict,
    HigherVote(Vote),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Campaign {
    pub(super) vote: Vote,
    /// The last entry of the candidate's log.
    pub(super) last: Option<LogId>,
    /// The leader of the previous term has asked for this, so its lease is no reason to refuse.
    pub(super) leadership_transfer: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Transfer {
    pub(super) from: Vote,
    pub(super) to: ReplicaId,
    pub(super) last: Option<LogId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Transferred {
    Accepted,
    VoteChanged { expected: Vote, actual: Vote },
    NotFlushed { expected: Option<LogId>, actual: Option<LogId> },
}

/// Parts of one snapshot carry the same random `stream` number.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct SnapshotPart<'a> {
    pub(super) stream: u64,
    pub(super) vote: Vote,
    /// In the store's encoding, which numbers the chunks and marks the last one. A stream begins with an
    /// empty one, which asks whether the member has room.
    #[serde(serialize_with = "serde_bytes::serialize")]
    pub(super) chunk: &'a [u8],
}

type RaftVote<R> = <Types<R> as openraft::RaftTypeConfig>::Vote;
type RaftEntry<R> = <Types<R> as openraft::RaftTypeConfig>::Entry;

impl Vote {
    pub(super) fn from_raft<R: Runtime>(vote: &RaftVote<R>) -> Self {
        let LeaderId { term, voted_for } = *vote.leader_id();
        Self { term, replica: ReplicaId(voted_for), committed: vote.is_committed() }
    }

    pub(super) fn to_raft<R: Runtime>(self) -> RaftVote<R> {
        RaftVote::<R> { leader_id: LeaderId { term: self.term, voted_for: self.replica.0 }, committed: self.committed }
    }
}

impl Campaign {
    pub(super) fn from_raft<R: Runtime>(request: &VoteRequest<Types<R>>) -> Self {
        Self {
            vote: Vote::from_raft::<R>(&request.vote),
            last: request.last_log_id.as_ref().map(from_raft),
            leadership_transfer: request.leadership_transfer_from.is_some(),
        }
    }

    /// `ours` is the receiver's vote. The library wants to know which leader has asked for a transfer. A term has only one, so
    /// it is the receiver's leader if that leads the previous term. The lease of any other leader holds.
    pub(super) fn to_raft<R: Runtime>(self, ours: Vote) -> VoteRequest<Types<R>> {
        let mut request = VoteRequest::new(self.vote.to_raft::<R>(), self.last.map(to_raft));
        let is_asked = self.leadership_transfer && ours.committed && self.vote.term.checked_sub(1) == Some(ours.term);
        request.leadership_transfer_from = is_asked.then(|| ours.to_raft::<R>());
        request
    }
}

impl Transfer {
    pub(super) fn from_raft<R: Runtime>(request: &TransferLeaderRequest<Types<R>>) -> Self {
        Self {
            from: Vote::from_raft::<R>(request.from_leader()),
            to: ReplicaId(*request.to_node_id()),
            last: request.last_log_id().map(from_raft),
        }
    }

    pub(super) fn to_raft<R: Runtime>(self) -> TransferLeaderRequest<Types<R>> {
        TransferLeaderRequest::new(self.from.to_raft::<R>(), self.to.0, self.last.map(to_raft))
    }
}

impl Transferred {
    pub(super) fn from_raft<R: Runtime>(response: &TransferLeaderResponse<Types<R>>) -> Self {
        let log_id = |id: &Option<RaftLogId>| id.as_ref().map(from_raft);
        match response {
            Ok(()) => Self::Accepted,
            Err(TransferLeaderError::VoteChanged { expected, actual }) => {
                let (expected, actual) = (Vote::from_raft::<R>(expected), Vote::from_raft::<R>(actual));
                Self::VoteChanged { expected, actual }
            }
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
                Self::NotFlushed { expected: log_id(expected), actual: log_id(actual) }
            }
        }
    }

    pub(super) fn to_raft<R: Runtime>(self) -> TransferLeaderResponse<Types<R>> {
        match self {
            Self::Accepted => Ok(()),
            Self::VoteChanged { expected, actual } => {
                let (expected, actual) = (expected.to_raft::<R>(), actual.to_raft::<R>());
                Err(TransferLeaderError::VoteChanged { expected, actual })
            }
            Self::NotFlushed { expected, actual } => {
                let (expected, actual) = (expected.map(to_raft), actual.map(to_raft));
                Err(TransferLeaderError::LogNotFlushed { expected, actual })
            }
        }
    }
}

impl Answer {
    /// Adds the election time-out of the answering replica to the answer to an append.
    pub(super) fn with_promise(self, promise: Duration) -> Self {
        match self {
            Self::Append(appended) if promise > PROMISE_MIN => Self::AppendWithPromise {
                appended,
                promise_millis: u16::try_from(promise.as_millis()).unwrap_or(u16::MAX),
            },
            other => other,
        }
    }

    /// Reverses [`Self::with_promise`].
    pub(super) fn take_promise(self) -> (Self, Duration) {
        match self {
            Self::AppendWithPromise { appended, promise_millis } => {
                (Self::Append(appended), Duration::from_millis(promise_millis.into()))
            }
            other => (other, PROMISE_MIN),
        }
    }

    /// The answer to an append that ends at `last`. Partial success, which the library currently never returns, is a failure: a
    /// sender takes success for all entries of its request.
    pub(super) fn from_append<R: Runtime>(result: &AppendResult<Types<R>>, last: Option<RaftLogId>) -> Self {
        Self::Append(match result {
            Ok(upto) if *upto == last => Appended::Success,
            Ok(upto) => {
                let upto = upto.as_ref().map(from_raft);
                return Self::Failed(format!("entries were taken up to {upto:?} only"));
            }
            Err(AppendError::Conflict { .. }) => Appended::Conflict,
            Err(AppendError::HigherVote(vote)) => Appended::HigherVote(Vote::from_raft::<R>(vote)),
        })
    }
}

/// Encoded members of all entries that change the membership; an [`Append`] borrows from them.
pub(super) fn memberships<R: Runtime>(request: &AppendEntriesRequest<Types<R>>) -> io::Result<Vec<Bytes>> {
    let of_entry = |entry: &RaftEntry<R>| match &entry.payload {
        EntryPayload::Membership(membership) => Some(encode_membership(membership).map_err(io::Error::other)),
        EntryPayload::Blank | EntryPayload::Normal(_) => None,
    };
    request.entries.iter().filter_map(of_entry).collect()
}

impl<'a> Append<'a> {
    /// `memberships` is the result of the function of that name.
    pub(super) fn from_raft<R: Runtime>(
        request: &'a AppendEntriesRequest<Types<R>>,
        memberships: &'a [Bytes],
        staleness: Option<StalenessBound>,
    ) -> Self {
        let mut memberships = memberships.iter();
        let entry = |entry: &'a RaftEntry<R>| {
            let LogId { term, index } = from_raft(&entry.log_id);
            let payload = match &entry.payload {
                EntryPayload::Blank => Payload::Blank,
                EntryPayload::Normal(Proposal(batch)) => Payload::Batch(batch.bytes()),
                EntryPayload::Membership(_) => Payload::Membership(memberships.next().map_or(&[][..], Bytes::as_ref)),
            };
            Entry { term, index, payload }
        };
        Self {
            vote: Vote::from_raft::<R>(&request.vote),
            previous: request.prev_log_id.as_ref().map(from_raft),
            committed: request.leader_commit.as_ref().map(from_raft),
            entries: request.entries.iter().map(entry).collect(),
            staleness,
        }
    }

    /// Verifies every entry. `message` is the buffer that the request was decoded from.
    pub(super) fn to_raft<R: Runtime>(&self, message: &Bytes) -> io::Result<AppendEntriesRequest<Types<R>>> {
        let first = self.previous.map_or(Some(0), |previous| previous.index.checked_add(1));
        let first =
            first.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "nothing can follow the last index"))?;
        let mut entries = Vec::with_capacity(self.entries.len());
        for (position, entry) in (0..).zip(&self.entries) {
            let expected = first.saturating_add(position);
            if entry.index != expected {
                let gap = format!("entry {} is not the one after {:?}", entry.index, expected.checked_sub(1));
                return Err(io::Error::new(io::ErrorKind::InvalidData, gap));
            }
            let payload = match entry.payload {
                Payload::Blank => EntryPayload::Blank,
                Payload::Batch(bytes) => {
                    let batch = Batch::decode(keep(message, bytes)).map_err(io::Error::other)?;
                    EntryPayload::Normal(Proposal(Arc::new(batch)))
                }
                Payload::Membership(bytes) => EntryPayload::Membership(decode_membership(bytes)?),
            };
            let log_id = to_raft(LogId { term: entry.term, index: entry.index });
            entries.push(openraft::Entry { log_id, payload });
        }
        Ok(AppendEntriesRequest {
            vote: self.vote.to_raft::<R>(),
            prev_log_id: self.previous.map(to_raft),
            entries,
            leader_commit: self.committed.map(to_raft),
        })
    }
}

/// Takes a batch out of its message. A small one is copied, because the journal keeps it for long, and counts only its own size,
/// while a slice would keep the connection's whole buffer alive.
fn keep(message: &Bytes, batch: &[u8]) -> Bytes {
    const SHARED_BYTES_MIN: usize = 64 * 1024;
    if batch.len() >= SHARED_BYTES_MIN { message.slice_ref(batch) } else { Bytes::copy_from_slice(batch) }
}

#[cfg(test)]
pub(super) mod tests {
    use berth_shared::ids::NodeId;
    use berth_shared::key::EntityKey;
    use berth_shared::protocol::peer;
    use proptest::prelude::*;
    use smallvec::SmallVec;

    use super::*;
    use crate::{Member, Membership, SimulatedRuntime};
    use berth_node_storage::record::{EventBody, Fingerprint, KeyOrigin, Outcome, Record, RequestKey, Scope, Status};

    type Tested = SimulatedRuntime;

    fn batch() -> Batch {
        batch_of(1)
    }

    pub(crate) fn batch_of(records: usize) -> Batch {
        let record = Record {
            key: EntityKey::new("counter", "a").unwrap(),
            request: RequestKey { scope: Scope([1; 16]), fingerprint: Fingerprint([2; 16]), origin: KeyOrigin::Client },
            base_version: 3,
            metadata: Bytes::default(),
            agenda: None,
            time_micros: 4,
            outcome: Outcome { status: Status::Accepted, reply: Bytes::from_static(b"1"), reason: Bytes::new() },
            events: SmallVec::from([EventBody {
                event_type: Bytes::from_static(b"added"),
                data: Bytes::from_static(br#"{"by":1}"#),
            }]),
            is_joined: false,
        };
        Batch::new(5, vec![record; records])
    }

    fn request() -> AppendEntriesRequest<Types<Tested>> {
        let members = [7, 8].map(|id| (id, Member { node: NodeId(id + 10), address: format!("node-{id}") }));
        let membership = Membership::new(vec![[7, 8].into()], std::collections::BTreeMap::from(members)).unwrap();
        let payloads = [
            EntryPayload::Blank,
            EntryPayload::Normal(Proposal(Arc::new(batch()))),
            EntryPayload::Membership(membership),
        ];
        let entry = |(payload, index)| openraft::Entry { log_id: to_raft(LogId { term: 5, index }), payload };
        AppendEntriesRequest {
            vote: Vote { term: 5, replica: ReplicaId(7), committed: true }.to_raft::<Tested>(),
            prev_log_id: Some(to_raft(LogId { term: 4, index: 9 })),
            entries: payloads.into_iter().zip(10..).map(entry).collect(),
            leader_commit: Some(to_raft(LogId { term: 4, index: 8 })),
        }
    }

    fn encoded() -> Bytes {
        let request = request();
        let members = memberships::<Tested>(&request).unwrap();
        peer::encode(&Request::Append(Append::from_raft::<Tested>(&request, &members, None))).unwrap()
    }

    fn arrived(message: &Bytes) -> io::Result<AppendEntriesRequest<Types<Tested>>> {
        match peer::decode(message).map_err(io::Error::other)? {
            Request::Append(append) => append.to_raft::<Tested>(message),
            other => Err(io::Error::other(format!("{other:?}"))),
        }
    }

    #[test]
    fn entries_arrive_as_they_were_sent_and_do_not_keep_their_buffer() {
        let message = encoded();
        let arrived = arrived(&message).unwrap();
        assert_eq!(format!("{arrived:?}"), format!("{:?}", request()));
        let EntryPayload::Normal(Proposal(batch)) = &arrived.entries[1].payload else { panic!("{arrived:?}") };
        assert!(!message.as_ptr_range().contains(&batch.bytes().as_ptr()));
    }

    #[test]
    fn a_damaged_batch_is_refused() {
        let message = encoded();
        let batch = batch();
        let place = message.windows(batch.bytes().len()).position(|part| part == batch.bytes()).unwrap();
        for bit in 0..batch.bytes().len() * 8 {
            let mut damaged = message.to_vec();
            damaged[place + bit / 8] ^= 1 << (bit % 8);
            assert!(arrived(&damaged.into()).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn entries_with_a_gap_are_refused() {
        let mut request = request();
        request.entries.remove(0);
        let members = memberships::<Tested>(&request).unwrap();
        let append = Append::from_raft::<Tested>(&request, &members, None);
        assert!(append.to_raft::<Tested>(&Bytes::new()).is_err());
    }

    #[test]
    fn votes_transfers_and_answers_arrive_as_they_were_sent() {
        let vote = Vote { term: 3, replica: ReplicaId(7), committed: false };
        let last = Some(LogId { term: 2, index: 11 });
        let campaign = Campaign { vote, last, leadership_transfer: true };
        let leader = Vote { term: 2, replica: ReplicaId(9), committed: true };
        assert_eq!(Campaign::from_raft::<Tested>(&campaign.to_raft::<Tested>(leader)), campaign);
        let transfer = Transfer { from: vote, to: ReplicaId(8), last };
        assert_eq!(Transfer::from_raft::<Tested>(&transfer.to_raft::<Tested>()), transfer);
        for transferred in [
            Transferred::Accepted,
            Transferred::VoteChanged { expected: vote, actual: Vote { committed: true, ..vote } },
            Transferred::NotFlushed { expected: last, actual: None },
        ] {
            assert_eq!(Transferred::from_raft::<Tested>(&transferred.to_raft::<Tested>()), transferred);
        }
    }

    #[test]
    fn a_transfer_overrides_only_the_lease_of_the_leader_that_asked_for_it() {
        let asked_by = |leadership_transfer, term, committed| {
            let vote = Vote { term: 3, replica: ReplicaId(7), committed: false };
            let ours = Vote { term, replica: ReplicaId(9), committed };
            let request = Campaign { vote, last: None, leadership_transfer }.to_raft::<Tested>(ours);
            request.leadership_transfer_from.map(|from| Vote::from_raft::<Tested>(&from))
        };
        assert_eq!(asked_by(true, 2, true), Some(Vote { term: 2, replica: ReplicaId(9), committed: true }));
        assert_eq!([asked_by(true, 1, true), asked_by(true, 3, true), asked_by(true, 2, false)], [None; 3]);
        assert_eq!(asked_by(false, 2, true), None);
    }

    #[test]
    fn nothing_follows_the_last_index_there_can_be() {
        let vote = Vote { term: 5, replica: ReplicaId(7), committed: true };
        for (previous, index) in [(u64::MAX, 0), (u64::MAX - 1, u64::MAX)] {
            let entry = |index| Entry { term: 5, index, payload: Payload::Blank };
            let previous = Some(LogId { term: 5, index: previous });
            let append =
                Append { vote, previous, committed: None, entries: vec![entry(index), entry(0)], staleness: None };
            assert!(append.to_raft::<Tested>(&Bytes::new()).is_err());
        }
    }

    #[test]
    fn an_append_that_was_taken_in_part_is_no_success() {
        let [before, last] = [10, 11].map(|index| Some(to_raft(LogId { term: 2, index })));
        for part in [None, before] {
            let answer = Answer::from_append::<Tested>(&Ok(part), last);
            assert!(matches!(answer, Answer::Failed(_)), "{answer:?}");
        }
        let answer = Answer::from_append::<Tested>(&Ok(last), last);
        assert_eq!(answer, Answer::Append(Appended::Success));
    }

    proptest! {
        #[test]
        fn hostile_messages_never_panic(mut bytes in proptest::collection::vec(any::<u8>(), 0..200), of_append: bool) {
            if of_append {
                // Starts like an append, so that its entries are parsed.
                bytes.splice(..0, encoded()[..20].iter().copied());
            }
            let _ = arrived(&Bytes::from(bytes));
        }
    }
}

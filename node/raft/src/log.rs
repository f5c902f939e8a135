//! The journal as the log store of one group.

use std::fmt::Debug;
use std::io;
use std::marker::PhantomData;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::{Stream, stream};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{LogIdOf, VoteOf};
use openraft::{EntryPayload, LogState, OptionalSend, RaftLogReader};

use berth_node_storage::journal::{Entry, Journal, Payload, Vote};
use berth_shared::ids::{LogId, LogIndex, ReplicaId, ShardId};
use berth_shared::planted::{self, Bug};

use super::{Membership, Proposal, Runtime, Types, decode_membership, encode_membership, from_raft, to_raft};

/// Bytes of entries read at once for replication. They form one append, which must fit into one frame between nodes, and
/// should not delay others on the same connection. A larger entry goes alone.
const READ_BYTES_MAX: u64 = 256 << 10;
/// Largest batch that is kept in memory until it is applied. The library reads up to 2,048 entries ahead, whatever their size.
const READ_AHEAD_BYTES_MAX: usize = 8 << 10;

#[derive(Clone, Debug)]
pub(super) struct ShardLog<R> {
    shard: ShardId,
    journal: Journal,
    /// This replica does not lead in this term or an earlier one any more (rule R3).
    pub(super) revoked: Arc<AtomicU64>,
    runtime: PhantomData<R>,
}

type RaftEntry<R> = <Types<R> as openraft::RaftTypeConfig>::Entry;

impl<R: Runtime> ShardLog<R> {
    pub(super) fn new(shard: ShardId, journal: Journal) -> Self {
        Self { shard, journal, revoked: Arc::default(), runtime: PhantomData }
    }

    /// Index of the last purged entry; 0 if there is none.
    pub(super) fn purged(&self) -> u64 {
        self.journal.log_state(self.shard).last_purged.map_or(0, |purged| purged.index)
    }

    /// Reads the payload of an entry that `entries_stream` has returned as blank.
    pub(super) async fn payload_of(&self, id: LogId) -> io::Result<EntryPayload<Proposal, Membership>> {
        match self.journal.entries(self.shard, id.index..id.index + 1).await?.pop() {
            Some(entry) if entry.log_id == id => Ok(to_raft_entry::<R>(entry)?.payload),
            _ => Err(io::Error::other(format!("the journal lacks the committed entry {id:?} of shard {}", self.shard))),
        }
    }
}

impl<R: Runtime> RaftLogReader<Types<R>> for ShardLog<R> {
    async fn try_get_log_entries<B: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: B,
    ) -> io::Result<Vec<RaftEntry<R>>> {
        let entries = self.journal.entries(self.shard, indexes(&range)).await?;
        entries.into_iter().map(to_raft_entry::<R>).collect()
    }

    /// Reads entries for applying. Batches above [`READ_AHEAD_BYTES_MAX`] are returned as blank entries, so that a replica that
    /// catches up takes bounded memory. The machine reads each blank entry again, with [`Self::payload_of`].
    async fn entries_stream<B: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: B,
    ) -> impl Stream<Item = io::Result<RaftEntry<R>>> + OptionalSend {
        let (mut left, mut read) = (indexes(&range), Vec::new());
        while !left.is_empty() {
            match self.journal.entries_within(self.shard, left.clone(), READ_BYTES_MAX).await {
                Ok(entries) => {
                    left.start = entries.last().map_or(left.end, |last| last.log_id.index + 1);
                    read.extend(entries.into_iter().map(without_large_batch).map(to_raft_entry::<R>));
                }
                Err(error) => {
                    read.push(Err(error));
                    break;
                }
            }
        }
        stream::iter(read)
    }

    /// Reads at most [`READ_BYTES_MAX`], so that catching up from far behind takes bounded memory. Returns nothing if the
    /// first entry is purged already. The library then has nothing to send, and the member gets a snapshot next.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<RaftEntry<R>>> {
        let entries = self.journal.entries_within(self.shard, start..end, READ_BYTES_MAX).await?;
        if entries.first().is_some_and(|first| first.log_id.index != start) {
            return Ok(Vec::new());
        }
        entries.into_iter().map(to_raft_entry::<R>).collect()
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types<R>>>> {
        Ok(self.journal.vote(self.shard).map(|vote| {
            // The library keeps the lease of a committed vote after a start, which would hide the planted bug.
            if vote.committed && !planted::is(Bug::VoteAfterRestart) {
                VoteOf::<Types<R>>::new_committed(vote.term, vote.replica.0)
            } else {
                VoteOf::<Types<R>>::new(vote.term, vote.replica.0)
            }
        }))
    }
}

impl<R: Runtime> RaftLogStorage<Types<R>> for ShardLog<R> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types<R>>> {
        let state = self.journal.log_state(self.shard);
        Ok(LogState { last_purged_log_id: state.last_purged.map(to_raft), last_log_id: state.last.map(to_raft) })
    }

    async fn get_log_reader(&mut self) -> Self {
        Self::new(self.shard, self.journal.clone())
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types<R>>) -> io::Result<()> {
        let leader = vote.leader_id();
        let vote = Vote { term: leader.term, replica: ReplicaId(leader.voted_for), committed: vote.is_committed() };
        // Nobody hears of a vote before it is stored. A mere request for one must not end the term: it may be refused.
        self.revoked.fetch_max(vote.term.saturating_sub(1), Ordering::AcqRel);
        // Only the vote itself must not be forgotten. That its candidate was elected is learned again from the next message,
        // and is on disk no later than any entry of the term.
        if vote.committed && self.journal.vote(self.shard) == Some(Vote { committed: false, ..vote }) {
            return self.journal.commit_vote(self.shard);
        }
        self.journal.save_vote(self.shard, vote).await
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<Types<R>>>) -> io::Result<()> {
        self.journal.save_committed(self.shard, committed.as_ref().map(from_raft));
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<Types<R>>>> {
        Ok(self.journal.committed(self.shard).map(to_raft))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types<R>>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry<R>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter().map(from_raft_entry::<R>).collect::<io::Result<Vec<_>>>()?;
        let done = Box::new(move |result| callback.io_completed(result));
        self.journal.append(self.shard, entries, done).await
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types<R>>>) -> io::Result<()> {
        self.journal.truncate_after(self.shard, last.as_ref().map(from_raft)).await
    }

    async fn purge(&mut self, upto: LogIdOf<Types<R>>) -> io::Result<()> {
        self.journal.purge(self.shard, from_raft(&upto)).await
    }
}

fn indexes(range: &impl RangeBounds<LogIndex>) -> Range<LogIndex> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last + 1,
        Bound::Excluded(end) => *end,
        Bound::Unbounded => LogIndex::MAX,
    };
    start..end
}

fn without_large_batch(entry: Entry) -> Entry {
    match &entry.payload {
        Payload::Batch(batch) if batch.bytes().len() > READ_AHEAD_BYTES_MAX => {
            Entry { payload: Payload::Blank, ..entry }
        }
        _ => entry,
    }
}

fn to_raft_entry<R: Runtime>(entry: Entry) -> io::Result<RaftEntry<R>> {
    let payload = match entry.payload {
        Payload::Blank => EntryPayload::Blank,
        Payload::Batch(batch) => EntryPayload::Normal(Proposal(batch)),
        Payload::Membership(bytes) => EntryPayload::Membership(decode_membership(&bytes)?),
    };
    Ok(openraft::Entry { log_id: to_raft(entry.log_id), payload })
}

fn from_raft_entry<R: Runtime>(entry: RaftEntry<R>) -> io::Result<Entry> {
    let payload = match entry.payload {
        EntryPayload::Blank => Payload::Blank,
        EntryPayload::Normal(Proposal(batch)) => Payload::Batch(batch),
        EntryPayload::Membership(membership) => {
            Payload::Membership(encode_membership(&membership).map_err(io::Error::other)?)
        }
    };
    Ok(Entry { log_id: from_raft(&entry.log_id), payload })
}

#[cfg(test)]
mod tests {
    use futures_util::TryStreamExt;

    use berth_node_storage::disk::SimulatedDisk;
    use berth_node_storage::journal::Config;
    use berth_shared::seam::Seams;

    use super::*;
    use crate::SimulatedRuntime;
    use crate::message::tests::batch_of;

    #[tokio::test(start_paused = true)]
    async fn large_batches_stay_in_the_journal_until_they_are_applied() {
        let (shard, id) = (ShardId(3), |index| LogId { term: 5, index });
        let journal = Journal::open_alone(&SimulatedDisk::new(), Config::default(), Seams::simulated(1)).await.unwrap();
        // Together they take several reads.
        let batches = [1, 3000, 3000, 1, 3000].map(|records| Arc::new(batch_of(records)));
        let entry = |(batch, index)| Entry { log_id: id(index), payload: Payload::Batch(Arc::clone(batch)) };
        journal.append(shard, batches.iter().zip(0..).map(entry).collect(), Box::new(|_| {})).await.unwrap();
        let mut log = ShardLog::<SimulatedRuntime>::new(shard, journal);
        let read: Vec<_> = log.entries_stream(0..5).await.try_collect().await.unwrap();
        let seen: Vec<_> =
            read.iter().map(|entry| (entry.log_id.index(), entry.payload == EntryPayload::Blank)).collect();
        assert_eq!(seen, [(0, false), (1, true), (2, true), (3, false), (4, true)]);
        assert_eq!(log.payload_of(id(4)).await.unwrap(), EntryPayload::Normal(Proposal(batches[4].clone())));
        assert!(log.payload_of(id(5)).await.is_err() && log.payload_of(LogId { term: 4, index: 4 }).await.is_err());
    }
}

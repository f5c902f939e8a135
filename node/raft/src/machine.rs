//! A shard as the state machine of its group: applies entries in order, and makes checkpoints of the store its snapshots.

use std::io;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use tokio::sync::watch;
use tokio_util::sync::DropGuard;

use berth_node_shard::Shard;
use berth_shared::ids::{ReplicaId, Term};
use berth_shared::planted::{self, Bug};
use berth_shared::seam::direct;
use berth_shared::seam::simulation::{self, SplitStep};

use super::log::ShardLog;
use super::snapshot::{self, SnapshotHandle};
use super::{Founder, Proposal, Runtime, Types, encode_membership, from_raft};

/// Entries applied before other tasks get a turn: a replica that catches up has many at once, and never waits.
const APPLIED_AT_ONCE: usize = 64;

pub(super) struct ShardMachine<R> {
    shard: Arc<Shard>,
    founder: Founder,
    log: ShardLog<R>,
    /// True for an upper half until it applies its first entry, which ends the hold of its parent (rule S6).
    is_as_created: bool,
    /// Term of the newest applied blank entry.
    blank: watch::Sender<Term>,
    replica: ReplicaId,
    sole_voter: Arc<AtomicBool>,
    /// True if this replica is a voter in the applied membership.
    voter: Arc<AtomicBool>,
    /// True until the library has read its initial state.
    pub(super) is_starting: Arc<AtomicBool>,
    /// Signals, when dropped, that nothing is applied any more.
    _ended: DropGuard,
}

pub(super) struct Checkpointer<R> {
    shard: Arc<Shard>,
    runtime: PhantomData<R>,
}

impl<R: Runtime> ShardMachine<R> {
    pub(super) fn new(
        replica: ReplicaId,
        shard: Arc<Shard>,
        founder: Founder,
        blank: watch::Sender<Term>,
        sole_voter: Arc<AtomicBool>,
        voter: Arc<AtomicBool>,
        ended: DropGuard,
    ) -> io::Result<Self> {
        let is_as_created = shard.is_as_created();
        let log = ShardLog::new(shard.id(), founder.journal.clone());
        let is_starting = Arc::new(AtomicBool::new(true));
        let machine =
            Self { shard, founder, log, is_as_created, blank, replica, sole_voter, voter, is_starting, _ended: ended };
        let (_, membership) = applied_state::<R>(&machine.shard)?;
        machine.note_members(membership.membership());
        Ok(machine)
    }

    fn note_first_entry(&mut self) {
        if std::mem::take(&mut self.is_as_created)
            && let Some(parent) = self.shard.part().parent()
        {
            tracing::info!(shard = %self.shard.id(), "the upper half of a split has a quorum");
            simulation::reach(SplitStep::Release, parent);
        }
    }

    fn note_members(&self, membership: &super::Membership) {
        let alone = membership.get_joint_config().iter().all(|voters| voters.iter().eq([&self.replica.0]));
        self.sole_voter.store(alone && membership.voter_ids().next().is_some(), Ordering::Release);
        self.voter.store(membership.voter_ids().any(|voter| voter == self.replica.0), Ordering::Release);
    }
}

impl<R: Runtime> RaftStateMachine<Types<R>> for ShardMachine<R> {
    type SnapshotData = SnapshotHandle;
    type SnapshotBuilder = Checkpointer<R>;

    async fn applied_state(&mut self) -> io::Result<AppliedState<R>> {
        applied_state::<R>(&self.shard)
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types<R>>>> + Unpin + OptionalSend,
    {
        let mut applied_at_once = 0;
        while let Some(item) = entries.next().await {
            applied_at_once += 1;
            if applied_at_once % APPLIED_AT_ONCE == 0 {
                tokio::task::yield_now().await;
            }
            direct::before_long_work().await;

            let (entry, responder) = item?;
            let log_id = from_raft(&entry.log_id);
            let payload = match entry.payload {
                // It may stand for a large batch.
                EntryPayload::Blank => self.log.payload_of(log_id).await?,
                other => other,
            };

            let applied = match payload {
                EntryPayload::Normal(Proposal(batch)) => Some(self.founder.apply(&self.shard, log_id, &batch).await?),
                EntryPayload::Blank => {
                    self.shard.apply_blank(log_id).await?;
                    self.blank.send_replace(log_id.term);
                    None
                }
                EntryPayload::Membership(membership) => {
                    let members = encode_membership(&membership).map_err(io::Error::other)?;
                    self.note_members(&membership);
                    self.shard.apply_membership(log_id, members).await?;
                    None
                }
            };

            self.note_first_entry();

            // Only the proposing node has a responder. Through it, the executor's batch is answered.
            if let Some(responder) = responder {
                responder.send(applied);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Checkpointer<R> {
        Checkpointer { shard: self.shard.clone(), runtime: PhantomData }
    }

    /// Returns when the snapshot is durable, because the log is purged up to it next.
    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<Types<R>>, data: SnapshotHandle) -> io::Result<()> {
        let SnapshotHandle::Received(staging) = data else {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "a shard is no snapshot of itself"));
        };
        self.shard.install(*staging).await.map_err(io::Error::other)?;
        self.note_members(meta.last_membership.membership());
        Ok(())
    }

    /// The library requires every snapshot to be persistent if `apply` is not. It asks for this one at its start, after it has
    /// applied the committed entries again, and may purge the log up to it without asking for another.
    ///
    /// Later it asks only in order to send one, at every attempt, and applies nothing meanwhile. That needs no checkpoint: no
    /// purge follows from it, and the entries are durable in a quorum's journals.
    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types<R>, SnapshotHandle>>> {
        if self.shard.machine().head().applied.is_none() {
            return Ok(None);
        }

        let snapshot = current::<R>(&self.shard)?;
        let is_early = self.is_as_created && planted::is(Bug::StartHalfBeforeCheckpoint);
        if self.is_starting.load(Ordering::Acquire) && !planted::is(Bug::PurgeBeforeCheckpoint) && !is_early {
            self.shard.checkpoint().await?;
        }
        Ok(Some(snapshot))
    }
}

impl<R: Runtime> RaftSnapshotBuilder<Types<R>> for Checkpointer<R> {
    type SnapshotData = SnapshotHandle;

    /// A checkpoint makes everything applied durable. The metadata is read before it, so it never says more than is durable.
    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types<R>, SnapshotHandle>> {
        let snapshot = current::<R>(&self.shard)?;
        if !planted::is(Bug::PurgePastCheckpoint) {
            self.shard.checkpoint().await?;
        }
        Ok(snapshot)
    }
}

fn current<R: Runtime>(shard: &Arc<Shard>) -> io::Result<SnapshotOf<Types<R>, SnapshotHandle>> {
    let meta = snapshot::meta::<R>(shard.machine().head())?;
    Ok(SnapshotOf::<Types<R>, SnapshotHandle> { meta, snapshot: SnapshotHandle::Ours(shard.clone()) })
}

type AppliedState<R> = (Option<LogIdOf<Types<R>>>, StoredMembershipOf<Types<R>>);

fn applied_state<R: Runtime>(shard: &Shard) -> io::Result<AppliedState<R>> {
    let meta = snapshot::meta::<R>(shard.machine().head())?;
    Ok((meta.last_log_id, meta.last_membership))
}

//! The seam between a shard and its consensus group: leadership, proposals and membership. Only the adapter behind it names the
//! consensus library; tests provide a group of their own.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use berth_node_storage::record::Batch;
use berth_shared::ids::{LogId, LogIndex, NodeId, ReplicaId, ShardId, Term};
use berth_shared::part::Part;
use berth_shared::seam::BootInstant;

use crate::Shard;
use crate::caretaker::Caretaker;
use crate::state::machine::Applied;

/// The result of a proposal. If the callback is dropped uncalled, the result is unknown: the batch may still be applied.
#[derive(Debug)]
pub enum Proposed {
    Applied(Applied),
    /// Not appended, because this node does not lead in the term of the proposal.
    NotLeader,
}

/// A member's view of its group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The id of this member.
    pub replica: ReplicaId,
    pub term: Term,
    /// The leader, as far as is known.
    pub leader: Option<NodeId>,
    pub voters: Vec<NodeId>,
    pub learners: Vec<NodeId>,
    /// True if a membership change is in progress, with two sets of voters (joint consensus).
    pub is_joint: bool,
    /// The last entry of this member's log.
    pub last: Option<LogId>,
    /// True if enough voters are connected to this node to elect a leader, this member among them.
    pub sees_quorum: bool,
    /// A node that has written to this member from a later incarnation of the shard, which was recovered without it. The data
    /// of this member is then void.
    pub outlived_by: Option<NodeId>,
    /// A leader that writes to a later replica of the shard on this node. This member was deleted once, and has come back with
    /// an older copy of the data directory.
    pub superseded_by: Option<NodeId>,
    /// True if a leader lacks entries that this member knows to be committed, so that it follows nobody.
    pub is_contradicted: bool,
    /// True if the log is shorter than it once was here, so that this member cannot be elected.
    pub is_below_floor: bool,
}

/// The leader's view of its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observed {
    pub term: Term,
    /// The voters: one set, or two during a change from the first to the second (joint consensus, Ongaro 2014, §4.3), when a
    /// majority of each is needed.
    pub configurations: Vec<BTreeSet<NodeId>>,
    /// Members that receive the log and do not vote.
    pub learners: BTreeSet<NodeId>,
    /// True if this membership is committed. It cannot be changed before that.
    pub is_committed: bool,
    /// The entry that holds this membership.
    pub changed: LogIndex,
    /// The last entry of the leader's log.
    pub last: LogIndex,
    /// All members but the leader.
    pub followers: BTreeMap<NodeId, Follower>,
}

/// The leader's view of another member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Follower {
    /// The index up to which its log, on its disk, is known to match the leader's.
    pub matched: Option<LogIndex>,
    /// When the newest message that it has answered was sent. It was alive at that time or later.
    pub answered: Option<BootInstant>,
    /// Set while its node answers that it does not host the replica with this id, as it also does during its start.
    pub absent: Option<ReplicaId>,
    /// When it was last found to lack entries that it had acknowledged.
    pub reverted: Option<BootInstant>,
    /// Since when it has refused the entries that it lacks, because its disk has no room.
    pub refuses_since: Option<BootInstant>,
}

/// Bounds how stale a replica is. Only a replica with a known bound may answer reads that do not need the newest state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Staleness {
    /// Everything acknowledged before this moment is applied here. `None` until a leader has said enough to tell.
    pub at: Option<BootInstant>,
}

/// A change of a group's membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds the replica on the node as a learner, which receives the log. No effect if the node already has a member.
    AddLearner { node: NodeId, replica: ReplicaId, address: String },
    /// Removes a learner. No effect if the node is not a member.
    RemoveLearner(NodeId),
    /// Makes exactly these members the voters; all must be members already. Voters that are left out are no members afterwards.
    /// This also ends a change that a former leader has left half done, in either direction or to another set.
    Voters(BTreeSet<NodeId>),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The change may have been made, in full or in part.
    #[error("this node does not lead the group in that term, or not any more")]
    NotLeader,
    /// Also if another change is being made at this moment.
    #[error("the change before is not committed yet")]
    InProgress,
    #[error("{0}")]
    Refused(String),
}

/// The members of a group at a moment when a quorum has confirmed its leader: one set of voters, committed.
///
/// A node that is not among them may delete its replica, provided that its own log, once its group has stopped, does not end
/// after `last` (by term first, then by index). Otherwise it may have become a member again since, and others may count on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfirmedMembership {
    pub voters: BTreeSet<NodeId>,
    pub learners: BTreeSet<NodeId>,
    /// The last entry of the leader's log.
    pub last: LogId,
}

pub type Done = Box<dyn FnOnce(Proposed) + Send>;

impl Observed {
    /// True if `node` is a voter in either set.
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.configurations.iter().any(|voters| voters.contains(&node))
    }

    /// Upper bound on the entries that `node` lacks; `None` until it is known to have any, and while it has no room to
    /// catch up.
    pub fn behind(&self, node: NodeId) -> Option<u64> {
        let matched = self.followers.get(&node).filter(|follower| follower.refuses_since.is_none())?.matched?;
        Some(self.last.saturating_sub(matched))
    }
}

pub trait Group: Send + Sync + fmt::Debug {
    /// The term in which this node leads and has applied its own blank entry, so that it has seen everything committed
    /// before it (rule W3); `None` while it does not.
    fn leading(&self) -> watch::Receiver<Option<Term>>;

    /// The current value of [`Self::leading`].
    fn term(&self) -> Option<Term> {
        *self.leading().borrow()
    }

    /// True if this node holds the lease of `term`: a quorum has confirmed it so recently that no other node can lead.
    fn holds_lease(&self, term: Term) -> bool;

    /// Appends `batch` if this node still leads in `term`. Proposals are appended in the order of these calls.
    fn propose(&self, term: Term, batch: Arc<Batch>, done: Done) -> BoxFuture<'_, ()>;

    /// Has a quorum confirm that this node leads in `term`, and waits until everything committed before is applied (ReadIndex,
    /// Ongaro 2014, §6.4). False if that does not succeed soon.
    fn confirm(&self, term: Term) -> BoxFuture<'_, bool>;

    /// Set while this node leads under a lease, and cannot commit its blank entry (rule R5).
    fn caretaker(&self) -> Option<Arc<Caretaker>> {
        None
    }

    /// Has a quorum confirm that this node is the caretaker in `term`. False if that does not succeed soon.
    fn confirm_caretaker(&self, _term: Term) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(false))
    }

    /// Transfers leadership to `to`, a voter. The lease is given up first (rule R3), so from the call on this node neither
    /// decides nor reads. True once another node leads; false if the transfer failed and this node continues to lead.
    fn transfer(&self, to: NodeId) -> BoxFuture<'_, bool>;

    /// This node's view of the group.
    fn status(&self) -> Status;

    /// The leader's view of the group; `None` as long as [`Self::term`] is.
    fn observe(&self) -> Option<Observed>;

    /// Changes the membership, if this node still leads in `term`. Returns once the whole change is committed, which may never
    /// happen if members are away; the call can safely be dropped. [`Self::observe`] shows the result: the change may be done,
    /// or half done (two sets of voters), or may still be done later.
    fn change(&self, term: Term, change: Change) -> BoxFuture<'_, Result<(), ChangeError>>;

    /// Returns the members as confirmed by a quorum, if this node leads, so that a node that is not among them can delete its
    /// replica. `None` also while the membership changes.
    fn confirmed_membership(&self) -> BoxFuture<'_, Option<ConfirmedMembership>>;

    /// Probes `node`: returns once it has answered a message sent after this call and has all entries of this node's log. False
    /// if this node no longer leads in `term`, or is not connected to `node`. Does not return while it stays silent or behind.
    fn reach(&self, term: Term, node: NodeId) -> BoxFuture<'_, bool>;

    /// True if this replica serves: it leads under a lease, or it has recently heard from a leader that appears to have a
    /// quorum, and has at least once applied everything that leader had committed.
    fn is_serving(&self) -> bool;

    /// The staleness of this replica. `None` if it may lack old data, and so must not report anything as absent: a learner, a
    /// replica that is blank or being rebuilt, one without which the shard was recovered. Also `None` for one that is given away,
    /// because it is not told when its entries end.
    fn staleness(&self) -> Option<Staleness>;

    /// Makes everything applied durable in the store (a checkpoint), so that the journal can drop it.
    fn compact(&self) -> BoxFuture<'_, ()>;

    /// Like [`Self::compact`], for the entries up to `last`, however little room they take.
    fn compact_up_to(&self, _last: LogIndex) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Has the log keep the entries after `index`, as long as the journal is not half full. `None`: none of them.
    fn retain_after(&self, _index: Option<LogIndex>) {}

    /// The upper half for which this replica is on hold (rule S6): until that has applied an entry of its own group here, this
    /// replica purges no log, sends no snapshot and changes no members.
    fn is_held(&self) -> Option<ShardId> {
        None
    }

    /// Announces that a split is about to create `half`. False if this node has a replica of it already.
    fn expect_half(&self, _half: ShardId) -> bool {
        true
    }

    /// True if the replica on `leader` has all events of this one, which may thus be deleted or replaced. False also if that is not
    /// known yet. If events are missing there, this replica becomes [contradicted](Status::is_contradicted).
    fn is_covered_by(&self, _leader: NodeId) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(true))
    }

    /// Ends this replica's part in the group.
    fn stop(&self) -> BoxFuture<'_, ()>;
}

/// Runs `work` while this node owns the shard, and begins it anew with each term and after each split. `work` is also called
/// without a term, but its future is not polled then. Returns when the replica is closed or the group ends.
pub(crate) async fn while_owning<F: Future>(group: &dyn Group, shard: &Shard, work: impl Fn(Option<Term>, Part) -> F) {
    let (mut leading, mut parts) = (group.leading(), shard.watch_part());
    loop {
        let term = *leading.borrow_and_update();
        let part = *parts.borrow_and_update();
        let work = work(term, part);

        tokio::select! {
            biased;
            changed = leading.changed() => if changed.is_err() { return },
            // The caller holds the group, so its channel never closes, and the whole replica would stay in memory.
            () = shard.waiting().closed(), if term.is_none() => return,
            changed = parts.changed() => if changed.is_err() { return },
            _ = work, if term.is_some() => {}
        }
    }
}

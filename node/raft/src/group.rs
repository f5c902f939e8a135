//! A shard's consensus group on this node: the operations that the shard needs. `start` creates it.

mod start;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, LinearizableReadError, RaftError};
use openraft::impls::leader_id_std::LeaderId;
use openraft::raft::ClientWriteResult;
use openraft::type_config::alias::{StoredMembershipOf, WatchReceiverOf};
use openraft::vote::RaftLeaderId;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_util::sync::CancellationToken;

use berth_node_shard::caretaker::Caretaker;
use berth_node_shard::group::{
    Change, ChangeError, ConfirmedMembership, Done, Group, Observed, Proposed, Staleness, Status,
};
use berth_node_shard::{SYSTEM_SHARD, Shard};
use berth_node_storage::journal::Journal;
use berth_node_storage::record::Batch;
use berth_node_transport::peers::Peers;
use berth_node_transport::wire::EventCheck;
use berth_shared::ids::{LogId, LogIndex, NodeId, ReplicaId, ShardId, Term};
use berth_shared::planted::{self, Bug};
use berth_shared::progress::Meters;
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::simulation::{self, Phase};
use berth_shared::seam::{BootInstant, Seams};

use super::campaign::{Campaigner, View, rank};
use super::candidacy::Candidacy;
use super::inbox::{Arrived, Heard};
use super::intake::Intake;
use super::interregnum::Interregnum;
use super::last_copy::{self, LastCopy};
use super::leadership::Leadership;
use super::membership::meet;
use super::message::Vote;
use super::needed::Needed;
use super::{
    Callback, Founder, Proposal, RaftLogId, RaftOf, Runtime, Types, VOTE_TIMEOUT, from_raft, member_on, node_of,
    nodes_of,
};

/// A replica that has not heard its leader for this long does not serve. Longer than an election, so that a failover alone
/// makes no replica unready.
const LEADER_HEARD_MAX: TimeLimit = TimeLimit::from_millis(1500).plus_trips(8);
/// Time limit for a quorum to confirm leadership, and for earlier commits to be applied.
const CONFIRM_MAX: TimeLimit = TimeLimit::from_secs(1).plus_trips(3);
/// Time limit for a stopping group to apply the entries that it has begun.
const APPLY_END_MAX: Duration = Duration::from_secs(5);
/// Time limit for a checkpoint of the store, after which a compaction is abandoned.
const SNAPSHOT_MAX: Duration = Duration::from_secs(60);
/// Bytes of log that a compaction keeps, unless a quarter of the log is less: enough for a member that was away for some
/// seconds to catch up without a snapshot.
const LOG_KEPT_BYTES_MAX: u64 = 8 << 20;

/// Parameters for starting a group.
pub(super) struct Start<'a> {
    pub(super) shard: Arc<Shard>,
    pub(super) founder: Founder,
    pub(super) peers: Peers,
    pub(super) seams: Seams,
    pub(super) snapshot_turns: Arc<Semaphore>,
    pub(super) snapshots_sent: Meters,
    pub(super) intake: Arc<Intake>,
    pub(super) replace_after: Duration,
    pub(super) candidacy: Arc<Candidacy>,
    /// Voters of a new group. An existing one has its members in its log.
    pub(super) voters: &'a [(NodeId, String)],
    pub(super) first_owner: bool,
    /// True if a split has just created the replica, which has thus never granted a lease.
    pub(super) is_new_half: bool,
}

pub(super) struct RaftGroup<R: Runtime> {
    pub(super) shard: ShardId,
    pub(super) node: NodeId,
    pub(super) replica: ReplicaId,
    pub(super) raft: RaftOf<R>,
    metrics: WatchReceiverOf<Types<R>, openraft::metrics::RaftServerMetrics<Types<R>>>,
    interregnum: Arc<Interregnum>,
    machine: Arc<Shard>,
    journal: Journal,
    founder: Founder,
    pub(super) peers: Peers,
    pub(super) leadership: Arc<Leadership<R>>,
    /// Log entries that members still need.
    needed: Needed,
    /// Time for which entries are kept for a voter that is away.
    replace_after: Duration,
    intake: Arc<Intake>,
    heard: Arc<Heard>,
    last_copy: Arc<LastCopy>,
    /// True if this replica is a voter in the applied membership.
    voter: Arc<AtomicBool>,
    /// Vote floor: last log id of a replica deleted here that had the same id.
    vote_floor: Option<LogId>,
    campaigner: Mutex<Campaigner>,
    candidacy: Arc<Candidacy>,
    /// Entry of the membership whose members this node connected to last.
    met: Mutex<Option<RaftLogId>>,
    pub(super) seams: Seams,
    /// Set before the group is told to stop, so that an end without it is noticed as a failure.
    stopping: Arc<AtomicBool>,
    /// Cancelled once nothing is applied any more, which may be after the group has stopped.
    ended: CancellationToken,
}

/// What a node does with each of its groups, whatever their runtime.
pub(super) trait Paced: Send + Sync {
    /// Stands for election if it is time to, and sends heartbeats if this replica leads and `heartbeat` is set.
    fn tick(&self, now: BootInstant, heartbeat: bool, connected: &[NodeId]);

    /// Ends the back-off for the member on `node`, because the connection to it is back.
    fn returned(&self, node: NodeId);

    /// Says whether this replica lacks any of another one's events; `None` if it cannot tell.
    fn lacks_events(&self, check: EventCheck) -> BoxFuture<'_, Option<bool>>;
}

/// A started group, and the inbox for its messages.
pub(super) struct Started<R: Runtime> {
    pub(super) group: Arc<RaftGroup<R>>,
    pub(super) inbox: mpsc::Sender<Arrived>,
}

impl<R: Runtime> RaftGroup<R> {
    /// Queues a command for the group. If the queue is full the command is dropped, because the group then has more urgent
    /// work.
    pub(super) fn trigger(
        &self,
        what: &str,
        command: impl Future<Output = Result<(), openraft::errors::Fatal<Types<R>>>>,
    ) {
        match tokio::task::unconstrained(command).now_or_never() {
            Some(Ok(())) => {}
            Some(Err(error)) => tracing::debug!(shard = %self.shard, %error, "{what}: group stopped"),
            None => tracing::debug!(shard = %self.shard, "{what}: queue of the group full"),
        }
    }

    async fn compact_log(&self, last: Option<LogIndex>) {
        if let Err(error) = self.make_room(last).await {
            tracing::warn!(shard = %self.shard, %error, "group took no snapshot");
        }
    }

    /// Compacts the log: takes a snapshot, which is a checkpoint of the store, and purges the log up to it. The entries after
    /// `last` stay, or else the newest ones, so that members that were away briefly can catch up.
    async fn make_room(&self, last: Option<LogIndex>) -> Result<(), openraft::errors::Fatal<Types<R>>> {
        let Some(applied) = self.machine.machine().head().applied else { return Ok(()) };
        // Rule S6. A split that is applied after this check is not purged, because it comes after `applied`.
        if self.is_held().is_some() && !planted::is(Bug::SnapshotDuringHold) {
            return Ok(());
        }
        let sizes = self.journal.shard_sizes();
        let log_bytes = sizes.iter().find(|size| size.shard == self.shard).map_or(0, |size| size.bytes);
        let keep_bytes = (log_bytes / 4).min(LOG_KEPT_BYTES_MAX);
        // An entry that makes up most of its log would stay until enough follow it, which a full journal prevents.
        let oldest = || self.journal.is_nearly_full().then(|| self.purged() + 1);
        let by_size = || self.journal.entries_to_purge(self.shard, keep_bytes).or_else(oldest);
        let room = || Some(last.or_else(by_size)?.min(self.needless()));
        if room().is_none_or(|upto| upto <= self.purged()) {
            return Ok(());
        }
        let _phase = simulation::during(Phase::Compaction);
        self.raft.trigger().snapshot().await?;
        let mut metrics = self.raft.data_metrics();
        let taken = async {
            while metrics.borrow_watched().snapshot.as_ref().is_none_or(|taken| taken.index() < applied.index) {
                if metrics.changed().await.is_err() {
                    return;
                }
            }
        };
        if self.seams.spawner.timeout(SNAPSHOT_MAX, taken).await.is_none() {
            tracing::warn!(shard = %self.shard, "snapshot slow; purging the log after the next one");
            return Ok(());
        }
        let Some(upto) = room() else { return Ok(()) };
        if self.needed.is_sending_before(upto.min(applied.index)) {
            tracing::warn!(
                shard = %self.shard,
                "more was written during a snapshot than the journal can keep, so another one must follow: raise journal.live_size"
            );
        }
        // The library purges neither past the snapshot nor the entries that it is sending to a member.
        self.raft.trigger().purge_log(upto.min(applied.index)).await
    }

    /// True from this leader's proposal of a split until it has applied it.
    pub(super) fn is_splitting(&self) -> bool {
        self.machine.split_proposed_in().is_some_and(|term| self.term() == Some(term))
    }

    /// Index of the last purged entry; 0 if there is none.
    pub(super) fn purged(&self) -> LogIndex {
        self.journal.log_state(self.shard).last_purged.map_or(0, |purged| purged.index)
    }

    /// Last entry that no member needs. As the journal fills up, it gives up first the voters that are away, then the archive, and
    /// then the members that are catching up. They all can get a snapshot.
    fn needless(&self) -> LogIndex {
        let (observed, now) = (self.observed(), self.seams.clock.now());
        let is_planted = planted::is(Bug::KeepLogForAbsentVoter);
        // The journal's files never shrink, so they grow for an absent voter only where the disk has much room.
        let has_room = !self.journal.is_half_full() && self.intake.has_room_for(self.journal.live_bytes());
        let keeps_for_returns = (has_room || is_planted) && !planted::is(Bug::PurgeLogOfAbsentVoter);
        let for_returns = observed.as_ref().filter(|_| keeps_for_returns).map_or(LogIndex::MAX, |observed| {
            self.needed.needless_for_returns(observed, self.purged(), self.replace_after, now)
        });
        if self.journal.is_nearly_full() {
            return for_returns;
        }

        let purged = Some(self.purged()).filter(|purged| *purged > 0);
        let followers = observed.map_or_default(|observed| observed.followers);
        let connected = followers.iter().filter(|(node, _)| self.peers.is_connected(**node));
        let (members, has_room) = (connected.map(|(_, follower)| follower), !self.journal.is_mostly_full());
        self.needed.needless(members, purged, has_room, now).min(for_returns)
    }

    /// True if this node is connected to a majority of each voter set. Hearing the leader proves no quorum, because one that
    /// has lost it still sends heartbeats from time to time.
    fn sees_quorum(&self) -> bool {
        let members = self.metrics.borrow_watched().membership_config.clone();
        let members = members.membership();
        let is_connected = |node: NodeId| self.peers.is_connected(node);
        let is_here =
            |voter: &&u64| **voter == self.replica.0 || node_of(members, ReplicaId(**voter)).is_some_and(is_connected);
        members.get_joint_config().iter().all(|voters| voters.iter().filter(is_here).count() > voters.len() / 2)
    }

    pub(super) async fn confirm_leadership(&self, term: Term) -> bool {
        let asked_at = self.seams.clock.now();
        let confirming = async {
            self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await?;
            // The library may take an answer to an older request for one to this.
            self.leadership.acknowledged_since(term, asked_at).await;
            Ok::<_, RaftError<Types<R>, LinearizableReadError<Types<R>>>>(())
        };
        let confirmed = self.seams.spawner.timeout(self.seams.time(CONFIRM_MAX), confirming).await;
        // The term has not changed, and terms never recur, so this one was confirmed.
        matches!(confirmed, Some(Ok(()))) && self.vote().term == term && self.term() == Some(term)
    }

    /// Connects to all members in advance, so that a new leader need not wait for connections.
    fn meet_members(&self) {
        let members = {
            let metrics = self.metrics.borrow_watched();
            let mut met = self.met.lock();
            if *met == *metrics.membership_config.log_id() {
                return;
            }
            *met = *metrics.membership_config.log_id();
            metrics.membership_config.clone()
        };
        meet(&self.peers, members.membership());
    }

    /// True if this replica is a voter in the newest membership of its log.
    fn is_voter(&self) -> bool {
        let metrics = self.metrics.borrow_watched();
        metrics.membership_config.membership().get_joint_config().iter().any(|voters| voters.contains(&self.replica.0))
    }

    /// True if this replica may stand for election. With a vote floor, its log must have reached that first: until then its
    /// membership may be of a time when the deleted replica with the same id was a member, or the only one.
    fn may_stand(&self) -> bool {
        self.is_voter() && self.has_reached_floor() && !self.stands_aside()
    }

    /// The library reports a vote only once it is on disk, and queues all triggers until then. On a slow disk, each of those
    /// would begin a new term before the last one is won, so that a lone voter would never lead.
    fn is_saving_vote_after(&self, reported: Vote) -> bool {
        self.journal.vote(self.shard).is_some_and(|saved| saved.term > reported.term)
    }

    fn stands_aside(&self) -> bool {
        self.candidacy.aside.read().contains(&self.shard)
    }

    fn has_reached_floor(&self) -> bool {
        self.vote_floor.is_none_or(|floor| self.journal.log_state(self.shard).last >= Some(floor))
    }

    /// Nodes of the voters in the newest membership of the log.
    fn voters(&self) -> BTreeSet<NodeId> {
        let metrics = self.metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        nodes_of(members, members.get_joint_config().iter().flatten())
    }

    /// The newest membership of the log.
    pub(super) fn members(&self) -> Arc<StoredMembershipOf<Types<R>>> {
        self.metrics.borrow_watched().membership_config.clone()
    }

    /// Node of a replica that leads, or has led.
    fn node_of_leader(&self, leader: ReplicaId) -> Option<NodeId> {
        let metrics = self.metrics.borrow_watched();
        node_of(metrics.membership_config.membership(), leader).or_else(|| self.heard.node_of(leader))
    }

    pub(super) fn vote(&self) -> Vote {
        Vote::from_raft::<R>(&self.metrics.borrow_watched().vote)
    }
}

impl<R: Runtime> Paced for RaftGroup<R> {
    fn tick(&self, now: BootInstant, heartbeat: bool, connected: &[NodeId]) {
        // Between heartbeats nothing is due for a leader, or for a follower that has just heard one.
        let is_led =
            || self.heard.at().is_some_and(|at| now < at + self.seams.time(VOTE_TIMEOUT)) || self.term().is_some();
        if !self.leadership.take_news() && !heartbeat && is_led() {
            return;
        }
        let (vote, leads) = {
            let metrics = self.metrics.borrow_watched();
            (Vote::from_raft::<R>(&metrics.vote), metrics.state.is_leader())
        };
        self.meet_members();
        let awaits_blank = leads && self.term().is_none() && !self.leadership.is_revoked(vote.term);
        self.interregnum.look((awaits_blank && self.shard != SYSTEM_SHARD).then_some(vote.term), now);
        if leads && heartbeat && !self.stands_aside() {
            self.trigger("a heartbeat", self.raft.trigger().heartbeat());
        }
        let leader = self.node_of_leader(vote.replica);
        let is_connected = leader.is_some_and(|leader| leader != self.node && connected.binary_search(&leader).is_ok());
        let view = View { now, may_stand: !leads, vote, heard: self.heard.at(), is_connected };
        let alive = |node: &NodeId| Some(*node) != leader && connected.binary_search(node).is_ok();
        let position = |node| self.candidacy.position(self.shard, node);
        let rank = || rank(self.shard, self.node, self.voters().into_iter().filter(alive), position);
        let is_due = self.campaigner.lock().is_due(&view, rank, || self.seams.random.next_u64());
        if is_due && self.may_stand() && !self.is_saving_vote_after(vote) {
            // Begins with a pre-vote, so that an attempt that cannot win disturbs nobody.
            self.trigger("standing for election", self.raft.trigger().elect(true));
        }
    }

    fn returned(&self, node: NodeId) {
        let member = member_on(self.metrics.borrow_watched().membership_config.membership(), node);
        if let (Some(_), Some(member)) = (self.leadership.term(), member) {
            self.trigger("trying a member again", self.raft.trigger().reset_backoff([member.0]));
        }
    }

    fn lacks_events(&self, check: EventCheck) -> BoxFuture<'_, Option<bool>> {
        Box::pin(last_copy::lacks_events(&self.machine, self, check))
    }
}

impl<R: Runtime> Group for RaftGroup<R> {
    fn leading(&self) -> watch::Receiver<Option<Term>> {
        self.leadership.leading()
    }

    fn term(&self) -> Option<Term> {
        self.leadership.term()
    }

    fn holds_lease(&self, term: Term) -> bool {
        self.leadership.holds_lease(term)
    }

    fn propose(&self, term: Term, batch: Arc<Batch>, done: Done) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let callback = Callback(Box::new(move |result: ClientWriteResult<Types<R>>| match result {
                Ok(written) => match written.data {
                    Some(applied) => done(Proposed::Applied(applied)),
                    None => drop(done),
                },
                Err(ClientWriteError::ForwardToLeader(_)) => done(Proposed::NotLeader),
                // Any other error leaves open whether the entry will be applied.
                Err(error) => {
                    tracing::debug!(%error, "the fate of a batch is unknown");
                    drop(done);
                }
            }));

            // The library appends the batch only while this node leads in the term in which it was decided (rule W1).
            let leader = LeaderId { term, voted_for: self.replica.0 }.to_committed();
            let written = self.raft.write(Proposal(batch)).with_leader(leader).responder(callback).await;
            if let Err(error) = written {
                // The task that would report this may have ended too. The executor would then propose the same commands in a loop.
                self.leadership.revoke(term);
                tracing::warn!(shard = %self.shard, %error, "group stopped");
            }
        })
    }

    fn confirm(&self, term: Term) -> BoxFuture<'_, bool> {
        Box::pin(self.confirm_leadership(term))
    }

    fn caretaker(&self) -> Option<Arc<Caretaker>> {
        self.interregnum.caretaker().filter(|caretaker| self.leadership.is_granted(caretaker.term))
    }

    fn confirm_caretaker(&self, term: Term) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let answered = self.leadership.acknowledged_since(term, self.seams.clock.now());
            self.seams.spawner.timeout(self.seams.time(CONFIRM_MAX), answered).await.is_some()
        })
    }

    fn transfer(&self, to: NodeId) -> BoxFuture<'_, bool> {
        Box::pin(self.offer_leadership(to))
    }

    fn status(&self) -> Status {
        let (term, leader, members) = {
            let metrics = self.leadership.metrics.borrow_watched();
            (metrics.current_term, metrics.current_leader, metrics.membership_config.clone())
        };
        let membership = members.membership();
        let is_voter = |id: &u64| membership.get_joint_config().iter().any(|voters| voters.contains(id));
        let nodes = |votes: bool| {
            let members = membership.nodes().filter(|(id, _)| is_voter(id) == votes);
            let mut nodes: Vec<NodeId> = members.map(|(_, member)| member.node).collect();
            nodes.sort_unstable();
            nodes.dedup();
            nodes
        };
        Status {
            replica: self.replica,
            term,
            leader: leader.and_then(|leader| self.node_of_leader(ReplicaId(leader))),
            voters: nodes(true),
            learners: nodes(false),
            is_joint: membership.get_joint_config().len() > 1,
            last: self.raft.data_metrics().borrow_watched().last_log.as_ref().map(from_raft),
            // Replicas below their vote floors elect none of themselves, however many are connected. Nor do held ones.
            sees_quorum: self.sees_quorum() && self.has_reached_floor() && !self.candidacy.gate.holds(self.shard),
            outlived_by: self.heard.outlived_by(),
            superseded_by: self.heard.superseded_by(),
            is_contradicted: self.heard.is_contradicted.load(Ordering::Relaxed) || self.last_copy.is_found(),
            is_below_floor: !self.has_reached_floor(),
        }
    }

    fn observe(&self) -> Option<Observed> {
        self.observed()
    }

    fn change(&self, term: Term, change: Change) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(self.change_members(term, change))
    }

    fn confirmed_membership(&self) -> BoxFuture<'_, Option<ConfirmedMembership>> {
        Box::pin(self.confirmed_members())
    }

    fn reach(&self, term: Term, node: NodeId) -> BoxFuture<'_, bool> {
        Box::pin(self.reach_member(term, node))
    }

    fn is_serving(&self) -> bool {
        if self.term().is_some_and(|term| self.holds_lease(term)) {
            return true;
        }
        let now = self.seams.clock.now();
        let hears_leader = self.heard.at().is_some_and(|at| now < at + self.seams.time(LEADER_HEARD_MAX));
        hears_leader
            && self.is_voter()
            && self.heard.has_caught_up(self.machine.machine().head().applied)
            && self.sees_quorum()
    }

    /// Bounds how stale this replica is. A voter had nearly everything when it became one, by the very entries that it has
    /// applied since. But a replica that reuses an id takes itself for a voter while it replays the entries of the deleted
    /// one, so it must reach the vote floor first. And a replica that hears a leader catches up first.
    fn staleness(&self) -> Option<Staleness> {
        let applied = self.machine.machine().head().applied?;
        let may_lack = !self.voter.load(Ordering::Acquire)
            || Some(applied) < self.vote_floor
            || self.heard.is_catching_up(Some(applied))
            || self.heard.outlived_by().is_some();
        let is_given_away = self.candidacy.given_away.read().contains(&self.shard) && self.term().is_none();
        if may_lack || is_given_away || self.stands_aside() {
            return None;
        }
        let by_others = self.heard.bounds.at(applied.index);
        let by_ourselves = self.term().and_then(|term| match self.holds_lease(term) {
            true => Some(self.seams.clock.now()),
            false => self.leadership.acknowledged_at(term),
        });
        let by_ourselves = by_ourselves.filter(|_| !self.is_splitting());
        Some(Staleness { at: by_others.max(by_ourselves) })
    }

    fn compact(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.compact_log(None))
    }

    fn compact_up_to(&self, last: LogIndex) -> BoxFuture<'_, ()> {
        Box::pin(self.compact_log(Some(last)))
    }

    fn retain_after(&self, index: Option<LogIndex>) {
        self.needed.retain_after(index);
    }

    fn is_held(&self) -> Option<ShardId> {
        self.machine.unstarted_half()
    }

    fn expect_half(&self, half: ShardId) -> bool {
        let is_free = !self.founder.has_other_replica(&self.machine, half) && self.founder.halves.expect(half);
        if !is_free && self.machine.machine().head().incarnation > 0 {
            self.founder.halves.note_in_the_way(half);
        }
        is_free
    }

    fn is_covered_by(&self, leader: NodeId) -> BoxFuture<'_, bool> {
        Box::pin(self.last_copy.is_covered_by(leader))
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.stopping.store(true, Ordering::Release);
            if let Err(error) = self.raft.shutdown().await {
                tracing::warn!(shard = %self.shard, %error, "group did not stop cleanly");
            }
            // Entries being applied need the store, which is closed next.
            if self.seams.spawner.timeout(APPLY_END_MAX, self.ended.cancelled()).await.is_none() {
                tracing::warn!(shard = %self.shard, "group still applying entries");
            }
        })
    }
}

impl<R: Runtime> fmt::Debug for RaftGroup<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftGroup").field("shard", &self.shard).finish_non_exhaustive()
    }
}

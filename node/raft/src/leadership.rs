//! A replica's leadership: the term in which it may decide and read, its lease, and their revocation.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::type_config::alias::WatchReceiverOf;
use tokio::sync::watch;

use berth_shared::ids::{ReplicaId, ShardId, Term};
use berth_shared::round_trip::ELECTION_TIMEOUT;
use berth_shared::seam::{BootInstant, Clock, Seams};

use super::acknowledged::Acknowledged;
use super::{RaftOf, Runtime, Types, lease};

/// Time that tasks take at most to end after their runtime is shut down.
const ENDING_MAX: Duration = Duration::from_millis(100);

type Metrics<R> = WatchReceiverOf<Types<R>, openraft::RaftMetrics<Types<R>>>;

/// Leadership state that the parts of a group share.
pub(super) struct Leadership<R: Runtime> {
    replica: ReplicaId,
    leading: watch::Sender<Option<Term>>,
    /// This term and earlier ones are given up (rule R3). The log raises it too, before it stores a vote of a later term.
    revoked: Arc<AtomicU64>,
    pub(super) metrics: Metrics<R>,
    /// Set when vote or role have changed.
    has_news: AtomicBool,
    acknowledged: Arc<Acknowledged>,
    clock: Arc<dyn Clock>,
    /// The lease that this node's own election time-out allows.
    own_lease: Duration,
    /// True if this replica is the only voter in the applied membership. It turns false with the joint configuration that
    /// adds another voter, before that one's votes can count without ours.
    sole_voter: Arc<AtomicBool>,
}

impl<R: Runtime> Leadership<R> {
    pub(super) fn new(
        replica: ReplicaId,
        raft: &RaftOf<R>,
        acknowledged: Arc<Acknowledged>,
        sole_voter: Arc<AtomicBool>,
        revoked: Arc<AtomicU64>,
        seams: &Seams,
    ) -> Self {
        let (leading, metrics, clock) = (watch::Sender::new(None), raft.metrics(), seams.clock.clone());
        let has_news = AtomicBool::new(true);
        let own_lease = lease(seams.time(ELECTION_TIMEOUT));
        Self { replica, leading, revoked, metrics, has_news, acknowledged, clock, own_lease, sole_voter }
    }

    /// The term in which this node leads and has applied its own blank entry (rule W3).
    pub(super) fn leading(&self) -> watch::Receiver<Option<Term>> {
        self.leading.subscribe()
    }

    pub(super) fn term(&self) -> Option<Term> {
        *self.leading.borrow()
    }

    /// True if vote or role have changed since the last call.
    pub(super) fn take_news(&self) -> bool {
        self.has_news.swap(false, Ordering::AcqRel)
    }

    /// Rule R1. A lease starts when this node *sent* what a quorum has acknowledged; a follower's promise, which is
    /// its own election time-out, starts when it *received* that. So no follower of the quorum helps to elect another
    /// leader before that time has passed here, if clocks run alike; the lease is shorter by the difference allowed between
    /// them.
    ///
    /// That covers the followers. This node itself does not vote for another leader before its own time-out has passed by the
    /// library's count, so the lease must hold by that count too. That count and the leadership in `term` come from one
    /// report, because this node may have lost one term and won another meanwhile.
    ///
    /// The library reports only between two rounds of its work, and may step down and vote within one. So a report does not
    /// show that the term lasts; the absence of a revocation does.
    pub(super) fn holds_lease(&self, term: Term) -> bool {
        self.term() == Some(term) && self.is_granted(term)
    }

    /// Like [`Self::holds_lease`], whether or not the blank entry is applied.
    pub(super) fn is_granted(&self, term: Term) -> bool {
        let (counted, granted_until) = {
            let metrics = self.metrics.borrow_watched();
            let leads = metrics.state.is_leader() && metrics.current_term == term;
            let counted = metrics.last_quorum_acked.filter(|_| leads).map(openraft::metrics::SerdeInstant::into_inner);
            let configurations = metrics.membership_config.membership().get_joint_config();
            // The log may be several changes ahead of what is applied.
            let is_alone = || configurations.iter().all(|voters| voters.iter().eq([&self.replica.0]));
            if self.sole_voter.load(Ordering::Acquire) && is_alone() {
                return !self.is_revoked(term);
            }
            (counted, self.acknowledged.lease_end(term, self.replica, configurations))
        };
        let (library_now, now) = (<R::Instant as openraft::Instant>::now(), self.clock.now());
        counted.is_some_and(|at| library_now < at + self.own_lease)
            && granted_until.is_some_and(|end| now < end)
            // Checked last: a revocation that this misses came after it.
            && !self.is_revoked(term)
    }

    /// Send time of the newest append, as the leader of `term`, that a quorum has answered; the present if this is the only
    /// voter.
    pub(super) fn acknowledged_at(&self, term: Term) -> Option<BootInstant> {
        let quorum = {
            let metrics = self.metrics.borrow_watched();
            let configurations = metrics.membership_config.membership().get_joint_config();
            self.acknowledged.quorum(term, self.replica, configurations)
        };
        quorum.map(|sent| sent.min(self.clock.now()))
    }

    /// Returns once a quorum has answered an append that this node sent at `time` or later, as the leader of `term`.
    pub(super) async fn acknowledged_since(&self, term: Term, time: BootInstant) {
        let mut changes = self.acknowledged.changes();
        loop {
            if self.acknowledged_at(term).is_some_and(|sent| sent >= time) {
                return;
            }
            if changes.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Answers of the members to this node.
    pub(super) fn acknowledged(&self) -> &Acknowledged {
        &self.acknowledged
    }

    /// Gives up deciding and reading in `term` for good: once leadership has been offered to another replica, that one may
    /// stand regardless of any lease, and however late.
    pub(super) fn revoke(&self, term: Term) {
        self.revoked.fetch_max(term, Ordering::AcqRel);
        self.say(None);
    }

    pub(super) fn is_revoked(&self, term: Term) -> bool {
        self.revoked.load(Ordering::Acquire) >= term
    }

    /// Checks for a revocation under the watch's own lock, so that a late report cannot undo it.
    fn say(&self, leading: Option<Term>) {
        self.leading.send_if_modified(|current| {
            let leading = leading.filter(|term| !self.is_revoked(*term));
            std::mem::replace(current, leading) != leading
        });
    }

    /// Derives the leading term from the group's reports and the applied blank entry, until the group ends.
    pub(super) fn watch(
        self: Arc<Self>,
        shard: ShardId,
        raft: &RaftOf<R>,
        mut blank: watch::Receiver<Term>,
        stopping: Arc<AtomicBool>,
        seams: &Seams,
    ) {
        let (mut metrics, mut votes) = (raft.server_metrics(), raft.watch_vote_progress());
        let spawner = seams.spawner;
        spawner.spawn(async move {
            loop {
                let (leading, followed) = {
                    let metrics = metrics.borrow_watched();
                    let ours = metrics.vote.is_committed() && metrics.vote.leader_id().voted_for == self.replica.0;
                    let term = metrics.vote.leader_id().term;
                    let leads = metrics.state.is_leader() && ours && *blank.borrow_and_update() == term;
                    (leads.then_some(term), metrics.last_leader_contact.map(|_| metrics.vote))
                };
                // A follower's report changes with every append, so it waits for its vote to change. A new vote is published
                // just before the report that has it.
                let follows = followed.is_some() && followed == votes.get();
                self.say(leading);
                self.has_news.store(true, Ordering::Release);
                let alive = tokio::select! {
                    biased;
                    changed = metrics.changed(), if !follows => changed.is_ok(),
                    changed = votes.changed(), if follows => changed.is_ok(),
                    changed = blank.changed() => changed.is_ok(),
                };
                if !alive {
                    self.say(None);
                    // If all tasks are ended without waiting, as by a second signal, this one ends here.
                    spawner.sleep(ENDING_MAX).await;
                    if !stopping.load(Ordering::Acquire) {
                        berth_node_storage::fatal::abort(&format!("the group of shard {shard} has failed"));
                    }
                    return;
                }
            }
        });
    }
}

//! Transfers leadership to another voter, and resumes it if the transfer fails.

use openraft::async_runtime::WatchReceiver;
use openraft::raft::VoteRequest;

use berth_shared::ids::{NodeId, ReplicaId, Term};
use berth_shared::round_trip::TimeLimit;

use super::group::RaftGroup;
use super::message::Vote;
use super::{Runtime, member_on};

/// Time that a replica has to take the leadership offered to it.
const TRANSFER_MAX: TimeLimit = TimeLimit::from_millis(500).plus_trips(3);
/// After that, the number of times that the former leader stands for election, and its wait for votes each time.
const STANDING_MAX: usize = 8;
const STANDING_INTERVAL: TimeLimit = TimeLimit::from_millis(50).plus_trips(1);

impl<R: Runtime> RaftGroup<R> {
    pub(super) async fn offer_leadership(&self, to: NodeId) -> bool {
        let members = self.members();
        let member = member_on(members.membership(), to)
            .filter(|member| members.membership().voter_ids().any(|id| id == member.0));
        match (self.leadership.term(), member) {
            (Some(term), Some(member)) if member != self.replica => self.offer(term, to, member).await,
            _ => false,
        }
    }

    async fn offer(&self, term: Term, to: NodeId, member: ReplicaId) -> bool {
        // The lease goes first (rule R3), because the successor is elected without waiting for it to run out.
        self.leadership.revoke(term);
        if self.raft.trigger().transfer_leader(member.0).await.is_err() {
            return false;
        }

        let mut metrics = self.raft.metrics();
        let succeeded = async {
            loop {
                let leader = metrics.borrow_watched().current_leader;
                if leader.is_some_and(|leader| leader != self.replica.0) {
                    return true;
                }
                if metrics.changed().await.is_err() {
                    return false;
                }
            }
        };

        // A replica whose process has died will not take it. If it has taken it before, ending the wait does no harm.
        let lost = self.lost(to);
        let decided = async {
            tokio::select! {
                biased;
                succeeded = succeeded => Some(succeeded),
                () = lost => None,
            }
        };
        if let Some(succeeded) = self.seams.spawner.timeout(self.seams.time(TRANSFER_MAX), decided).await.flatten() {
            return succeeded;
        }

        self.take_back(term, member).await;
        false
    }

    /// Returns when there is no connection to `node`.
    pub(super) async fn lost(&self, node: NodeId) {
        if let Some(mut connected) = self.peers.watch(node) {
            let _ = connected.wait_for(|connected| !connected).await;
        }
    }

    /// Resumes leadership after a failed offer. This leader neither writes nor sends heartbeats any more, and only another
    /// term makes the library forget the offer. Voting for the intended successor begins one, unless it has asked for votes
    /// already. From then on this replica may stand for election, and does so as long as nobody else is known to have stood.
    async fn take_back(&self, term: Term, to: ReplicaId) {
        tracing::info!(shard = %self.shard, %to, "leadership transfer failed; standing for election again");
        let theirs = Vote { term: term + 1, replica: to, committed: false };
        if self.vote().term == term {
            let last_log_id = self.raft.data_metrics().borrow_watched().last_log;
            let mut request = VoteRequest::new(theirs.to_raft::<R>(), last_log_id);
            let ours = Vote { term, replica: self.replica, committed: true };
            request.leadership_transfer_from = Some(ours.to_raft::<R>());
            if let Err(error) = self.raft.vote(request).await {
                tracing::warn!(shard = %self.shard, %error, "group stopped");
                return;
            }
        }

        for _ in 0..STANDING_MAX {
            if self.vote() != theirs {
                return;
            }
            // Begins with a pre-vote, which members may refuse that have not heard of the offer.
            self.trigger("to stand again", self.raft.trigger().elect(true));
            let mut metrics = self.raft.server_metrics();
            let begun = async { while self.vote() == theirs && metrics.changed().await.is_ok() {} };
            self.seams.spawner.timeout(self.seams.time(STANDING_INTERVAL), begun).await;
        }
    }
}

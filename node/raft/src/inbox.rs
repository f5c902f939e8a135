//! Inbox of a group. One task per group passes messages to the consensus library in order of arrival, without waiting for each
//! answer, so that appends are written together. Answers are sent as they become ready.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;
use openraft::type_config::alias::WatchReceiverOf;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use berth_node_shard::state::incarnation::is_of_earlier_incarnation;
use berth_shared::ids::{LogId, NodeId, ReplicaId, ShardId, Term};
use berth_shared::protocol::peer::{self, Reply};
use berth_shared::round_trip::{ELECTION_TIMEOUT, TimeLimit};
use berth_shared::seam::{BootInstant, Seams};

use super::check::{self, Ours};
use super::intake::{Intake, NO_ROOM};
use super::last_copy::LastCopy;
use super::message::{Answer, Append, Appended, Payload, Request, Transferred, Vote};
use super::staleness::StalenessBounds;
use super::stall::Writes;
use super::{PROMISE_MIN, RaftOf, Runtime, Types, from_raft, snapshot};

/// Capacity of a group's inbox. Further messages are dropped without an answer.
const INBOX_MAX: usize = 512;
/// Limit of messages that were handed over and have no answer yet.
const ANSWERING_MAX: usize = 512;
/// Limit on the wait for the comparison with the first leader, once per start of a replica.
const COMPARISON_MAX: TimeLimit = TimeLimit::from_millis(500).plus_trips(4);

/// A message, and the way to answer it.
pub(super) struct Arrived {
    /// The node that sent it.
    pub(super) from: Option<NodeId>,
    /// True if it is addressed to another replica of the shard on this node.
    pub(super) is_for_other: bool,
    pub(super) message: Bytes,
    pub(super) reply: Reply,
}

/// Receiving side of a group.
pub(super) struct Inbox<R: Runtime> {
    pub(super) shard: ShardId,
    pub(super) raft: RaftOf<R>,
    pub(super) metrics: WatchReceiverOf<Types<R>, RaftMetrics<Types<R>>>,
    /// Rule R2: until then this node may have promised a leader, before it was restarted, not to help elect another one.
    pub(super) votes_from: BootInstant,
    /// Vote floor: last log id of a replica deleted here that had the same id. That one would have given no vote to a
    /// candidate with less.
    pub(super) vote_floor: Option<LogId>,
    /// Highest term that this replica knew when it was started, or that a message handed over since has had.
    pub(super) known: Term,
    /// True if this replica has no data yet, so that it may join any incarnation.
    pub(super) is_blank: bool,
    /// True if this replica was started with data, and no leader has written to it since.
    pub(super) is_as_started: bool,
    pub(super) heard: Arc<Heard>,
    pub(super) writes: Writes,
    pub(super) last_copy: Arc<LastCopy>,
    pub(super) snapshots: snapshot::Receiver<R>,
    pub(super) intake: Arc<Intake>,
    pub(super) seams: Seams,
}

/// Facts learned from leaders since the start, from appends that were accepted.
#[derive(Debug, Default)]
pub(super) struct Heard {
    /// Arrival of the last one; 0 before the first.
    at: AtomicU64,
    /// One more than the index that this replica must apply to have caught up; 0 while that is not known.
    ///
    /// Invariant: set once, by the first leader that reports an entry of its own term as committed. Only then does a leader
    /// know of everything committed before it; what it reported earlier may be far behind.
    target: AtomicU64,
    /// The newest leader, and its node, which a new replica may not find in the membership that it knows.
    leader: Mutex<Option<(ReplicaId, NodeId)>>,
    /// Node that last wrote as a member of a later incarnation.
    outlived_by: Mutex<Option<NodeId>>,
    /// Node of a leader that writes to a later replica of the shard on this node.
    superseded_by: Mutex<Option<NodeId>>,
    /// True once a leader has lacked entries that this replica knows to be committed.
    pub(super) is_contradicted: AtomicBool,
    /// True once this replica has tried to compare its newest events with those of a leader.
    is_compared: AtomicBool,
    /// Staleness bounds that leaders have sent.
    pub(super) bounds: StalenessBounds,
}

impl Heard {
    pub(super) fn outlived_by(&self) -> Option<NodeId> {
        *self.outlived_by.lock()
    }

    pub(super) fn superseded_by(&self) -> Option<NodeId> {
        *self.superseded_by.lock()
    }

    /// Node of `leader`, if that is the last leader heard.
    pub(super) fn node_of(&self, leader: ReplicaId) -> Option<NodeId> {
        self.leader.lock().filter(|(heard, _)| *heard == leader).map(|(_, node)| node)
    }

    pub(super) fn at(&self) -> Option<BootInstant> {
        match self.at.load(Ordering::Relaxed) {
            0 => None,
            at => Some(BootInstant(at)),
        }
    }

    /// True if everything is applied that was committed when a leader was first heard.
    pub(super) fn has_caught_up(&self, applied: Option<LogId>) -> bool {
        let target = self.target.load(Ordering::Relaxed);
        target > 0 && applied.is_some_and(|applied| applied.index.saturating_add(1) >= target)
    }

    /// True if this replica is known to lack entries that were committed when a leader was first heard.
    pub(super) fn is_catching_up(&self, applied: Option<LogId>) -> bool {
        self.target.load(Ordering::Relaxed) > 0 && !self.has_caught_up(applied)
    }

    fn note(&self, at: BootInstant, leader: (ReplicaId, Option<NodeId>), term: Term, committed: Option<LogId>) {
        *self.leader.lock() = leader.1.map(|node| (leader.0, node));
        self.at.fetch_max(at.0, Ordering::Relaxed);
        if let Some(committed) = committed.filter(|committed| committed.term == term) {
            let target = committed.index.saturating_add(1);
            // Fails where it is set already.
            let _ = self.target.compare_exchange(0, target, Ordering::Relaxed, Ordering::Relaxed);
        }
    }
}

type Answering = BoxFuture<'static, ()>;

impl<R: Runtime> Inbox<R> {
    /// Starts the task; it ends when the sender is dropped.
    pub(super) fn start(self) -> mpsc::Sender<Arrived> {
        let (sender, inbox) = mpsc::channel(INBOX_MAX);
        self.seams.spawner.spawn_direct(self.run(inbox));
        sender
    }

    async fn run(mut self, mut inbox: mpsc::Receiver<Arrived>) {
        let mut answering: FuturesUnordered<Answering> = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                arrived = inbox.recv(), if answering.len() < ANSWERING_MAX => match arrived {
                    Some(arrived) => {
                        if let Some(leader) = self.leader_to_compare(&arrived) {
                            // If the leader lacks events, `take` refuses this message and all later ones.
                            let limit = self.seams.time(COMPARISON_MAX);
                            let last_copy = self.last_copy.clone();
                            let spawner = self.seams.spawner;
                            spawner.timeout(limit, last_copy.is_covered_by(leader)).await;
                        }
                        answering.extend(self.take(arrived));
                    }
                    None => return,
                },
                Some(()) = answering.next(), if !answering.is_empty() => {}
            }
        }
    }

    /// The sender of the first append since the start, if it has committed entries of its term without this replica.
    ///
    /// A node on an older copy of its disk may have elected a second leader in a term while this replica was away. The log ids of
    /// both histories then match, and only their events differ.
    fn leader_to_compare(&self, arrived: &Arrived) -> Option<NodeId> {
        if !self.is_as_started || arrived.is_for_other {
            return None;
        }
        let Ok(Request::Append(append)) = peer::decode::<Request<'_>>(&arrived.message) else { return None };

        let term = append.vote.term;
        let is_working = term >= self.known && append.committed.is_some_and(|committed| committed.term == term);
        arrived.from.filter(|_| is_working && !self.heard.is_compared.swap(true, Ordering::Relaxed))
    }

    /// Checks a message, and hands it over to the library. The returned future sends the answer.
    fn take(&mut self, arrived: Arrived) -> Option<Answering> {
        let Arrived { from, is_for_other, message, reply } = arrived;
        if is_for_other {
            self.note_successor(from, &message);
            answer(reply, &Answer::NotHosted);
            return None;
        }
        let request = match peer::decode::<Request<'_>>(&message) {
            Ok(request) => request,
            Err(error) => {
                answer(reply, &Answer::Failed(format!("the message does not decode: {error}")));
                return None;
            }
        };
        let ours = ours::<R>(&self.metrics.borrow_watched());
        let known = ours.vote.term.max(self.known);
        if is_of_earlier_incarnation(request.term(), known) {
            // Any answer would tell the sender our term, with which it could depose our leader.
            tracing::debug!(shard = %self.shard, "ignoring a replica of an earlier incarnation");
            return None;
        }
        if !self.is_blank && is_of_earlier_incarnation(known, request.term()) {
            // The data here may conflict with that incarnation, even where it was committed.
            tracing::debug!(shard = %self.shard, ?from, "the shard was recovered without this replica");
            *self.heard.outlived_by.lock() = from;
            answer(reply, &failed("this replica is of an earlier incarnation of the shard"));
            return None;
        }
        let checked = match &request {
            _ if self.last_copy.is_found() => Err(check::CONTRADICTS_COMMITTED),
            Request::Append(append) => check::append(&ours, append),
            Request::Vote(campaign) | Request::PreVote(campaign) => check::campaign(&ours, campaign),
            Request::Transfer(transfer) => check::transfer(&ours, transfer),
            Request::Snapshot(part) => check::leader(&ours, part.vote),
        };
        if let Err(why) = checked {
            // A leader repeats its message many times a second.
            if why != check::CONTRADICTS_COMMITTED || !self.heard.is_contradicted.swap(true, Ordering::Relaxed) {
                tracing::error!(shard = %self.shard, why, "refusing an invalid message");
            }
            answer(reply, &failed(why));
            return None;
        }
        if !matches!(request, Request::PreVote(_)) {
            self.known = known.max(request.term());
            self.is_blank &= matches!(request, Request::Vote(_));
        }
        if matches!(request, Request::Append(_) | Request::Snapshot(_)) && std::mem::take(&mut self.is_as_started) {
            *self.heard.superseded_by.lock() = None;
        }
        self.hand_over(request, ours.vote, from, &message, reply)
    }

    /// Passes on a valid request. `vote` is this replica's.
    fn hand_over(
        &mut self,
        request: Request<'_>,
        vote: Vote,
        from: Option<NodeId>,
        message: &Bytes,
        reply: Reply,
    ) -> Option<Answering> {
        let raft = self.raft.clone();
        let mut handing_over: Answering = match request {
            Request::Append(append) => return self.append(raft, &append, from, message, reply),
            Request::Vote(campaign) | Request::PreVote(campaign) if self.is_silent() => {
                tracing::debug!(shard = %self.shard, ?campaign, "no vote: started too recently");
                return None;
            }
            Request::Vote(campaign) | Request::PreVote(campaign) if campaign.last < self.vote_floor => {
                tracing::debug!(shard = %self.shard, ?campaign, "no vote: the candidate lacks entries that this replica had");
                return None;
            }
            Request::Transfer(_) if self.is_silent() => return None,
            Request::Vote(campaign) => Box::pin(async move {
                answer(reply, &voted::<R, _>(raft.vote(campaign.to_raft::<R>(vote)).await));
            }),
            Request::PreVote(campaign) => Box::pin(async move {
                answer(reply, &voted::<R, _>(raft.pre_vote(campaign.to_raft::<R>(vote)).await));
            }),
            Request::Transfer(transfer) => Box::pin(async move {
                let transferred = raft.handle_transfer_leader(transfer.to_raft::<R>()).await;
                let transferred = transferred.map(|response| Answer::Transfer(Transferred::from_raft::<R>(&response)));
                answer(reply, &transferred.unwrap_or_else(failed));
            }),
            Request::Snapshot(part) => {
                self.snapshots.take(from, &part, message, reply);
                return None;
            }
        };
        begin(&mut handing_over).then_some(handing_over)
    }

    /// Checks whether a message for another replica shows that this one is outdated. A group adds a replica only after the removal
    /// of the one before it on that node is committed. So once this replica has data, no leader of its term or a later one writes
    /// to an earlier replica, apart from messages that were under way, and those do not outlast a restart.
    fn note_successor(&self, from: Option<NodeId>, message: &[u8]) {
        if self.is_as_started
            && let Ok(Request::Append(append)) = peer::decode::<Request<'_>>(message)
            && append.vote.term >= self.known
        {
            *self.heard.superseded_by.lock() = from;
        }
    }

    fn append(
        &self,
        raft: RaftOf<R>,
        append: &Append<'_>,
        from: Option<NodeId>,
        message: &Bytes,
        reply: Reply,
    ) -> Option<Answering> {
        // Elections and changes of members need next to no room, and go on.
        let has_batches = append.entries.iter().any(|entry| matches!(entry.payload, Payload::Batch(_)));
        if has_batches && !self.intake.admit_entries(self.shard, message.len() as u64, self.seams.clock.now()) {
            answer(reply, &failed(NO_ROOM));
            return None;
        }
        let request = match append.to_raft::<R>(message) {
            Ok(request) => request,
            Err(error) => {
                tracing::error!(shard = %self.shard, %error, "refusing damaged entries");
                answer(reply, &failed(error));
                return None;
            }
        };
        let (heard, arrived_at) = (self.heard.clone(), self.seams.clock.now());
        let (leader, term) = ((append.vote.replica, from), append.vote.term);
        let (committed, staleness) = (append.committed, append.staleness);
        let (promise, last) = (self.promise(), request.last_log_id());
        let has_entries = !request.entries.is_empty();
        let is_stalled = !has_entries && self.writes.are_stalled(arrived_at);
        let write = has_entries.then(|| {
            self.writes.begin(arrived_at);
            (self.writes.clone(), self.seams.clock.clone())
        });
        let admitted = has_batches.then(|| (self.intake.clone(), self.shard));
        let mut handing_over: Answering = Box::pin(async move {
            let result = raft.append_entries(request).await;
            if let Some((writes, clock)) = write {
                writes.end(clock.now());
            }
            let appended = match result {
                Ok(Ok(_)) if is_stalled => return answer(reply, &failed("the disk of this replica has stalled")),
                Ok(result) => Answer::from_append::<R>(&result, last),
                Err(error) => return answer(reply, &failed(error)),
            };
            if let (Answer::Append(Appended::Success), Some((intake, shard))) = (&appended, admitted) {
                intake.note_stored(shard);
            }
            if !matches!(appended, Answer::Append(Appended::HigherVote(_))) {
                heard.note(arrived_at, leader, term, committed);
                if let Some(staleness) = staleness {
                    heard.bounds.note(staleness, arrived_at);
                }
            }
            answer(reply, &appended.with_promise(promise));
        });
        begin(&mut handing_over).then_some(handing_over)
    }

    /// The time for which a leader may rely on this replica.
    fn promise(&self) -> Duration {
        self.seams.time(ELECTION_TIMEOUT).max(PROMISE_MIN)
    }

    fn is_silent(&self) -> bool {
        self.seams.clock.now() < self.votes_from
    }
}

/// State that messages are checked against. It may be behind the library, which has not processed its queue yet.
pub(super) fn ours<R: Runtime>(metrics: &RaftMetrics<Types<R>>) -> Ours {
    let committed = metrics.local_committed.as_ref().map(from_raft);
    Ours { replica: ReplicaId(metrics.id), vote: Vote::from_raft::<R>(&metrics.vote), committed }
}

/// Polls a hand-over once, which queues the message for the group: in the order of these calls, whatever the tasks' budgets
/// are. False if it has completed already.
fn begin(handing_over: &mut Answering) -> bool {
    tokio::task::unconstrained(handing_over).now_or_never().is_none()
}

fn voted<R: Runtime, E: std::fmt::Display>(response: Result<openraft::raft::VoteResponse<Types<R>>, E>) -> Answer {
    response.map_or_else(failed, |response| Answer::Vote {
        vote: Vote::from_raft::<R>(&response.vote),
        granted: response.vote_granted,
        last: response.last_log_id.as_ref().map(from_raft),
    })
}

fn failed(error: impl std::fmt::Display) -> Answer {
    Answer::Failed(error.to_string())
}

pub(super) fn answer(reply: Reply, answer: &Answer) {
    match peer::encode(answer) {
        Ok(payload) => reply.send(payload),
        Err(error) => tracing::error!(%error, "cannot encode an answer"),
    }
}

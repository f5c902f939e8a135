//! Sends a group's messages to its members on other nodes. Appends are pipelined, with answers in order; heartbeats and votes
//! use separate connections, so that entries do not delay them.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use openraft::{EntryPayload, OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use berth_node_transport::peers::Peers;
use berth_node_transport::wire;
use berth_shared::ids::{NodeId, ReplicaId, ShardId, Term};
use berth_shared::planted::{self, Bug};
use berth_shared::progress::Meters;
use berth_shared::protocol::peer::{self, CallError, Class};
use berth_shared::round_trip::{ELECTION_TIMEOUT, TimeLimit};
use berth_shared::seam::{BootInstant, Seams};
use berth_shared::telemetry::{self, RequestSpan, Tracing};

use super::acknowledged::Acknowledged;
use super::coalesce::Coalesced;
use super::intake::NO_ROOM;
use super::log::ShardLog;
use super::message::{self, Answer, Append, Appended, Campaign, Request, Transfer};
use super::needed::Needed;
use super::snapshot::Delivery;
use super::staleness::BoundSource;
use super::voter_logs::VoterLogs;
use super::{Member, PeerGate, RaftLogId, Runtime, SnapshotHandle, Types, VOTE_TIMEOUT, from_raft, lease, to_raft};

/// Appends of one group in flight to one member. They cover the batches decided within one round trip, so that a distant
/// follower does not hold up the leader.
const PIPELINE_MAX: usize = 32;
/// The same between regions, where up to 64 batches are in flight, and appends that only carry a commit among them.
const DISTANT_PIPELINE_MAX: usize = 128;
/// Time-out of an append. Generous, because it includes the follower's disk; the connection detects a node that is gone or
/// hangs.
const APPEND_MAX: TimeLimit = TimeLimit::from_secs(5).plus_trips(2);
/// Back-off before an unreachable member is tried again; the last pause repeats. It ends early when the connection to the
/// node comes back.
const BACKOFF: [Duration; 5] = [
    Duration::from_millis(20),
    Duration::from_millis(50),
    Duration::from_millis(100),
    Duration::from_millis(250),
    Duration::from_millis(500),
];

/// Creates the connections of one group to its members.
#[derive(Clone, Debug)]
pub(super) struct Network<R: Runtime> {
    pub(super) shard: ShardId,
    pub(super) peers: Peers,
    pub(super) seams: Seams,
    /// Shared by all groups of the node.
    pub(super) snapshot_turns: Arc<Semaphore>,
    pub(super) snapshots_sent: Meters,
    pub(super) acknowledged: Arc<Acknowledged>,
    pub(super) voter_logs: Arc<VoterLogs>,
    pub(super) needed: Needed,
    pub(super) log: ShardLog<R>,
    pub(super) bound_source: BoundSource<R>,
    pub(super) gate: Arc<PeerGate>,
    /// Cancelled once the group has stopped.
    pub(super) ended: CancellationToken,
    pub(super) runtime: PhantomData<R>,
}

/// Connection to one member.
#[derive(Debug)]
pub(super) struct Link<R: Runtime> {
    /// Shared by the requests in flight.
    route: Arc<Route<R>>,
    /// Connection class for appends.
    class: Class,
    /// The lock only makes the link `Sync`.
    delivery: Mutex<Delivery<R>>,
}

#[derive(Debug)]
pub(super) struct Route<R: Runtime> {
    pub(super) to: NodeId,
    pub(super) replica: ReplicaId,
    pub(super) network: Network<R>,
}

impl<R: Runtime> Network<R> {
    fn link(&self, target: u64, member: &Member, class: Class) -> Link<R> {
        self.peers.suggest(member.node, &member.address);
        let route = Arc::new(Route { to: member.node, replica: ReplicaId(target), network: self.clone() });
        Link { route, class, delivery: Mutex::new(Delivery::Idle) }
    }
}

impl<R: Runtime> RaftNetworkFactory<Types<R>> for Network<R> {
    type Network = Link<R>;

    async fn new_client(&mut self, target: u64, member: &Member) -> Link<R> {
        self.link(target, member, Class::Data)
    }

    async fn new_heartbeat_client(&mut self, target: u64, member: &Member) -> Link<R> {
        self.link(target, member, Class::Control)
    }

    async fn new_snapshot_client(&mut self, target: u64, member: &Member) -> Link<R> {
        self.link(target, member, Class::Bulk)
    }
}

type Result<R, T> = std::result::Result<T, RPCError<Types<R>>>;

impl<R: Runtime> RaftNetworkV2<Types<R>> for Link<R> {
    type SnapshotData = SnapshotHandle;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types<R>>,
        _option: RPCOption,
    ) -> Result<R, AppendResult<Types<R>>> {
        let time = self.route.network.seams.time(APPEND_MAX);
        self.route.begin_append(request, self.class).await.finish(time).await
    }

    /// Pipelines up to [`PIPELINE_MAX`] appends, and yields the answers in the order of the requests. Ends with the first
    /// answer that is not a success, which voids the appends sent after it.
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<R, BoxStream<'s, Result<R, AppendResult<Types<R>>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types<R>>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            let (route, class) = (&self.route, self.class);
            if route.network.ended.is_cancelled() {
                return Err(unreachable("the group has stopped").into());
            }
            // The library lets its last appends run on. They would wait for their connections, and arrive long after the stop.
            let ended = route.network.ended.cancelled();
            if class == Class::Control {
                // A heartbeat is the only request of its stream. The library sends no other until it has ended.
                let sent = input.then(move |request| route.begin_append(request, class));
                let answers = sent.then(move |sending| sending.finish(option.hard_ttl()));
                return Ok(Box::pin(answers.take_until(ended)) as BoxStream<'s, _>);
            }
            // Requests wait for connection and room in order, and each is queued on the connection in its turn, so they
            // arrive in order. A failure is an item too.
            let time = route.network.seams.time(APPEND_MAX);
            let requests = Coalesced::<_, R>::new(input, route.network.seams.clone());
            let sent = requests.then(move |request| route.begin_append(request, class));
            let sent = sent.map(move |sending| sending.finish(time));
            let is_distant = route.network.seams.round_trip.get().is_long();
            let answers = sent.buffered(if is_distant { DISTANT_PIPELINE_MAX } else { PIPELINE_MAX }).scan(
                false,
                |over, answer| {
                    let this_one = (!*over).then_some(answer);
                    *over = !matches!(this_one, Some(Ok(Ok(_))));
                    std::future::ready(this_one)
                },
            );
            Ok(Box::pin(answers.take_until(ended)) as BoxStream<'s, _>)
        })
    }

    async fn vote(&mut self, request: VoteRequest<Types<R>>, option: RPCOption) -> Result<R, VoteResponse<Types<R>>> {
        let response = self.route.vote(Request::Vote(Campaign::from_raft::<R>(&request)), option).await?;
        if let (true, Some(last)) = (response.vote_granted && response.vote == request.vote, &response.last_log_id) {
            let (to, term) = (self.route.replica, request.vote.leader_id().term);
            self.route.network.voter_logs.note(to, term, from_raft(last));
        }
        Ok(response)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types<R>>,
        option: RPCOption,
    ) -> Result<R, VoteResponse<Types<R>>> {
        self.route.vote(Request::PreVote(Campaign::from_raft::<R>(&request)), option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types<R>>,
        snapshot: SnapshotOf<Types<R>, SnapshotHandle>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> std::result::Result<SnapshotResponse<Types<R>>, StreamingError<Types<R>>> {
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = self.delivery.get_mut().send(&self.route, vote, snapshot) => sent,
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types<R>>,
        option: RPCOption,
    ) -> Result<R, TransferLeaderResponse<Types<R>>> {
        // The member answers only when its log is on disk.
        let time = option.hard_ttl().max(self.route.network.seams.time(VOTE_TIMEOUT));
        let request = Request::Transfer(Transfer::from_raft::<R>(&request));
        match self.route.ask(Class::Control, &request, time).await? {
            Answer::Transfer(transferred) => Ok(transferred.to_raft::<R>()),
            other => Err(unexpected(&other)),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        let last = BACKOFF[BACKOFF.len() - 1];
        Some(Backoff::new(BACKOFF.into_iter().chain(std::iter::repeat(last))))
    }
}

/// An encoded append, ready to be sent.
struct Sending<R: Runtime> {
    route: Arc<Route<R>>,
    class: Class,
    payload: Result<R, Bytes>,
    previous: Option<RaftLogId>,
    last: Option<RaftLogId>,
    /// Term in which this node leads, and a time before the append is sent.
    term: Term,
    begun_at: BootInstant,
    /// True if the member has all entries already, so that nothing is sent.
    is_known: bool,
    _room: Option<OwnedSemaphorePermit>,
    /// Shows the member's response time in the trace of a command whose entry this is.
    #[expect(dead_code, reason = "it ends when this is dropped")]
    trace: Option<RequestSpan>,
}

impl<R: Runtime> Sending<R> {
    /// Waits for the answer for `time`. A result that is known without an answer acknowledges nothing.
    async fn finish(self, time: Duration) -> Result<R, AppendResult<Types<R>>> {
        if self.is_known {
            return Ok(Ok(self.last));
        }
        let seams = &self.route.network.seams;
        let answer = self.route.call(self.class, self.payload.clone()?, time).await?;
        let (answer, promise) = answer.take_promise();
        self.note_losses(&answer);
        // A member whose log conflicts follows this leader too.
        if let Answer::Append(Appended::Success | Appended::Conflict) = &answer {
            // The settings of two nodes differ while they are changed.
            let own = seams.time(ELECTION_TIMEOUT);
            let shortest = if planted::is(Bug::LeaseIgnoresShorterPromise) { own } else { own.min(promise) };
            self.route.network.acknowledged.note(self.route.replica, self.term, self.begun_at, lease(shortest));
        }
        match answer {
            Answer::Append(Appended::Success) => Ok(Ok(self.last)),
            Answer::Append(Appended::HigherVote(vote)) => Ok(Err(AppendError::HigherVote(vote.to_raft::<R>()))),
            Answer::Append(Appended::Conflict) => match self.previous {
                Some(log_id) => Ok(Err(AppendError::Conflict { log_id, hint: None })),
                None => Err(network_error("nothing comes before the first entry, so nothing can differ").into()),
            },
            other => Err(unexpected(&other)),
        }
    }

    /// Records what the answer says about data that the member has lost.
    fn note_losses(&self, answer: &Answer) {
        let Route { replica, network, .. } = &*self.route;
        let now = network.seams.clock.now();
        network.acknowledged.losses.note(*replica, self.term, |member| {
            member.is_absent = matches!(answer, Answer::NotHosted);
            match (answer, self.previous, self.last) {
                (Answer::Append(Appended::Success), previous, Some(last)) if previous != Some(last) => {
                    member.store(last.index(), now);
                }
                (Answer::Failed(why), previous, _) if why == NO_ROOM => {
                    member.refuse(previous.as_ref().map(RaftLogId::index), now);
                }
                // A heartbeat names the last entry that the member is known to have.
                (Answer::Append(Appended::Conflict), Some(previous), _)
                    if self.class == Class::Control
                        || member.had(previous.index(), self.begun_at)
                        || network.voter_logs.has(*replica, self.term, from_raft(&previous)) =>
                {
                    member.revert(now);
                    network.voter_logs.forget(*replica);
                }
                _ => {}
            }
        });
    }
}

impl<R: Runtime> Route<R> {
    /// Sends one append, and waits for its answer.
    pub(super) async fn append(
        self: &Arc<Self>,
        request: AppendEntriesRequest<Types<R>>,
    ) -> Result<R, AppendResult<Types<R>>> {
        self.begin_append(request, Class::Data).await.finish(self.network.seams.time(APPEND_MAX)).await
    }

    async fn begin_append(self: &Arc<Self>, request: AppendEntriesRequest<Types<R>>, class: Class) -> Sending<R> {
        let previous = request.prev_log_id;
        let last = request.entries.last().map(|entry| entry.log_id).or(previous);
        let term = request.vote.leader_id().term;
        let trace = self.trace(&request);
        let sending = |payload, room, is_known| {
            let begun_at = self.network.seams.clock.now();
            let trace = trace.clone();
            Sending {
                route: self.clone(),
                class,
                payload,
                previous,
                last,
                term,
                begun_at,
                is_known,
                _room: room,
                trace,
            }
        };
        if class == Class::Data
            && let Some(last) = request.entries.last().map(|entry| from_raft(&entry.log_id))
            && self.network.voter_logs.has(self.replica, term, last)
        {
            return sending(Ok(Bytes::new()), None, true);
        }
        if class == Class::Data && !self.network.peers.reach(self.to, class).await {
            return sending(Err(unreachable("there is no connection to the node").into()), None, false);
        }
        let payload = message::memberships::<R>(&request).map_err(|error| network_error(error).into());
        let staleness = self.network.bound_source.bound(term, self.network.seams.round_trip.get());
        let encode =
            |members: Vec<Bytes>| self.encode(&Request::Append(Append::from_raft::<R>(&request, &members, staleness)));
        let payload = payload.and_then(encode);
        let room = match &payload {
            Ok(payload) if class == Class::Data => self.network.peers.data_room(self.to, payload.len()).await,
            _ => None,
        };
        sending(payload, room, false)
    }

    fn trace(&self, request: &AppendEntriesRequest<Types<R>>) -> Option<RequestSpan> {
        let parent = request.entries.iter().find_map(|entry| match &entry.payload {
            EntryPayload::Normal(proposal) => proposal.0.trace(),
            _ => None,
        })?;
        let trace = Tracing::part("append", telemetry::Role::Client, parent, &*self.network.seams.random);
        trace.tell("berth.node", self.to.to_string());
        Some(trace)
    }

    async fn vote(&self, request: Request<'_>, option: RPCOption) -> Result<R, VoteResponse<Types<R>>> {
        match self.ask(Class::Control, &request, option.hard_ttl()).await? {
            Answer::Vote { vote, granted, last } => {
                Ok(VoteResponse::new(vote.to_raft::<R>(), last.map(to_raft), granted))
            }
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn ask(&self, class: Class, request: &Request<'_>, time: Duration) -> Result<R, Answer> {
        self.call(class, self.encode(request)?, time).await
    }

    fn encode<T: Serialize>(&self, request: &T) -> Result<R, Bytes> {
        let payload = wire::encode_raft(self.replica, self.network.shard, request);
        payload.map_err(|error| network_error(format!("a message cannot be encoded: {error}")).into())
    }

    async fn call(&self, class: Class, payload: Bytes, time: Duration) -> Result<R, Answer> {
        if !self.network.gate.passes(self.network.shard, Some(self.to)) {
            return Err(unreachable("this node may have started from an older copy of its disk").into());
        }

        let deadline = self.network.seams.clock.now() + time;
        let answer = self.network.peers.call(self.to, class, payload, deadline).await;
        let answer = answer.map_err(|error| match error {
            // The node is away or overloaded, so an immediate retry would not help.
            CallError::NotSent(_) | CallError::Overloaded => RPCError::from(unreachable(error)),
            CallError::Lost | CallError::DeadlinePassed { .. } | CallError::GivenUp { .. } | CallError::Abandoned => {
                network_error(error).into()
            }
        })?;
        peer::decode(&answer).map_err(|error| network_error(format!("an answer does not decode: {error}")).into())
    }
}

fn unreachable<R: Runtime>(why: impl ToString) -> Unreachable<Types<R>> {
    Unreachable::from_string(why)
}

fn network_error<R: Runtime>(why: impl ToString) -> NetworkError<Types<R>> {
    NetworkError::from_string(why)
}

fn unexpected<R: Runtime>(answer: &Answer) -> RPCError<Types<R>> {
    match answer {
        Answer::NotHosted => unreachable("the replica is not on the node that answers").into(),
        Answer::Failed(why) => network_error(why).into(),
        _ => network_error("the answer is one to another request").into(),
    }
}

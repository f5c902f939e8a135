//! Client side of the peer protocol: one connection to one address, maintained by its own task and shared by any number of
//! callers. It does not interpret payloads and never retries; that is the caller's decision.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::calls::Calls;
use super::frame::{CorrelationId, Header};
use super::handshake::{self, Refusal, RefusalCode};
use super::outbox::Outbox;
use super::reconnecting::Reconnecting;
use super::{Class, HANDSHAKE_TRIPS, Identity};
use crate::cluster_version::Committed;
use crate::ids::ClusterId;
use crate::net::seldom::until_cancelled;
use crate::seam::{BootInstant, Seams};

/// Limits of one client. Times that contain round trips grow by those of [`Seams::round_trip`].
#[derive(Clone, Debug)]
pub struct Config {
    /// Maximum size of a received frame; its payload is up to 13 bytes smaller. The peer announces its own limit.
    pub frame_bytes_max: usize,
    /// Maximum number of calls at once, including those that wait for a connection.
    pub in_flight_max: usize,
    /// Maximum size of the write queue. A single payload may exceed it if the queue is empty.
    pub queued_bytes_max: usize,
    /// Time limits for opening the stream, and then for the handshake.
    pub connect_timeout: Duration,
    pub handshake_timeout: Duration,
    /// Time that a call waits for the first connection, or for the first attempt to reconnect. After a failed attempt, calls
    /// fail at once until there is a connection.
    pub connection_wait: Duration,
    /// Pause after the first failed attempt. It doubles up to `backoff_max`, with random jitter between half and all of it, so
    /// that the clients of a restarted server do not all come at once.
    pub backoff_min: Duration,
    pub backoff_max: Duration,
    /// A peer that sends nothing for this long is pinged.
    pub ping_after: Duration,
    /// A peer that sends nothing for this long is disconnected. It is longer than `ping_after`.
    pub silence_max: Duration,
    /// If set, a peer that does not support this version is refused.
    pub committed: Option<Committed>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            frame_bytes_max: 4 * 1024 * 1024,
            in_flight_max: 4096,
            queued_bytes_max: 16 * 1024 * 1024,
            connect_timeout: Duration::from_secs(1),
            handshake_timeout: Duration::from_secs(2),
            connection_wait: Duration::from_millis(250),
            backoff_min: Duration::from_millis(20),
            backoff_max: Duration::from_secs(2),
            ping_after: Duration::from_secs(2),
            silence_max: Duration::from_secs(6),
            committed: None,
        }
    }
}

/// A failed call, and whether its request may have been executed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// Surely not executed.
    #[error("not sent: {0}")]
    NotSent(NotSent),
    /// This client or the peer is at its limit of requests in flight. Surely not executed.
    #[error("too many requests are in flight")]
    Overloaded,
    /// The connection broke after the request was sent: the outcome is unknown.
    #[error("the connection broke before the answer came")]
    Lost,
    /// `sent`: the request was on its way, so the outcome is unknown.
    #[error("the deadline passed{}", if *sent { " before the answer came" } else { " before the request was sent" })]
    DeadlinePassed { sent: bool },
    /// The peer gave up without an answer: the outcome is unknown.
    #[error("the peer gave up without an answer")]
    Abandoned,
    /// The caller gave up. `sent`: the request was on its way, so the outcome is unknown.
    #[error("given up{}", if *sent { " before the answer came" } else { " before the request was sent" })]
    GivenUp { sent: bool },
}

/// Reason why a request did not reach the peer, or was declined before it was started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotSent {
    #[error("still connecting")]
    Connecting,
    #[error("not connected: {0}")]
    Unreachable(Arc<str>),
    #[error("not connected: {0}")]
    Refused(Arc<Refusal>),
    #[error("the connection broke first")]
    Disconnected,
    #[error("the peer is shutting down")]
    ShuttingDown,
    #[error("the payload is longer than the peer takes")]
    TooLong,
}

impl CallError {
    /// False only when the request was surely not executed.
    pub fn may_have_been_executed(&self) -> bool {
        match self {
            Self::NotSent(_) | Self::Overloaded => false,
            Self::Lost | Self::Abandoned => true,
            Self::DeadlinePassed { sent } | Self::GivenUp { sent } => *sent,
        }
    }
}

/// An unsolicited message of a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pushed {
    /// Address of the client that received it.
    pub from: String,
    pub payload: Bytes,
}

/// A connection to one address, re-established in the background. Cheap to clone; closed with the last clone.
#[derive(Clone, Debug)]
pub struct Client {
    handle: Arc<Handle>,
}

#[derive(Debug)]
struct Handle {
    shared: Arc<Shared>,
    closing: CancellationToken,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.closing.cancel();
    }
}

/// State that callers and the client's task share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) seams: Seams,
    pub(super) config: Config,
    pub(super) address: String,
    pub(super) state: Mutex<State>,
    /// Notified of every change of `State::link`.
    pub(super) changed: Notify,
    /// True while `State::link` is `Connected`; see [`Client::connected`].
    pub(super) connected: watch::Sender<bool>,
    pub(super) pushes_dropped: AtomicU64,
}

#[derive(Debug)]
pub(super) struct State {
    /// Cluster of this side, which it may learn during a connection.
    pub(super) cluster: Option<ClusterId>,
    pub(super) link: Link,
    /// The end of the last connection, or the start of the client.
    pub(super) lost_at: BootInstant,
    pub(super) outbox: Outbox,
    pub(super) calls: Calls,
    /// Calls that wait for a connection.
    waiting: usize,
}

#[derive(Clone, Debug)]
pub(super) enum Link {
    /// Calls wait for `connection_wait`.
    Connecting,
    Connected {
        peer: Arc<Identity>,
        payload_bytes_max: usize,
    },
    /// Calls fail at once.
    Down(NotSent),
}

impl Client {
    /// Starts a task that connects and reconnects. `pushes` receives the unsolicited messages of the peer. If it is full, the
    /// newest are dropped and counted, because a push is a hint.
    pub fn new(
        seams: Seams,
        config: Config,
        address: String,
        class: Class,
        identity: Identity,
        pushes: Option<mpsc::Sender<Pushed>>,
    ) -> Self {
        let state = State {
            cluster: identity.cluster,
            link: Link::Connecting,
            lost_at: seams.clock.now(),
            outbox: Outbox::default(),
            calls: Calls::new(config.in_flight_max),
            waiting: 0,
        };
        let shared = Arc::new(Shared {
            seams: seams.clone(),
            config,
            address,
            state: Mutex::new(state),
            changed: Notify::new(),
            connected: watch::Sender::new(false),
            pushes_dropped: AtomicU64::new(0),
        });
        let closing = CancellationToken::new();
        let connection = Reconnecting { shared: shared.clone(), class, identity, pushes };
        seams.spawner.spawn_direct(until_cancelled(closing.clone(), Box::pin(connection.run())));
        Self { handle: Arc::new(Handle { shared, closing }) }
    }

    /// Sends a request and waits for its answer, until `deadline` at most (enforced up to 10 ms late). The answer shares the
    /// memory it was read into. Dropping the call frees its slot; the request may be executed all the same.
    pub async fn call(&self, payload: Bytes, deadline: BootInstant) -> Result<Bytes, CallError> {
        self.call_unless(payload, deadline, std::future::pending()).await
    }

    /// Like [`Client::call`], but gives up when `given_up` completes. The error tells whether the request was sent by then. An
    /// answer that has arrived already is returned all the same.
    pub async fn call_unless(
        &self,
        payload: Bytes,
        deadline: BootInstant,
        given_up: impl Future<Output = ()>,
    ) -> Result<Bytes, CallError> {
        let shared = &*self.handle.shared;
        let mut given_up = std::pin::pin!(given_up);
        let mut call = Call { shared, deadline, state: CallState::Begin(payload) };
        let mut answer = call.unless(given_up.as_mut()).await;
        if answer == Err(CallError::NotSent(NotSent::Connecting)) {
            let waited = tokio::select! {
                biased;
                waited = shared.wait_for_connection(deadline) => waited,
                () = given_up.as_mut() => Err(CallError::GivenUp { sent: false }),
            };
            answer = match waited {
                Ok(()) => call.unless(given_up).await,
                Err(error) => Err(error),
            };
        }
        if answer.is_err() {
            // Otherwise a caller that retries at once would never yield its thread.
            tokio::task::consume_budget().await;
        }
        answer
    }

    /// Sets the cluster of this side, if it is not known yet. From then on no request goes to a peer of another cluster, even
    /// if that peer is connected already or gets the address later.
    pub fn belong(&self, cluster: ClusterId) {
        let mut state = self.handle.shared.state.lock();
        if !state.cluster.is_some_and(ClusterId::is_founded) {
            state.cluster = Some(cluster);
        }
    }

    /// Time that a call waits for a connection that is being established.
    pub fn connection_wait(&self) -> Duration {
        self.handle.shared.connection_wait()
    }

    pub fn address(&self) -> &str {
        &self.handle.shared.address
    }

    /// Identity of the peer, while connected.
    pub fn peer(&self) -> Option<Arc<Identity>> {
        match &self.handle.shared.state.lock().link {
            Link::Connected { peer, .. } => Some(peer.clone()),
            Link::Connecting | Link::Down(_) => None,
        }
    }

    /// The time for which there has been no connection. `None` while there is one, and if the two sides refuse each other for
    /// who they are, which no detour may get around.
    pub fn unreachable_for(&self) -> Option<Duration> {
        let shared = &*self.handle.shared;
        let state = shared.state.lock();
        match &state.link {
            Link::Connected { .. } => None,
            Link::Down(NotSent::Refused(refusal)) if refusal.code != RefusalCode::TooManyConnections => None,
            Link::Connecting | Link::Down(_) => Some(shared.seams.clock.now().since(state.lost_at)),
        }
    }

    /// True if the last attempt to connect has met a peer of another cluster.
    pub fn is_refused_for_cluster(&self) -> bool {
        let state = self.handle.shared.state.lock();
        matches!(&state.link, Link::Down(NotSent::Refused(refusal)) if refusal.code == RefusalCode::Cluster)
    }

    /// Watches whether there is a connection. The last value is `false`, when the client is closed.
    pub fn connected(&self) -> watch::Receiver<bool> {
        self.handle.shared.connected.subscribe()
    }

    pub fn in_flight(&self) -> usize {
        let state = self.handle.shared.state.lock();
        state.calls.len() + state.waiting
    }

    /// Number of pushes that were dropped because their channel was full.
    pub fn pushes_dropped(&self) -> u64 {
        self.handle.shared.pushes_dropped.load(Ordering::Relaxed)
    }
}

impl Shared {
    fn connection_wait(&self) -> Duration {
        self.seams.round_trip.get().extend(self.config.connection_wait, 1 + HANDSHAKE_TRIPS)
    }

    async fn wait_for_connection(&self, deadline: BootInstant) -> Result<(), CallError> {
        let left = deadline.since(self.seams.clock.now());
        if left.is_zero() {
            return Err(CallError::DeadlinePassed { sent: false });
        }
        let _waiting = Waiting::begin(self)?;
        let changed = async {
            loop {
                let change = self.changed.notified();
                if !matches!(self.state.lock().link, Link::Connecting) {
                    return;
                }
                change.await;
            }
        };
        let wait = self.connection_wait();
        match self.seams.spawner.timeout(left.min(wait), changed).await {
            Some(()) => Ok(()),
            None if left <= wait => Err(CallError::DeadlinePassed { sent: false }),
            None => Err(CallError::NotSent(NotSent::Connecting)),
        }
    }

    /// Takes a slot and appends the request, all under one lock. Leaves `payload` as it is on failure.
    fn begin(&self, payload: &mut Bytes, deadline: BootInstant, waker: &Waker) -> Result<CorrelationId, CallError> {
        let remaining = deadline.since(self.seams.clock.now());
        if remaining.is_zero() {
            return Err(CallError::DeadlinePassed { sent: false });
        }
        let mut guard = self.state.lock();
        let state = &mut *guard;
        let payload_bytes_max = match &state.link {
            Link::Connected { peer, payload_bytes_max } => {
                let one = handshake::of_one_cluster(state.cluster, peer.cluster);
                one.map_err(|refusal| CallError::NotSent(NotSent::Refused(Arc::new(refusal))))?;
                *payload_bytes_max
            }
            Link::Connecting => return Err(CallError::NotSent(NotSent::Connecting)),
            Link::Down(reason) => return Err(CallError::NotSent(reason.clone())),
        };
        if payload.len() > payload_bytes_max {
            return Err(CallError::NotSent(NotSent::TooLong));
        }
        let has_room = state.outbox.is_empty() || state.outbox.has_room(payload.len(), self.config.queued_bytes_max);
        if !has_room || !state.calls.has_room() {
            return Err(CallError::Overloaded);
        }
        let id = state.calls.begin(deadline, waker.clone());
        let header = Header::request(id, remaining, payload.len());
        let end = state.outbox.append(&header, std::mem::take(payload));
        state.calls.set_frame_end(id, end);
        let writer = state.outbox.take_waker();
        drop(guard);
        if let Some(writer) = writer {
            writer.wake();
        }
        Ok(id)
    }

    pub(super) fn set_link(&self, link: Link) {
        let connected = matches!(link, Link::Connected { .. });
        self.state.lock().link = link;
        self.connected.send_if_modified(|current| std::mem::replace(current, connected) != connected);
        self.changed.notify_waiters();
    }
}

/// Counts a call that waits for a connection, as long as this lives.
struct Waiting<'a>(&'a Shared);

impl<'a> Waiting<'a> {
    fn begin(shared: &'a Shared) -> Result<Self, CallError> {
        let mut state = shared.state.lock();
        if state.waiting + state.calls.len() >= shared.config.in_flight_max {
            return Err(CallError::Overloaded);
        }
        state.waiting += 1;
        Ok(Self(shared))
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.state.lock().waiting -= 1;
    }
}

/// One call on a connection.
struct Call<'a> {
    shared: &'a Shared,
    deadline: BootInstant,
    state: CallState,
}

enum CallState {
    /// Not sent; a call that failed to begin stays here, and may be polled again.
    Begin(Bytes),
    Sent(CorrelationId),
    Ended,
}

impl Call<'_> {
    async fn unless(&mut self, given_up: Pin<&mut impl Future<Output = ()>>) -> Result<Bytes, CallError> {
        tokio::select! {
            biased;
            answer = &mut *self => return answer,
            () = given_up => {}
        }
        Err(CallError::GivenUp { sent: !matches!(self.state, CallState::Begin(_)) })
    }
}

impl Future for Call<'_> {
    type Output = Result<Bytes, CallError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let (shared, deadline) = (self.shared, self.deadline);
        match &mut self.state {
            CallState::Begin(payload) => match shared.begin(payload, deadline, context.waker()) {
                Ok(id) => {
                    self.state = CallState::Sent(id);
                    Poll::Pending
                }
                Err(error) => Poll::Ready(Err(error)),
            },
            CallState::Sent(id) => {
                let polled = shared.state.lock().calls.poll(*id, context.waker());
                let Some(answer) = polled else { return Poll::Pending };
                self.state = CallState::Ended;
                Poll::Ready(answer)
            }
            CallState::Ended => Poll::Pending,
        }
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        let CallState::Sent(id) = self.state else { return };
        let writer = {
            let mut guard = self.shared.state.lock();
            let state = &mut *guard;
            let is_awaited = state.calls.give_up(id) && matches!(state.link, Link::Connected { .. });
            // With a full queue the peer is not told, and its answer is ignored.
            if is_awaited && state.outbox.has_room(0, self.shared.config.queued_bytes_max) {
                state.outbox.append(&Header::given_up(id), Bytes::new());
                state.outbox.take_waker()
            } else {
                None
            }
        };
        if let Some(writer) = writer {
            writer.wake();
        }
    }
}

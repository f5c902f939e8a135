//! Server side of the peer protocol: accepts connections, performs the handshake, and passes every request to a [`Handler`],
//! which may answer later and from any task. It does not interpret payloads.

mod link;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::connection::{Connection, Ended, Patience};
use super::frame::OVERHEAD_BYTES_MAX;
use super::handshake::{self, Admits, Peer, Refusal, RefusalCode};
use super::{Class, Identity, NODES_MAX, Role};
use crate::cluster_version::Committed;
use crate::net::seldom::until_cancelled;
use crate::round_trip::TimeLimit;
use crate::seam::network::{Listener, Stream};
use crate::seam::{BootInstant, Seams};

use link::{Answering, Closing, Link};
pub use link::{PushSender, Reply};

/// Limits of one server. Times that contain round trips grow by those of [`Seams::round_trip`].
#[derive(Clone, Debug)]
pub struct Config {
    /// Maximum size of a received frame. The peer announces its own limit.
    pub frame_bytes_max: usize,
    /// Maximum number of connections, including those in their handshake. Further ones are refused.
    pub connections_max: usize,
    /// Maximum number of unanswered requests per connection. Further ones are declined.
    pub in_flight_max: usize,
    /// Maximum size of the write queue per connection. Near it, requests are declined, and large answers are dropped. A peer that
    /// lets small ones overflow it is disconnected.
    pub queued_bytes_max: usize,
    /// Time limit for the handshake, including that of TLS.
    pub handshake_timeout: Duration,
    /// A peer that sends nothing for this long is pinged.
    pub ping_after: Duration,
    /// A peer that sends nothing for this long is disconnected. It is longer than `ping_after`.
    pub silence_max: Duration,
    /// Time that running requests have to finish during a shutdown.
    pub drain_timeout: Duration,
    /// False closes the connections of gateways in their handshake.
    pub gateways: bool,
    /// If set, a peer that does not support this version is refused.
    pub committed: Option<Committed>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            frame_bytes_max: 4 * 1024 * 1024,
            connections_max: CONNECTIONS_MAX,
            in_flight_max: 8192,
            queued_bytes_max: 32 * 1024 * 1024,
            handshake_timeout: Duration::from_secs(2),
            ping_after: Duration::from_secs(2),
            silence_max: Duration::from_secs(6),
            drain_timeout: Duration::from_secs(5),
            gateways: true,
            committed: None,
        }
    }
}

/// Number of gateways that a port has room for, beside the nodes of the largest cluster.
const GATEWAYS_MAX: usize = 1000;
/// A node has a connection per class, and one more while it joins. A gateway has one for requests, one for long polls, and one
/// more while it looks for a successor of its cluster.
const CONNECTIONS_MAX: usize = 4 * NODES_MAX + 3 * GATEWAYS_MAX;
/// Pause after a failed accept, which happens when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Time limit for the goodbye to a peer.
const FAREWELL_MAX: TimeLimit = TimeLimit::from_millis(500).plus_trips(1);
/// A refused peer tries again and again, so the same refusal of the same machine is a warning only once in this time.
const REFUSAL_PAUSE: Duration = Duration::from_secs(60);
/// Number of refusals that are remembered for that. Beyond it, the oldest is forgotten, and may be a warning again.
const REFUSALS_MAX: usize = 64;

/// Answers requests.
pub trait Handler: Send + Sync + 'static {
    /// Called on the connection's task, so it must not block. Answers through `incoming.reply`, now or later.
    fn handle(&self, incoming: Incoming);

    /// Called when a peer has finished its handshake. `pushes` sends it unsolicited messages until it is gone.
    fn connected(&self, peer: &Arc<Identity>, class: Class, pushes: PushSender) {
        let _ = (peer, class, pushes);
    }
}

/// A request, and how to answer it.
#[derive(Debug)]
pub struct Incoming {
    /// Shares the memory it was read into.
    pub payload: Bytes,
    /// Time at which the caller stops waiting, on this process's clock; never earlier than on the caller's own. It may have passed.
    pub deadline: BootInstant,
    pub peer: Arc<Identity>,
    pub reply: Reply,
}

/// Serves until `shutdown`; then stops accepting, declines new requests, and returns when every running request is
/// answered and written, or `drain_timeout` has passed. Dropping the future shuts down too, without waiting.
pub async fn serve(
    seams: Seams,
    config: Config,
    mut listener: Box<dyn Listener>,
    identity: Identity,
    handler: Arc<dyn Handler>,
    shutdown: CancellationToken,
) {
    let serving = Serving::new(seams, config, identity, handler, &shutdown);
    serving.accept(&mut *listener).await;
    // Closed first, so that a client that connects during the drain fails at once and tries elsewhere.
    drop(listener);
    serving.drain().await;
}

/// Like [`serve`], for a listener that is served again: clients that connect after `shutdown` wait until then. All connections
/// are closed when the future ends, so that peers repeat the handshake with the next server.
pub async fn serve_on(
    seams: Seams,
    config: Config,
    listener: &mut dyn Listener,
    identity: Identity,
    handler: Arc<dyn Handler>,
    shutdown: CancellationToken,
) {
    let serving = Serving::new(seams, config, identity, handler, &shutdown);
    serving.accept(listener).await;
    serving.drain().await;
}

/// A server and its connections.
struct Serving {
    server: Arc<Server>,
    connections: TaskTracker,
    _ends_with_this: DropGuard,
}

impl Serving {
    fn new(
        seams: Seams,
        config: Config,
        identity: Identity,
        handler: Arc<dyn Handler>,
        shutdown: &CancellationToken,
    ) -> Self {
        let shutdown = shutdown.child_token();
        let guard = shutdown.clone().drop_guard();
        let refusals = Mutex::default();
        let server = Arc::new(Server { seams, config, identity, handler, shutdown, refusals });
        Self { server, connections: TaskTracker::new(), _ends_with_this: guard }
    }

    /// Accepts connections until the shutdown.
    async fn accept(&self, listener: &mut dyn Listener) {
        let server = &self.server;
        while let Some(accepted) = server.shutdown.run_until_cancelled(listener.accept()).await {
            match accepted {
                Ok((stream, address)) if self.connections.len() < server.config.connections_max => {
                    let connection = server.clone().connection(stream, address);
                    server.seams.spawner.spawn_direct(self.connections.track_future(connection));
                }
                Ok((stream, address)) => server.turn_away(stream, &address).await,
                Err(error) => {
                    tracing::warn!("cannot accept a connection: {error}");
                    server.seams.spawner.sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn drain(self) {
        self.connections.close();
        self.connections.wait().await;
    }
}

struct Server {
    seams: Seams,
    config: Config,
    identity: Identity,
    handler: Arc<dyn Handler>,
    shutdown: CancellationToken,
    /// Refusals that were logged as warnings lately, with the time of each; the oldest first.
    refusals: Mutex<VecDeque<(String, BootInstant)>>,
}

impl Server {
    fn admits(&self) -> Admits<'_> {
        Admits { gateways: self.config.gateways, committed: self.config.committed.as_ref() }
    }

    async fn turn_away(&self, mut stream: Stream, address: &str) {
        let line = format!("there are {} connections already", self.config.connections_max);
        let refusal = Refusal::ours(RefusalCode::TooManyConnections, line);
        self.tell(address, &refusal);
        // A fresh socket takes these bytes at once; one that does not is not worth waiting for.
        let _ = self
            .seams
            .spawner
            .timeout(FAREWELL_MAX.local() / 10, handshake::refuse(&mut stream, self.identity.versions, &refusal))
            .await;
    }

    async fn connection(self: Arc<Self>, stream: Stream, address: String) {
        let greeting =
            handshake::accept(stream, &self.identity, self.config.frame_bytes_max, self.admits(), &self.seams);
        let handshake_time = self.seams.round_trip.get().extend(self.config.handshake_timeout, super::HANDSHAKE_TRIPS);
        let greeting = self.seams.spawner.timeout(handshake_time, greeting);
        match self.shutdown.run_until_cancelled(greeting).await {
            Some(Some(Ok((stream, peer)))) => match self.seams.consensus.filter(|_| peer.identity.role == Role::Node) {
                // Awaited, so that a shutdown waits for it. A panic has been printed, and has closed the connection.
                Some(consensus) => {
                    drop(consensus.spawn_direct(async move { self.answer(stream, &address, peer).await }).await);
                }
                None => self.answer(stream, &address, peer).await,
            },
            // TLS has refused the peer's certificate, or the peer has shown none or does not speak TLS.
            Some(Some(Err(handshake::Error::Stream(error)))) if error.kind() == io::ErrorKind::InvalidData => {
                self.tell(&address, &Refusal::ours(RefusalCode::Credential, error.to_string()));
            }
            // A peer that stops, or a probe of the port.
            Some(Some(Err(error @ handshake::Error::Stream(_)))) => tracing::info!(address, "{error}"),
            Some(Some(Err(handshake::Error::Refused(refusal)))) => self.tell(&address, &refusal),
            Some(Some(Err(error))) => tracing::warn!(address, "{error}"),
            Some(None) => tracing::warn!(address, "peer handshake timed out"),
            None => {}
        }
    }

    /// Logs a warning for a refused peer, and not one for each of its attempts.
    fn tell(&self, address: &str, refusal: &Refusal) {
        // The port differs with each attempt.
        let machine = host_of(address);
        if self.is_news(format!("{machine} {refusal}")) {
            tracing::warn!(address, "{refusal}");
        } else {
            tracing::debug!(address, "{refusal}");
        }
    }

    fn is_news(&self, refusal: String) -> bool {
        let now = self.seams.clock.now();
        let mut refusals = self.refusals.lock();
        refusals.retain(|(_, at)| now.since(*at) < REFUSAL_PAUSE);
        if refusals.iter().any(|(known, _)| *known == refusal) {
            return false;
        }
        refusals.push_back((refusal, now));
        if refusals.len() > REFUSALS_MAX {
            refusals.pop_front();
        }
        true
    }

    async fn answer(&self, stream: Stream, address: &str, peer: Peer) {
        let Config { frame_bytes_max, in_flight_max, queued_bytes_max, .. } = self.config;
        let payload_bytes_max = peer.frame_bytes_max.min(u32::MAX as usize).saturating_sub(OVERHEAD_BYTES_MAX);
        let (committed, supported) = (self.admits().committed_for(&peer.identity), peer.identity.versions.supported());
        let link = Arc::new(Link::new(address, queued_bytes_max, payload_bytes_max));
        let _closes_in_any_case = Closing(&link);
        tracing::info!(address, peer = ?peer.identity, class = ?peer.class, "peer connected");
        self.handler.connected(&peer.identity, peer.class, link.push_sender());
        let patience = Patience { ping_after: self.config.ping_after, silence_max: self.config.silence_max };
        let side = Answering { link: &link, peer: peer.identity, handler: &*self.handler, in_flight_max };
        let mut connection = Connection::new(side, stream, &self.seams, patience, frame_bytes_max);
        let running = Box::pin(connection.run_while_supported(committed, supported));
        let ended = match until_cancelled(self.shutdown.clone(), running).await {
            Some(ended) => Some(ended),
            None => {
                link.drain();
                self.seams.spawner.timeout(self.config.drain_timeout, connection.run()).await
            }
        };
        match &ended {
            Some(ended) => tracing::info!(address, "connection closed: {ended}"),
            None => tracing::warn!(address, "shutdown time expired with requests in flight"),
        }
        link.close();
        if matches!(ended, Some(Ended::Drained)) {
            let _ = self.seams.spawner.timeout(self.seams.time(FAREWELL_MAX), connection.finish()).await;
        }
    }
}

fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

//! Serves HTTP/1.1 and HTTP/2 on one port, with TLS where a certificate is configured. Limits connections, the size of headers,
//! and the time that clients may take to send and to read. Answering is up to the handler, which may also take a
//! connection over for another protocol.

mod activity;
mod framing;
pub mod host;
pub mod origin;
mod stalled;

use std::convert::Infallible;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::request::Parts;
use http::{Request, Response, Version};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::server::graceful::GracefulShutdown;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::net::seldom::{Seldom, until_cancelled};
use crate::net::tls::PortTls;
use crate::seam::network::{Listener, Stream};
use crate::seam::{Seams, Spawner};
use activity::{Activity, Over};
use framing::IsAmbiguous;
use stalled::Stalled;

/// Maximum size of a request's line and headers. It has room for the feed cursor of 4,096 shards in `Last-Event-ID`. Other
/// headers have a lower limit, and a client that exceeds that gets a problem document, up to this size.
const HEAD_BYTES_MAX: u32 = 128 * 1024;
/// Concurrent requests per HTTP/2 connection.
const STREAMS_MAX: u32 = 256;
/// Maximum number of streams that a client has reset before they were handled ("rapid reset", CVE-2023-44487), and of streams
/// that the server has reset for a client's errors. A client that exceeds either is disconnected.
const RESETS_PENDING_MAX: usize = 20;
const RESETS_OURS_MAX: usize = 256;
/// Maximum size of unsent response data per HTTP/2 stream. Beyond it, back-pressure stops the response body.
const SEND_BUFFER_BYTES: usize = 64 * 1024;
/// An HTTP/2 client is gone if it does not answer a ping for this long, or leaves the connection idle but open for this long
/// after a GOAWAY.
const PONG_MAX: Duration = Duration::from_secs(20);
/// Time limit for the TLS handshake.
const TLS_GREETING_MAX: Duration = Duration::from_secs(10);
/// Pause after a failed accept, which happens when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone, Debug)]
pub struct Config {
    /// Maximum number of connections; further ones wait to be accepted.
    pub connections_max: usize,
    /// Time limit for receiving headers, and for an idle connection.
    pub header_timeout: Duration,
    /// Clients that stop reading for this long are disconnected.
    pub stall_timeout: Duration,
    /// Time that requests in flight have to finish during a shutdown.
    pub drain_timeout: Duration,
    /// `None` for plain HTTP.
    pub tls: Option<PortTls>,
}

/// The connection of a request, which is among the request's extensions. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Connection {
    closing: CancellationToken,
    is_encrypted: bool,
    from: Arc<str>,
    is_ambiguous: IsAmbiguous,
    /// Weak, because a successor may keep its connection.
    successor: Weak<Successor>,
}

/// The work that goes on with a connection after HTTP has ended.
type Successor = Mutex<Option<BoxFuture<'static, ()>>>;

/// Why a request is refused whose framing is ambiguous.
pub const AMBIGUOUS: &str = "a request must not have both Content-Length and Transfer-Encoding";

/// True for request smuggling: framing that a proxy in front may have taken for two requests, or for another one (RFC 9112, 6.1).
/// Every port refuses it, and closes the connection, the rest of which may be a part of that request.
pub fn is_ambiguous(parts: &Parts) -> bool {
    let is_plain = matches!(parts.version, Version::HTTP_10 | Version::HTTP_11);
    is_plain && parts.extensions.get::<Connection>().is_some_and(Connection::is_ambiguous)
}

/// Hands the connection of a request to `serve`, once the handler's response with the status 101 is sent. The connection keeps its
/// place in `connections_max` until `serve` ends, and a shutdown waits for that as for a request. False if the request asks for no
/// upgrade, or its version of HTTP has none.
pub fn take_over(parts: &Parts, serve: Box<dyn FnOnce(Stream) -> BoxFuture<'static, ()> + Send>) -> bool {
    let successor = parts.extensions.get::<Connection>().and_then(|connection| connection.successor.upgrade());
    let upgrade = parts.extensions.get::<OnUpgrade>().filter(|_| parts.version == Version::HTTP_11).cloned();
    let (Some(successor), Some(upgrade)) = (successor, upgrade) else { return false };
    *successor.lock() = Some(Box::pin(async move {
        let Ok(upgraded) = upgrade.await else { return };
        serve(Box::new(TokioIo::new(upgraded))).await;
    }));
    true
}

impl Connection {
    /// Closes the connection at once, and aborts all requests on it.
    pub fn close(&self) {
        self.closing.cancel();
    }

    /// Address of the connection's other end.
    pub fn from(&self) -> &str {
        &self.from
    }

    /// True if the framing of any request on this connection was ambiguous, so that a proxy in front may have read it
    /// differently (RFC 9112, 6.1). The request being answered may be an earlier one.
    fn is_ambiguous(&self) -> bool {
        self.is_ambiguous.load(Ordering::Relaxed)
    }

    /// True if the connection uses TLS.
    pub fn is_encrypted(&self) -> bool {
        self.is_encrypted
    }
}

/// A port being served until it is shut down or dropped.
#[derive(Debug)]
pub struct Handle {
    address: String,
    stop: CancellationToken,
    task: Option<JoinHandle<()>>,
    is_full: Arc<AtomicBool>,
}

impl Handle {
    /// `host:port`, with the port that was picked if the configured one is 0.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// A flag that is true while new connections wait, because of `connections_max` or a lack of file descriptors.
    pub fn fullness(&self) -> Arc<AtomicBool> {
        self.is_full.clone()
    }

    /// Stops accepting, and waits for requests in flight up to the drain time-out.
    pub async fn shutdown(mut self) {
        self.stop.cancel();
        if let Some(task) = self.task.take() {
            // Fails only if the task panicked, which the panic hook has reported.
            let _ = task.await;
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// Serves the connections of `listener` with `answer`, and keeps their number in `connections`.
pub fn serve<A, F, B>(
    listener: Box<dyn Listener>,
    config: Config,
    seams: &Seams,
    connections: impl Into<Arc<AtomicI64>>,
    answer: A,
) -> std::io::Result<Handle>
where
    A: Fn(Request<Incoming>) -> F + Clone + Send + Sync + 'static,
    F: Future<Output = Response<B>> + Send + 'static,
    B: hyper::body::Body<Data = Bytes> + Unpin + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let address = listener.local_address()?;
    let stop = CancellationToken::new();
    let port = Port { config, seams: seams.clone(), connections: connections.into(), answer, stop: stop.clone() };
    let is_full = Arc::<AtomicBool>::default();
    let task = seams.spawner.spawn(port.run(listener, is_full.clone()));
    Ok(Handle { address, stop, task: Some(task), is_full })
}

struct Port<A> {
    config: Config,
    seams: Seams,
    connections: Arc<AtomicI64>,
    answer: A,
    stop: CancellationToken,
}

impl<A, F, B> Port<A>
where
    A: Fn(Request<Incoming>) -> F + Clone + Send + Sync + 'static,
    F: Future<Output = Response<B>> + Send + 'static,
    B: hyper::body::Body<Data = Bytes> + Unpin + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    async fn run(self, mut listener: Box<dyn Listener>, is_full: Arc<AtomicBool>) {
        let spawner = self.seams.spawner;
        let abort = CancellationToken::new();
        // Aborts the connections if this task is dropped, too.
        let _abort_guard = abort.clone().drop_guard();
        let places = Arc::new(Semaphore::new(self.config.connections_max));
        let builder = self.builder();
        let accepting = async {
            loop {
                is_full.store(places.available_permits() == 0, Ordering::Relaxed);
                let Ok(place) = places.clone().acquire_owned().await else { return };
                is_full.store(false, Ordering::Relaxed);
                match listener.accept().await {
                    Ok((stream, from)) => {
                        let connection = self.connection(stream, from.into(), &builder);
                        let connection = until_cancelled(abort.clone(), Box::pin(connection));
                        let connections = self.connections.clone();
                        spawner.spawn_direct(async move {
                            connections.fetch_add(1, Ordering::Relaxed);
                            connection.await;
                            connections.fetch_sub(1, Ordering::Relaxed);
                            drop(place);
                        });
                    }
                    Err(error) => {
                        tracing::warn!("cannot accept a connection: {error}");
                        is_full.store(true, Ordering::Relaxed);
                        spawner.sleep(ACCEPT_PAUSE).await;
                    }
                }
            }
        };
        self.stop.run_until_cancelled(accepting).await;
        drop(listener);
        // Every place is free once every connection has ended.
        let all = u32::try_from(self.config.connections_max).unwrap_or(u32::MAX);
        if spawner.timeout(self.config.drain_timeout, places.acquire_many(all)).await.is_none() {
            tracing::warn!("drain_timeout expired with requests in flight");
        }
    }

    fn builder(&self) -> auto::Builder<TaskExecutor> {
        let mut builder = auto::Builder::new(TaskExecutor(self.seams.spawner));
        builder
            .http1()
            .timer(TokioTimer::new())
            .header_read_timeout(self.config.header_timeout)
            .max_buf_size(HEAD_BYTES_MAX as usize);
        builder
            .http2()
            .timer(TokioTimer::new())
            .keep_alive_interval(self.config.header_timeout)
            .keep_alive_timeout(PONG_MAX)
            .max_header_list_size(HEAD_BYTES_MAX)
            .max_concurrent_streams(STREAMS_MAX)
            .max_send_buf_size(SEND_BUFFER_BYTES)
            .max_pending_accept_reset_streams(RESETS_PENDING_MAX)
            .max_local_error_reset_streams(RESETS_OURS_MAX);
        builder
    }

    /// Serves one connection to its end.
    fn connection(
        &self,
        stream: Stream,
        from: Arc<str>,
        builder: &auto::Builder<TaskExecutor>,
    ) -> impl Future<Output = ()> + Send + 'static {
        let activity = Activity::new(&self.seams);
        let (closing, is_ambiguous) = (CancellationToken::new(), IsAmbiguous::default());
        let successor = Arc::new(Successor::default());
        let service = service_fn({
            let (closing, is_encrypted) = (closing.clone(), self.config.tls.is_some());
            let (is_ambiguous, successor) = (is_ambiguous.clone(), Arc::downgrade(&successor));
            let connection = Connection { closing, is_encrypted, from, is_ambiguous, successor };
            let (answer, activity) = (self.answer.clone(), activity.clone());
            move |mut request: Request<Incoming>| {
                let (running, is_watched) = (activity.begin(), request.version() == Version::HTTP_2);
                request.extensions_mut().insert(connection.clone());
                let watch = move |body| running.answer(body, is_watched);
                answer(request).map(|response| Ok::<_, Infallible>(response.map(watch)))
            }
        });
        let (config, spawner, stop) = (self.config.clone(), self.seams.spawner, self.stop.clone());
        let (builder, stream) = (builder.clone(), Stalled::new(stream, spawner, config.stall_timeout));
        // Boxed, so that its memory is free while a successor runs.
        let http = Box::pin(async move {
            let greeted = stop.run_until_cancelled(greet(config.tls.clone(), Box::new(stream), spawner)).await;
            let Some(Some(stream)) = greeted else { return };
            let (ending, stream) = (GracefulShutdown::new(), framing::Watched::new(stream, is_ambiguous));
            let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service).into_owned();
            let connection = ending.watch(connection);
            carry(connection, ending, &activity, &config, &stop, spawner).await;
        });
        let served = async move {
            http.await;
            let successor = successor.lock().take();
            if let Some(successor) = successor {
                successor.await;
            }
        };
        until_cancelled(closing, Box::pin(served)).map(drop)
    }
}

/// Drives a connection until it ends, is idle or stalled, or the port stops and the requests in flight are done.
async fn carry(
    connection: impl Future<Output = Result<(), Box<dyn std::error::Error + Send + Sync>>>,
    ending: GracefulShutdown,
    activity: &Activity,
    config: &Config,
    stop: &CancellationToken,
    spawner: Spawner,
) {
    let mut connection = pin!(connection);
    tokio::select! {
        biased;
        ended = connection.as_mut() => return log_end(ended),
        () = Seldom::new(stop.cancelled()) => {}
        over = Seldom::new(activity.over(config.header_timeout, config.stall_timeout)) => {
            // A client that has sent a request may be about to send another, so it gets a graceful shutdown. The header
            // time-out does not cover idle connections: it starts once the version of HTTP is known, and HTTP/2 has none.
            if over == Over::Stalled || !activity.has_begun() {
                return;
            }
        }
    }
    let patience = async {
        spawner.sleep(PONG_MAX).await;
        activity.over(PONG_MAX, config.stall_timeout).await
    };
    tokio::select! {
        biased;
        // Polled first, because it starts the graceful shutdown, which then ends the connection.
        () = ending.shutdown() => {}
        ended = connection.as_mut() => log_end(ended),
        _ = patience => {}
    }
}

/// Does the TLS handshake if TLS is configured. `None` if it fails.
async fn greet(tls: Option<PortTls>, stream: Stream, spawner: Spawner) -> Option<Stream> {
    let Some(tls) = tls else { return Some(stream) };
    match spawner.timeout(TLS_GREETING_MAX, tls.greet(stream)).await {
        Some(Ok(stream)) => Some(stream),
        Some(Err(error)) => {
            tracing::debug!("TLS handshake failed: {error}");
            None
        }
        None => None,
    }
}

/// Logs at debug level only, because clients may disconnect in any way.
fn log_end(ended: Result<(), Box<dyn std::error::Error + Send + Sync>>) {
    if let Err(error) = ended {
        tracing::debug!("connection closed: {error}");
    }
}

/// Spawns the tasks of HTTP/2 requests through the seam.
#[derive(Clone, Copy, Debug)]
struct TaskExecutor(Spawner);

impl<F> hyper::rt::Executor<F> for TaskExecutor
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    fn execute(&self, future: F) {
        self.0.spawn_direct(future);
    }
}

//! The HTTP server that [payers](crate::payer) call. Until the cluster has settled after its faults, it fails, hangs, drops
//! connections and has outages. It records every request, and judges nothing.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use berth_node::config::EndpointConfig;
use berth_node::entity::Timestamp;
use berth_shared::process::config::HumanDuration;
use berth_shared::seam::Seams;
use berth_shared::seam::clock::Clock;
use berth_shared::seam::network::Stream;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, FuturesUnordered, StreamExt};
use http::{Request, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;

use crate::history::History;
use crate::history::calls::{Attempt, Reply};
use crate::network::HTTP_PORT;
use crate::payer::{Charge, Fate};
use crate::world::World;

pub const HOST: &str = "provider";
pub const ENDPOINT: &str = "payments";
/// The statuses of the provider that nodes do not retry.
pub const FINAL: [u16; 2] = [200, 402];
/// A node's time limit for an attempt. Some responses take longer.
const TIMEOUT_MILLIS: u64 = 400;
/// Time for the first part of a response to leave before its connection is cut.
const CUT_AFTER: Duration = Duration::from_millis(5);

type Body = StreamBody<BoxStream<'static, io::Result<Frame<Bytes>>>>;

#[derive(Debug)]
pub struct Provider {
    world: Arc<World>,
    history: Arc<Mutex<History>>,
    seams: Seams,
}

/// The nodes' settings. The limits are low, so that some deadlines pass while calls wait for their turn.
pub fn endpoint() -> EndpointConfig {
    EndpointConfig {
        url: format!("http://{HOST}:{HTTP_PORT}/v1"),
        timeout: HumanDuration(Duration::from_millis(TIMEOUT_MILLIS)),
        concurrency: 8,
        rate: Some(100.0),
        key_header: Some("idempotency-key".to_owned()),
        ..EndpointConfig::default()
    }
}

impl Provider {
    pub fn new(world: Arc<World>, history: Arc<Mutex<History>>) -> Self {
        Self { seams: world.host(HOST).seams(), world, history }
    }

    /// Serves for ever. An outage closes all connections, and refuses new ones.
    pub async fn run(&self) -> io::Result<()> {
        while !self.is_mended() {
            self.seams.spawner.timeout(self.millis(1000, 6000), self.listen()).await.transpose()?;
            if !self.is_mended() {
                self.seams.spawner.sleep(self.millis(200, 2000)).await;
            }
        }
        self.listen().await
    }

    async fn listen(&self) -> io::Result<()> {
        let mut listener = self.seams.network.listen(&format!("{HOST}:{HTTP_PORT}")).await?;
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(()) = connections.next() => {}
                accepted = listener.accept() => connections.push(self.serve(accepted?)),
            }
        }
    }

    async fn serve(&self, (stream, from): (Stream, String)) {
        let address: std::net::SocketAddr = from.parse().expect("the simulated network gives addresses");
        let sender = turmoil::reverse_lookup(address.ip()).expect("every host has a name");
        let service = service_fn(|request| self.respond(request, &sender));
        // Connections break on purpose.
        let _ = http1::Builder::new().auto_date_header(false).serve_connection(TokioIo::new(stream), service).await;
    }

    async fn respond(&self, request: Request<Incoming>, sender: &str) -> io::Result<Response<Body>> {
        let (head, body) = request.into_parts();
        let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
        let charge: Charge = serde_json::from_slice(&body).expect("every call has a charge");
        let key = head.headers["idempotency-key"].to_str().expect("keys are text").to_owned();
        let (reply, delay) = self.draw_reply(charge);
        let place = self.record(charge, key, sender, reply);
        self.seams.spawner.sleep(delay).await;
        let status = match reply {
            Reply::Status(status) => status,
            Reply::Cut => 200,
            Reply::Close => return Err(io::ErrorKind::ConnectionAborted.into()),
            Reply::Hang => std::future::pending().await,
        };
        let spawner = self.seams.spawner;
        let cut = stream::iter((reply == Reply::Cut).then_some(CUT_AFTER)).then(move |pause| async move {
            spawner.sleep(pause).await;
            Err(io::ErrorKind::ConnectionAborted.into())
        });
        let body = stream::iter([Ok(Frame::data(Bytes::from(place.to_string())))]).chain(cut);
        let response = Response::builder().status(status);
        let response = if status == 429 { response.header("retry-after", "1") } else { response };
        response.body(StreamBody::new(body.boxed())).map_err(io::Error::other)
    }

    /// Returns the attempt's place in the history.
    fn record(&self, charge: Charge, key: String, sender: &str, reply: Reply) -> usize {
        let (calls, host) = (&mut self.history.lock().calls, self.world.host(HOST));
        let sender_time =
            (!calls.has_clock_step).then(|| Timestamp::from_micros(self.world.host(sender).wall_micros()));
        let attempt =
            Attempt { charge, key, sender: sender.to_owned(), arrived: host.elapsed_nanos(), sender_time, reply };
        tracing::debug!("{attempt:?}");
        host.note(format_args!("{attempt:?}"), &[]);
        calls.attempts.push(attempt);
        calls.attempts.len() - 1
    }

    /// Draws a reply, and the time that it takes.
    fn draw_reply(&self, charge: Charge) -> (Reply, Duration) {
        let reply = match self.seams.random.next_u64() % 50 {
            _ if charge.order.fate == Fate::Expires => Reply::Status(503),
            0..5 => Reply::Status(402),
            _ if self.is_mended() => Reply::Status(200),
            5..9 => Reply::Status(500),
            9..12 => Reply::Status(503),
            12 => Reply::Status(429),
            13..16 => Reply::Cut,
            16..19 => Reply::Close,
            19..21 => Reply::Hang,
            21..29 => return (Reply::Status(200), self.millis(0, TIMEOUT_MILLIS * 5 / 4)),
            _ => Reply::Status(200),
        };
        (reply, self.millis(0, 30))
    }

    fn is_mended(&self) -> bool {
        // Zero until the clients begin.
        let healed = self.history.lock().healed;
        healed > 0 && self.world.host(HOST).elapsed_nanos() >= healed
    }

    fn millis(&self, from: u64, to: u64) -> Duration {
        Duration::from_millis(from + self.seams.random.next_u64() % (to - from))
    }
}

//! Floods of impatient clients at a real port, in front of a model of a saturated processor. How often the clients of HTTP/1.1 reuse
//! their connections is drawn at random.

use std::sync::atomic::AtomicI64;

use berth_shared::net::http_port;
use berth_shared::seam::network::Stream;
use berth_testkit_base::http as client;
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use http::{Request, Response, StatusCode, Version};
use http_body_util::Empty;
use hyper::body::Incoming;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::tests::saturated;
use super::*;

const SEEDS: u64 = 5;
const SECONDS: u64 = 16;
const DEADLINE: Duration = Duration::from_secs(5);
/// The processor's time for a connection, for parsing a request, and for serving it.
const CONNECTING: Duration = Duration::from_micros(700);
const PARSING: Duration = Duration::from_micros(300);
const SERVING: Duration = Duration::from_micros(700);

struct Gateway {
    seams: Seams,
    queue: RunQueue,
    busy_until: Mutex<BootInstant>,
}

struct Clients {
    seams: Seams,
    /// The chance that a connection is kept after an answer.
    reuse_percent: u32,
    patience: Duration,
    idle: Mutex<Vec<Stream>>,
}

impl Gateway {
    /// The time is spent even if the future is dropped.
    fn work(&self, time: Duration) -> impl Future<Output = ()> + use<> {
        let (now, mut busy_until) = (self.seams.clock.now(), self.busy_until.lock());
        *busy_until = now.max(*busy_until) + time;
        self.seams.spawner.sleep(busy_until.since(now))
    }

    fn answer(self: Arc<Self>, request: &Request<Incoming>) -> impl Future<Output = Response<Empty<Bytes>>> + use<> {
        let parsed = self.work(if request.uri() == "/first" { CONNECTING + PARSING } else { PARSING });
        let excess = if request.version() == Version::HTTP_2 { Excess::Refused } else { Excess::Held };
        let extensions = request.extensions().clone();
        async move {
            parsed.await;
            let mut response = Response::default();
            if let Some(_turn) = self.queue.take_turn(&self.seams, 1, DEADLINE, excess).await {
                self.work(SERVING).await;
            } else {
                http_port::let_connection_rest(&extensions, self.queue.charge_refusal(self.seams.clock.now()));
                *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
            }
            response
        }
    }

    async fn start(seams: &Seams, queue: RunQueue) -> http_port::Handle {
        let gateway = Self { seams: seams.clone(), queue: queue.clone(), busy_until: Mutex::new(BootInstant(0)) };
        let (gateway, minute) = (Arc::new(gateway), Duration::from_mins(1));
        let config = http_port::Config {
            connections_max: 16_384,
            header_timeout: minute,
            stall_timeout: minute,
            drain_timeout: Duration::ZERO,
            tls: None,
        };

        let settings = config.with_idle_timeout(minute).with_start_limit(move |_| queue.starting_max());
        let listener = seams.network.listen("gateway:80").await.unwrap();
        let answer = move |request| gateway.clone().answer(&request);
        http_port::serve(listener, settings, seams, Arc::<AtomicI64>::default(), answer).unwrap()
    }
}

impl Clients {
    /// `None` unless the request succeeds.
    async fn ask(&self) -> Option<()> {
        let idle = self.idle.lock().pop();
        let (mut stream, path) = match idle {
            Some(stream) => (stream, "/further"),
            None => (self.seams.network.connect("gateway:80").await.ok()?, "/first"),
        };
        stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: gateway\r\n\r\n").as_bytes()).await.ok()?;

        let mut answer = [0; 256];
        let length = stream.read(&mut answer).await.ok()?;
        if self.seams.random.next_u64() % 100 < u64::from(self.reuse_percent) {
            self.idle.lock().push(stream);
        }
        answer[..length].starts_with(b"HTTP/1.1 200").then_some(())
    }

    /// Sends at this multiple of the capacity. Returns the share of the capacity that is served once the load has lasted.
    async fn offer(&self, load: f64) -> f64 {
        let interval = (CONNECTING * (100 - self.reuse_percent) / 100 + PARSING + SERVING).div_f64(load);
        let count = (SECONDS * 1_000_000 / interval.as_micros() as u64) as u32;
        let ask = async |number| {
            self.seams.spawner.sleep(interval * number).await;
            self.seams.spawner.timeout(self.patience, self.ask()).await.flatten()
        };

        // The last requests have no newer ones to compete with.
        let ends: Vec<_> =
            tokio::task::unconstrained(stream::iter(0..count).map(ask).buffered(usize::MAX).collect()).await;
        let ends = &ends[ends.len() / 3..ends.len() * 5 / 6];
        load * ends.iter().flatten().count() as f64 / ends.len() as f64
    }
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_new_connections_costs_only_its_excess() {
    assert_served(2.0, 0.8).await;
}

#[tokio::test(start_paused = true)]
async fn no_connection_fails_at_half_of_the_capacity() {
    assert_served(0.5, 0.5).await;
}

/// Clients of HTTP/2 keep all their streams busy, so they send as much as the gateway reads.
#[tokio::test(start_paused = true)]
async fn an_endless_flood_leaves_half_of_the_capacity() {
    const MEASURED: Duration = Duration::from_secs(5);
    for connections in [2, 12] {
        let seams = Seams::simulated(1);
        let queue = saturated(16_384);
        let port = Gateway::start(&seams, queue.clone()).await;
        let from = seams.clock.now() + MEASURED;
        let goes_on = || seams.clock.now() < from + MEASURED;
        let ticks = async {
            while goes_on() {
                seams.spawner.sleep(TICK).await;
                queue.0.state.lock().tick(true, seams.clock.now());
            }
        };

        let served = Mutex::new(0_u32);
        let flood = async |_| {
            let sender = client::http2(&seams, seams.network.connect("gateway:80").await.unwrap()).await;
            let insist = async |_| {
                while goes_on() {
                    let request = client::request("GET", "http://gateway/further", &[], "");
                    let status = sender.clone().send_request(request).await.unwrap().status();
                    *served.lock() += u32::from(status == 200 && seams.clock.now() >= from && goes_on());
                }
            };
            join_all((0..250).map(insist)).await;
        };
        tokio::join!(ticks, join_all((0..connections).map(flood)));

        let share = ((PARSING + SERVING) * *served.lock()).div_duration_f64(MEASURED);
        assert!(share >= 0.5, "{connections} connections: {share}");
        port.shutdown().await;
    }
}

/// Both numbers are multiples of the capacity.
async fn assert_served(load: f64, served_min: f64) {
    for seed in 0..SEEDS {
        let (seams, queue) = (Seams::simulated(seed), saturated(16_384));
        let port = Gateway::start(&seams, queue).await;

        let reuse_percent = [0, 100].get(seed as usize).copied().unwrap_or((seams.random.next_u64() % 100) as u32);
        let patience = Duration::from_millis(1000 + seams.random.next_u64() % 2000);
        let served = Clients { seams, reuse_percent, patience, idle: Mutex::default() }.offer(load).await;
        assert!(served >= served_min, "seed {seed}, {reuse_percent} % reused, {patience:?}: {served}");
        port.shutdown().await;
    }
}

//! Which connections of a real port rest when a saturated gateway refuses their requests.

use std::sync::atomic::AtomicI64;

use berth_shared::net::http_port;
use berth_testkit_base::http as client;
use futures_util::future::join_all;
use futures_util::{SinkExt, StreamExt};
use http::Method;
use hyper::body::Incoming;
use tokio::sync::watch;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;

use super::*;
use crate::admission::Excess;
use crate::grpc::Grpc;
use crate::nodes::Routing;
use crate::readiness::Readiness;

const ADDRESS: &str = "gateway:80";
const LISTING: &str = "/v1/entities/counter";
const GET: &str = "/berth.v1.Entities/Get";
const REST: Duration = Duration::from_millis(100);

type Sender = hyper::client::conn::http2::SendRequest<Full<Bytes>>;

/// A gateway that refuses [`LISTING`] and [`GET`] at once, because their queues are old.
struct Saturated {
    seams: Seams,
    operations: Arc<Operations<Scripted>>,
    _port: http_port::Handle,
}

impl Saturated {
    async fn start() -> Self {
        let gateway = Self::before_load().await;
        gateway.saturate().await;
        gateway
    }

    async fn saturate(&self) {
        self.operations.entrance.admission.run_queue.pretend_standstill();
        for (method, path) in (0..100).flat_map(|_| [(Method::GET, LISTING), (Method::POST, GET)]) {
            let operations = self.operations.clone();
            self.seams.spawner.spawn(async move {
                operations.entrance.wait_for_turn(&method, path, Duration::from_hours(1), Excess::Held).await.is_ok()
            });
        }
        self.seams.spawner.sleep(Duration::from_secs(2)).await;
    }

    async fn before_load() -> Self {
        let api = Arc::new(api_of(4096, Vec::new(), Box::new(|_, question, n| content(question, n))));
        let (operations, seams) = (api.operations.clone(), api.operations.seams.clone());
        let readiness = Readiness::new(operations.guard.clone(), watch::channel(Routing::Possible).1, false);
        let grpc = Arc::new(Grpc::new(operations.clone(), readiness).unwrap());
        let answer = move |request: Request<Incoming>| {
            let (api, grpc) = (api.clone(), grpc.clone());
            async move {
                match request.uri().path() {
                    GET => grpc.refuse_early(&request).unwrap().map(axum::body::Body::new),
                    _ => api.answer_upgrade(request).await.map(axum::body::Body::new),
                }
            }
        };

        let minute = Duration::from_mins(1);
        let config = http_port::Config {
            connections_max: 64,
            header_timeout: minute,
            stall_timeout: minute,
            drain_timeout: Duration::ZERO,
            tls: None,
        };
        let listener = seams.network.listen(ADDRESS).await.unwrap();
        let port = http_port::serve(listener, config, &seams, Arc::<AtomicI64>::default(), answer).unwrap();
        Self { seams, operations, _port: port }
    }

    async fn connect(&self) -> Sender {
        let sender = client::http2(&self.seams, self.seams.network.connect(ADDRESS).await.unwrap()).await;
        self.seams.spawner.sleep(Duration::from_secs(1)).await;
        sender
    }

    /// Returns whether the request was refused for overload, and how long that took.
    async fn ask(&self, sender: &Sender, method: &str, path: &str) -> (bool, Duration) {
        let (request, began) = (client::request(method, &format!("http://gateway{path}"), &[], ""), self.now());
        let response = sender.clone().send_request(request).await.unwrap();
        let is_exhausted = response.headers().get("grpc-status").is_some_and(|code| code == "8");
        (is_exhausted || response.status() == 429, self.now().since(began))
    }

    /// Sends for two seconds. Returns the longest time for a refusal in the second one.
    async fn flood(&self, method: &str, path: &str, per_second: u32) -> Duration {
        let sender = self.connect().await;
        let asking = (0..2 * per_second).map(async |number| {
            self.seams.spawner.sleep(Duration::from_secs(1) * number / per_second).await;
            let (is_refused, took) = self.ask(&sender, method, path).await;
            assert!(is_refused, "{path}");
            took
        });
        join_all(asking).await.into_iter().skip(per_second as usize).max().unwrap()
    }

    fn now(&self) -> BootInstant {
        self.seams.clock.now()
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_connection_rests_unless_it_has_many_requests() {
    let gateway = Saturated::start().await;
    for (method, path) in [("GET", LISTING), ("POST", GET)] {
        let longest = gateway.flood(method, path, 200).await;
        assert!(longest >= REST && longest < 3 * REST, "{path}: {longest:?}");
        assert_eq!(gateway.flood(method, path, 500).await, Duration::ZERO, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_refusal_over_http2_causes_a_rest() {
    let gateway = Saturated::start().await;
    let (refused, other) = (gateway.connect().await, gateway.connect().await);

    let (refusal, answer) = tokio::join!(gateway.ask(&refused, "POST", GET), gateway.ask(&other, "OPTIONS", LISTING));
    assert_eq!((refusal, answer), ((true, REST), (false, Duration::ZERO)));
    assert_eq!(gateway.ask(&refused, "OPTIONS", LISTING).await, (false, Duration::ZERO));

    let mut plain = client::Connection::open(&gateway.seams, ADDRESS).await;
    gateway.seams.spawner.sleep(Duration::from_secs(1)).await;
    let began = gateway.now();
    for _ in 0..3 {
        assert_eq!(plain.get(LISTING).await.status, 429);
    }
    assert_eq!(gateway.now(), began);
}

#[tokio::test(start_paused = true)]
async fn refusals_beyond_the_budget_slow_their_connections() {
    const REFUSALS: usize = 2000;
    let gateway = Saturated::start().await;
    // The budget is a thousand a second, and half of that at once.
    let assert_paced = |began: BootInstant, protocol: &str| {
        let took = gateway.now().since(began);
        assert!(took > Duration::from_millis(1200) && took < Duration::from_secs(4), "{protocol}: {took:?}");
    };

    for (method, path) in [("GET", LISTING), ("POST", GET)] {
        let sender = gateway.connect().await;
        let began = gateway.now();
        let insist = async |_| {
            for _ in 0..REFUSALS / 100 {
                assert!(gateway.ask(&sender, method, path).await.0);
            }
        };
        join_all((0..100).map(insist)).await;
        assert_paced(began, path);
    }

    let mut plain = client::Connection::open(&gateway.seams, ADDRESS).await;
    gateway.seams.spawner.sleep(Duration::from_secs(1)).await;
    let began = gateway.now();
    for _ in 0..REFUSALS {
        assert_eq!(plain.get(LISTING).await.status, 429);
    }
    assert_paced(began, "HTTP/1.1");
}

#[tokio::test(start_paused = true)]
async fn refusals_beyond_the_budget_slow_their_sockets() {
    const SOCKETS: usize = 30;
    const REFUSALS: usize = 100;
    let gateway = Saturated::before_load().await;
    let open = async |_| {
        let mut request = "ws://localhost/v1/socket".into_client_request().unwrap();
        request.headers_mut().insert("sec-websocket-protocol", HeaderValue::from_static("berth.1"));
        let stream = gateway.seams.network.connect(ADDRESS).await.unwrap();
        let (mut socket, _) = Box::pin(tokio_tungstenite::client_async(request, stream)).await.unwrap();
        socket.send(Message::text(r#"{"auth":null}"#)).await.unwrap();
        socket.next().await.unwrap().unwrap();
        socket
    };
    let sockets = join_all((0..SOCKETS).map(open)).await;
    gateway.saturate().await;

    let began = gateway.now();
    let insisting = sockets.into_iter().map(async |mut socket| {
        for id in 0..REFUSALS {
            let request = json!({ "id": id, "method": "GET", "path": LISTING });
            socket.send(Message::text(request.to_string())).await.unwrap();
        }
        let is_refusal =
            |message: &Result<Message, _>| std::future::ready(format!("{message:?}").contains("overloaded"));
        assert_eq!(socket.filter(is_refusal).take(REFUSALS).count().await, REFUSALS);
    });
    join_all(insisting).await;

    let took = gateway.now().since(began);
    assert!(took > Duration::from_secs(2) && took < Duration::from_secs(20), "{took:?}");
}

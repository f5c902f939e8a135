//! A gateway that leaves asks the clients of every protocol to go elsewhere, and serves them until they have. Also the time limits of
//! idle connections, which load balancers depend on.

use std::time::Duration;

use berth_gateway::{Config, Handle};
use berth_shared::process::config::HumanDuration;
use berth_shared::seam::network::Stream;
use berth_shared::seam::{BootInstant, Seams};
use berth_testkit_base::http::{Connection, http2};
use berth_testkit_base::socket::Socket;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinHandle;

use crate::entities::Entities;
use crate::scripted_node::{Does, ScriptedNode, finish, node_and_gateway, request};
use crate::{ADD, ADMIN, ALICE, PUBLIC, raw};

const SECOND: Duration = Duration::from_secs(1);
const MOMENT: Duration = Duration::from_millis(10);

struct World {
    seams: Seams,
    node: ScriptedNode,
    gateway: Option<Handle>,
}

impl World {
    async fn start(config: Config) -> Self {
        let seams = Seams::simulated(1);
        let (node, gateway) = node_and_gateway(&seams, config).await;
        Self { seams, node, gateway: Some(gateway) }
    }

    /// Stops the gateway as SIGTERM does. The task returns how long that took.
    async fn terminate(&mut self) -> JoinHandle<Duration> {
        let (gateway, seams) = (self.gateway.take().unwrap(), self.seams.clone());
        let stopping = self.seams.spawner.spawn(async move {
            let began = seams.clock.now();
            gateway.leave().await;
            gateway.shutdown().await;
            seams.clock.now().since(began)
        });
        self.pass(MOMENT).await;
        stopping
    }

    async fn pass(&self, time: Duration) {
        self.seams.spawner.sleep(time).await;
    }

    fn seconds_since(&self, began: BootInstant) -> u64 {
        self.seams.clock.now().since(began).as_secs()
    }

    /// A connection that has had one request, and is kept for the next.
    async fn kept(&self, address: &str) -> Connection {
        let mut connection = Connection::open(&self.seams, address).await;
        assert_eq!(connection.get("/readyz").await.header("connection"), "");
        connection
    }

    async fn send(&self, text: &str) -> Stream {
        let mut stream = self.seams.network.connect(PUBLIC).await.unwrap();
        stream.write_all(text.as_bytes()).await.unwrap();
        stream
    }

    async fn live_history(&self) -> Stream {
        self.send(&format!("GET {ALICE}/events HTTP/1.1\r\nhost: x\r\naccept: text/event-stream\r\n\r\n")).await
    }
}

/// Reads a chunked response to its last chunk.
async fn read_chunked(stream: &mut Stream) -> String {
    let mut text = Vec::new();
    while !text.ends_with(b"\r\n0\r\n\r\n") {
        text.push(stream.read_u8().await.expect("the response is whole"));
    }
    String::from_utf8(text).unwrap()
}

#[tokio::test(start_paused = true)]
async fn responses_on_both_ports_ask_to_close() {
    let mut world = World::start(Config::default()).await;
    let (mut public, mut admin) = (world.kept(PUBLIC).await, world.kept(ADMIN).await);
    let stopping = world.terminate().await;

    let answer = public.post(ADD, &[], "{}").await;
    assert_eq!((answer.status, answer.header("connection")), (200, "close"));
    assert_eq!(admin.get("/livez").await.header("connection"), "close");
    let old = raw(&world.seams, format!("GET {ALICE} HTTP/1.0\r\nconnection: keep-alive\r\n\r\n").as_bytes()).await;
    assert!(old.contains("connection: close\r\n") && !old.contains("keep-alive"), "{old}");
    assert_eq!(stopping.await.unwrap().as_secs(), 5, "nobody is left to wait for");
}

#[tokio::test(start_paused = true)]
async fn a_running_request_is_told_and_holds_nothing_up() {
    let mut world = World::start(Config::default()).await;
    let entities = Entities::new(world.seams.spawner);
    entities.set("alice", 1, Some("{}"));
    world.node.does(Does::Keep(entities));
    let mut connection = world.kept(PUBLIC).await;
    let path = format!("{ALICE}/events?after=1&wait=30");
    let polling = world.seams.spawner.spawn(async move { connection.get(&path).await });
    world.pass(SECOND).await;

    let stopping = world.terminate().await;
    world.pass(4 * SECOND).await;
    assert!(!polling.is_finished(), "a long poll waits for as long as the gateway serves");
    let answer = polling.await.unwrap();
    assert_eq!((answer.status, answer.header("connection")), (200, "close"));
    assert_eq!(stopping.await.unwrap().as_secs(), 5);
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_gets_its_next_request_served() {
    let mut world = World::start(Config::default()).await;
    let mut rare = world.kept(PUBLIC).await;
    let stopping = world.terminate().await;
    world.pass(12 * SECOND).await;

    let answer = rare.post(ADD, &[], "{}").await;
    assert_eq!((answer.status, answer.header("connection")), (200, "close"));
    assert_eq!(stopping.await.unwrap().as_secs(), 12);
}

#[tokio::test(start_paused = true)]
async fn silent_clients_and_slow_requests_share_the_drain_timeout() {
    let mut world = World::start(Config::default()).await;
    let _silent = world.kept(PUBLIC).await;
    let stopping = world.terminate().await;
    world.pass(14 * SECOND).await;

    world.node.does(Does::Hang);
    let _hanging = world.send(&format!("POST {ADD} HTTP/1.1\r\nhost: x\r\nprefer: wait=30\r\n\r\n")).await;
    world.pass(SECOND).await;
    assert!(world.seams.network.connect(PUBLIC).await.is_err(), "the idle connection has had half of the time");
    assert_eq!(stopping.await.unwrap().as_secs(), 25);
}

#[tokio::test(start_paused = true)]
async fn the_last_connection_may_still_send_its_request() {
    let mut world = World::start(Config::default()).await;
    let _stopping = world.terminate().await;
    let mut last = None;
    while let Ok(stream) = world.seams.network.connect(PUBLIC).await {
        last = Some(stream);
        world.pass(MOMENT).await;
    }

    world.pass(20 * MOMENT).await;
    let mut last = Connection::over(&world.seams, PUBLIC, last.unwrap()).await;
    assert_eq!(last.post(ADD, &[], "{}").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn http_2_gets_a_goaway_and_finishes_its_requests() {
    let mut world = World::start(Config::default()).await;
    let connect = async |seams: &Seams| http2(seams, seams.network.connect(PUBLIC).await.unwrap()).await;
    let add = || request("POST", &format!("http://gateway{ADD}"), &[], "{}");
    let (mut busy, unused) = (connect(&world.seams).await, connect(&world.seams).await);
    world.node.does(Does::Hang);
    let running = busy.send_request(add());
    world.pass(MOMENT).await;

    let _stopping = world.terminate().await;
    assert!(unused.is_closed() && busy.send_request(add()).await.is_err());
    world.node.answer_hanging();
    assert_eq!(finish(running.await.unwrap()).await.status, 200);

    let latecomer = connect(&world.seams).await;
    world.pass(SECOND).await;
    assert!(!latecomer.is_closed());
    world.pass(2 * SECOND).await;
    assert!(latecomer.is_closed());
}

/// TCP answers bytes for a closed socket with a reset, and then discards the responses that it has not delivered yet.
#[tokio::test(start_paused = true)]
async fn http_2_may_send_frames_while_it_reads_its_last_responses() {
    const PREFACE_AND_SETTINGS: &str = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    const PING: [u8; 9] = [0, 0, 8, 6, 0, 0, 0, 0, 0];
    const PONG: [u8; 9] = [0, 0, 8, 6, 1, 0, 0, 0, 0];
    const WINDOW_UPDATE: [u8; 13] = [0, 0, 4, 8, 0, 0, 0, 0, 0, 0, 0, 1, 0];

    let mut world = World::start(Config::default()).await;
    let mut stream = world.send(PREFACE_AND_SETTINGS).await;
    world.pass(MOMENT).await;
    let stopping = world.terminate().await;

    let mut frames = Vec::new();
    while !frames.ends_with(&PING) {
        frames.push(stream.read_u8().await.unwrap());
    }
    let payload = stream.read_u64().await.unwrap();
    stream.write_all(&[&PONG[..], &payload.to_be_bytes()].concat()).await.unwrap();
    stream.read_to_end(&mut frames).await.unwrap();

    for _ in 0..4 {
        world.pass(3 * SECOND).await;
        stream.write_all(&WINDOW_UPDATE).await.expect("the gateway still reads");
    }
    assert_eq!(stopping.await.unwrap().as_secs(), 4 * 3 + 5, "a silent client is given up");
}

#[tokio::test(start_paused = true)]
async fn streams_end_at_once_and_latecomers_soon() {
    let mut world = World::start(Config::default()).await;
    world.node.does(Does::Tell(3));
    let mut stream = world.live_history().await;
    world.pass(SECOND).await;

    let (began, _stopping) = (world.seams.clock.now(), world.terminate().await);
    assert!(read_chunked(&mut stream).await.contains("id: 3"));
    assert_eq!(world.seconds_since(began), 0);

    let again = read_chunked(&mut world.live_history().await).await;
    assert!(again.contains("id: 3") && again.contains("connection: close"), "{again}");
    assert_eq!(world.seconds_since(began), 2);
}

#[tokio::test(start_paused = true)]
async fn sockets_leave_at_once_and_latecomers_soon() {
    let mut world = World::start(Config::default()).await;
    let farewell = [json!({ "leave": true }), json!({ "closed": 1001 })];
    let (mut socket, _) = Socket::open(&world.seams, PUBLIC, None).await;
    let _stopping = world.terminate().await;
    world.pass(20 * MOMENT).await;
    socket.send(json!({ "id": 1, "method": "POST", "path": ADD, "body": {} })).await;
    let [leave, close] = farewell.clone();
    assert_eq!(socket.within(SECOND).await, [leave, json!({ "id": 1, "held": true }), close], "it has crossed `leave`");

    let (mut latecomer, _) = Socket::open(&world.seams, PUBLIC, None).await;
    assert_eq!(latecomer.ask(json!({ "id": 1, "method": "POST", "path": ADD, "body": {} })).await["status"], 200);
    assert_eq!(latecomer.within(3 * SECOND).await, farewell);
}

#[tokio::test(start_paused = true)]
async fn a_long_idle_timeout_gives_slow_headers_no_time() {
    let world = World::start(Config { idle_timeout: Some(HumanDuration::from_secs(620)), ..Config::default() }).await;
    let first = format!("GET {ALICE} HTTP/1.1\r\nhost: x\r\n\r\n");
    for (before, after, seconds) in [("", "", 30), ("GET /", "", 30), (&first, "", 620), (&first, "GET /", 130)] {
        let (began, mut stream) = (world.seams.clock.now(), world.send(before).await);
        if !after.is_empty() {
            world.pass(100 * SECOND).await;
            stream.write_all(after.as_bytes()).await.unwrap();
        }
        stream.read_to_end(&mut Vec::new()).await.unwrap();
        assert_eq!(world.seconds_since(began), seconds, "{before:?} {after:?}");
    }

    let mut sender = http2(&world.seams, world.seams.network.connect(PUBLIC).await.unwrap()).await;
    for _ in 0..2 {
        let response = sender.send_request(request("GET", &format!("http://gateway{ALICE}"), &[], "")).await;
        assert_eq!(finish(response.unwrap()).await.status, 200);
        world.pass(610 * SECOND).await;
    }
    world.pass(20 * SECOND).await;
    assert!(sender.is_closed());
}

//! `GET /v1/socket`: the upgrade, credentials, limits, back-pressure and the drain. Tests with real nodes are in `deploy/local`.

mod commands;
mod frames;

use std::sync::Arc;
use std::time::Duration;

use berth_gateway::{Config, Handle};
use berth_shared::auth::{self, JwtConfig};
use berth_shared::seam::Seams;
use berth_testkit_base::socket::Socket;
use rustls::pki_types::ServerName;
use serde_json::{Value, json};

use crate::certificates::Authority;
use crate::encryption::{connector, port};
use crate::entities::Entities;
use crate::scripted_node::{Does, ScriptedNode, ask, node_and_gateway};
use crate::tokens::{Key, PROVIDER, provider};
use crate::{ADD, ADMIN, ALICE, PUBLIC};

const SECOND: Duration = Duration::from_secs(1);

struct World {
    seams: Seams,
    node: ScriptedNode,
    entities: Arc<Entities>,
    gateway: Handle,
}

impl World {
    async fn start(config: Config) -> Self {
        Self::on(Seams::simulated(1), config).await
    }

    async fn on(seams: Seams, config: Config) -> Self {
        let ((node, gateway), entities) = (node_and_gateway(&seams, config).await, Entities::new(seams.spawner));
        node.does(Does::Keep(entities.clone()));
        Self { seams, node, entities, gateway }
    }

    async fn socket(&self) -> Socket {
        let (socket, greeting) = Socket::open(&self.seams, PUBLIC, None).await;
        assert_eq!(
            greeting,
            json!({ "user": "", "features": ["family", "frames", "patches", "parts", "state-patches"] })
        );
        socket
    }

    async fn upgrade(&self, headers: &[(&str, &str)]) -> Result<Socket, u16> {
        Socket::over(&self.seams, PUBLIC, self.seams.network.connect(PUBLIC).await.unwrap(), headers).await
    }

    async fn pass(&self, time: Duration) {
        self.seams.spawner.sleep(time).await;
    }

    async fn metric(&self, name: &str) -> u64 {
        let page = ask(&self.seams, "GET", ADMIN, "/metrics", &[], "").await;
        let line = page.text().lines().find(|line| line.split([' ', '{']).next() == Some(name));
        line.expect(name).rsplit(' ').next().unwrap().parse().unwrap()
    }
}

fn add(id: u64, is_behind: bool) -> Value {
    json!({ "id": id, "method": "POST", "path": ADD, "body": { "by": id }, "behind": is_behind })
}

fn watch(id: u64, entity: &str) -> Value {
    json!({ "id": id, "watch": { "kind": "counter", "id": entity } })
}

/// Reads to the end, and checks that a problem has told the reason for the close.
async fn assert_closed(socket: &mut Socket, code: u64, cause: &str) {
    let messages = socket.within(90 * SECOND).await;
    let [.., told, closed] = &messages[..] else { panic!("{code}, {cause}: {messages:?}") };
    assert_eq!((&closed["closed"], &told["problem"]["status"]), (&json!(code), &json!(code - 4000)), "{told}");
    assert!(told["problem"]["detail"].as_str().unwrap().contains(cause), "{told}");
}

#[tokio::test(start_paused = true)]
async fn only_allowed_pages_get_a_socket() {
    let page = "https://shop.example";
    let world = World::start(Config { cors_origins: vec![page.to_owned()], ..crate::edge::for_browsers() }).await;
    for (origin, refusal) in
        [(page, None), ("http://gateway:80", None), ("https://other.example", Some(403)), ("null", Some(403))]
    {
        assert_eq!(world.upgrade(&[("origin", origin)]).await.err(), refusal, "{origin}");
    }
    let plain = ask(&world.seams, "GET", PUBLIC, "/v1/socket", &[], "").await;
    assert!(plain.status == 400 && plain.text().contains("a proxy must pass on Upgrade"), "{plain:?}");
    let key = ("sec-websocket-key", "AAAAAAAAAAAAAAAAAAAAAA==");
    let headers = [("connection", "upgrade"), ("upgrade", "websocket"), ("sec-websocket-version", "13"), key];
    let nameless = ask(&world.seams, "GET", PUBLIC, "/v1/socket", &headers, "").await;
    assert!(nameless.status == 400 && nameless.text().contains("berth.1"), "{nameless:?}");
}

#[tokio::test(start_paused = true)]
async fn a_socket_over_tls_keeps_its_connections_place() {
    let authority = Authority::new();
    let files = authority.files("gateway");
    let world = World::start(Config { tls: port(&files), connections_max: 1, ..Config::default() }).await;
    let open = async || {
        let (stream, name) =
            (world.seams.network.connect(PUBLIC).await.unwrap(), ServerName::try_from("gateway").unwrap());
        let stream = connector(&authority, b"http/1.1").connect(name, stream).await.unwrap();
        Socket::over(&world.seams, PUBLIC, Box::new(stream), &[]).await.unwrap()
    };
    let mut first = open().await;
    first.ask(json!({ "auth": null })).await;
    assert!(first.within(120 * SECOND).await.is_empty(), "an idle socket stays open");
    assert_eq!(first.ask(add(1, false)).await["status"], 200);
    let mut second = Box::pin(open());
    assert!(world.seams.spawner.timeout(3 * SECOND, &mut second).await.is_none());
    drop(first);
    assert_eq!(second.await.ask(json!({ "auth": null })).await["user"], "");
}

#[tokio::test(start_paused = true)]
async fn malformed_messages_close_the_socket() {
    let world = World::start(Config::default()).await;
    for (text, code, cause) in [
        (r#"{"id":1,"cancel":true}"#.to_owned(), 4400, "the first message must be"),
        (json!({ "auth": "x".repeat(30_000) }).to_string(), 4413, "20 KiB"),
    ] {
        let mut socket = world.upgrade(&[]).await.unwrap();
        socket.send_text(&text).await;
        assert_closed(&mut socket, code, cause).await;
    }
    assert_closed(&mut world.upgrade(&[]).await.unwrap(), 4408, "within 5 s").await;
    for (text, code, cause) in [
        ("[1]".to_owned(), 4400, "JSON object"),
        (r#"{"id":1,"wish":true}"#.to_owned(), 4400, "wish"),
        (r#"{"id":1,"cancel":true,"body":1}"#.to_owned(), 4400, "body does not belong"),
        (r#"{"id":-1,"cancel":true}"#.to_owned(), 4400, "cannot be read"),
        (r#"{"read":99999}"#.to_owned(), 4400, "mark"),
        (watch(7, "b").to_string(), 4400, "still in use"),
        (format!(r#"{{"id":1,"watch":{}"#, "[".repeat(100_000)), 4400, "cannot be read"),
        (" ".repeat(1024 * 1024 + 64 * 1024 + 1), 4413, "larger than 1 MiB"),
    ] {
        let mut socket = world.socket().await;
        socket.ask(watch(7, "a")).await;
        socket.send_text(&text).await;
        assert_closed(&mut socket, code, cause).await;
    }
    let mut socket = world.socket().await;
    for _ in 0..2049 {
        socket.send(json!({ "ping": true })).await;
    }
    assert_closed(&mut socket, 4429, "200 messages a second").await;
    assert_eq!((world.metric("berth_gateway_sockets").await, world.metric("berth_gateway_streams").await), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_token_is_renewed_for_the_same_user_only() {
    let (seams, key) = (Seams::simulated(1), Key::new("key"));
    *provider(&seams).await.lock() = vec![key.public()];
    let (issuer, audience) = (Some("i".to_owned()), Some("berth".to_owned()));
    let jwt = JwtConfig { issuer, audience, jwks_url: Some(format!("http://{PROVIDER}/keys")), ..JwtConfig::default() };
    let auth = auth::Config { mode: auth::Mode::Jwt, jwt, ..auth::Config::default() };
    let world = World::on(seams, Config { auth, ..Config::default() }).await;
    let token = |user: &str, roles: &[&str]| {
        let expiry = world.seams.clock.wall_micros() / 1_000_000 + 10;
        key.sign(true, &json!({ "iss": "i", "aud": "berth", "sub": user, "exp": expiry, "berth": roles }).to_string())
    };
    let open = async |token: Option<&str>| Socket::open(&world.seams, PUBLIC, token).await;
    for refused in [None, Some("guessed"), Some("two\nlines")] {
        assert_eq!(open(refused).await.1["problem"]["status"], 401);
    }
    let (mut socket, greeting) = open(Some(&token("ann", &["read"]))).await;
    assert_eq!((&greeting["user"], &greeting["expiresIn"]), (&json!("jwt:ann"), &json!(10)));
    assert_eq!(socket.ask(watch(1, "a")).await["update"]["version"], 0);
    assert_eq!(socket.ask(add(2, false)).await["status"], 403);
    for _ in 0..15 {
        assert_eq!(socket.ask(json!({ "auth": token("ann", &["read"]) })).await["user"], "jwt:ann");
        assert!(socket.within(8 * SECOND).await.is_empty());
    }
    // The watch begins again with the new roles, and the command right after the token has them.
    socket.send(json!({ "auth": token("ann", &["write:counter:alice"]) })).await;
    socket.send(add(3, false)).await;
    let messages = socket.within(SECOND).await;
    let of = |id| messages.iter().find(|message| message["id"] == id).unwrap();
    assert_eq!((&of(1)["update"]["problem"]["status"], &of(3)["status"]), (&json!(403), &json!(200)));
    socket.send(json!({ "auth": token("bob", &["read"]) })).await;
    assert_closed(&mut socket, 4409, "one user").await;
    assert_closed(&mut open(Some(&token("ann", &["read"]))).await.0, 4401, "expired").await;

    let header = format!("Bearer {}", token("ann", &["read"]));
    assert_eq!(open(Some(&header)).await.1["user"], "jwt:ann");
    let mut behind_proxy = world.upgrade(&[("authorization", &header)]).await.unwrap();
    assert_eq!(behind_proxy.ask(json!({ "auth": null })).await["user"], "jwt:ann");

    // A request that waits would go on with the old roles.
    world.node.does(Does::Hang);
    behind_proxy.send(json!({ "id": 1, "method": "GET", "path": ALICE })).await;
    behind_proxy.send(json!({ "auth": token("ann", &["write:counter:bob"]) })).await;
    assert_closed(&mut behind_proxy, 4503, "other roles").await;
}

#[tokio::test(start_paused = true)]
async fn no_message_prolongs_a_cookies_socket() {
    let (world, header) = (World::start(Config::default()).await, ("authorization", "Bearer any"));
    let mut of_page = world.upgrade(&[header, ("cookie", "session=1")]).await.unwrap();
    let mut of_server = world.upgrade(&[header]).await.unwrap();
    for token in [Some("other"), None, Some("other"), None, None] {
        for socket in [&mut of_page, &mut of_server] {
            assert_eq!(socket.ask(json!({ "auth": token })).await["user"], "");
        }
        assert_eq!(tokio::join!(of_page.within(59 * SECOND), of_server.within(59 * SECOND)), (vec![], vec![]));
    }
    let (told, ()) = tokio::join!(of_server.within(90 * SECOND), assert_closed(&mut of_page, 4503, "checked again"));
    assert!(told.is_empty(), "{told:?}");
}

#[tokio::test(start_paused = true)]
async fn watches_begin_and_end_one_by_one() {
    let world = World::start(Config { watched_entities_max: 2, ..Config::default() }).await;
    let mut socket = world.socket().await;
    for (id, entity) in [(1, "a"), (2, "b")] {
        let absent = json!({ "id": id, "update": { "kind": "counter", "id": entity, "version": 0 } });
        assert_eq!(socket.ask(watch(id, entity)).await, absent);
    }
    let beyond = socket.ask(watch(3, "c")).await;
    assert_eq!((&beyond["update"]["stale"], &beyond["update"]["cause"]["status"]), (&json!(true), &json!(429)));
    assert_eq!(socket.ask(watch(4, "")).await["update"]["problem"]["status"], 400);
    assert!(socket.within(5 * SECOND).await.is_empty());
    socket.send(json!({ "id": 1, "cancel": true })).await;
    assert_eq!(socket.next().await["update"], json!({ "kind": "counter", "id": "c", "version": 0 }));
    ["a", "b"].into_iter().for_each(|id| world.entities.set(id, 1, Some("{}")));
    let changed = json!({ "id": 2, "update": { "kind": "counter", "id": "b", "version": 1, "state": {} } });
    assert_eq!(socket.within(SECOND).await, [changed]);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_stops_reading_gets_a_window_at_most() {
    // Frames end within its characters.
    let (world, state) = (World::start(Config::default()).await, json!("€".repeat(20_000)).to_string());
    let (mut reading, mut unconfirming, mut stopped) =
        (world.socket().await, world.socket().await, world.socket().await);
    unconfirming.confirms = false;
    for socket in [&mut reading, &mut unconfirming, &mut stopped] {
        socket.ask(watch(1, "a")).await;
    }
    let mut received = 0;
    for version in 1..=12 {
        world.entities.set("a", version, Some(&state));
        assert_eq!(reading.next().await["update"]["version"], version);
        received += unconfirming.within(SECOND).await.len();
    }
    assert_eq!(received, (256 * 1024_usize).div_ceil(state.len()));
    assert_eq!(unconfirming.ask(add(2, false)).await["status"], 200, "answers do not pause");
    let ((), rest) = tokio::join!(assert_closed(&mut unconfirming, 4408, "mark"), reading.within(60 * SECOND));
    assert_eq!((rest.len(), world.metric("berth_gateway_sockets").await), (0, 1));
    assert!(stopped.within(SECOND).await.len() <= received + 2);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_reads_no_answers_can_ask_for_no_more() {
    let world = World::start(Config::default()).await;
    let mut socket = world.socket().await;
    // The refusal repeats the path.
    let (request, mut sent) = (json!({ "id": 1, "method": "GET", "path": "x".repeat(8000) }).to_string(), 0);
    while sent < 1000 && socket.send_text(&request).await {
        sent += 1;
    }
    assert!(sent < 300, "{sent}");
    assert_eq!(world.metric("berth_gateway_sockets").await, 0);
}

//! The command `berth calls` and the gateway's routes for it, on a cluster that was restored from its archive. The program `berth` has
//! no kind that makes calls, so the node and the gateway run in this process, on real sockets.

#[path = "../../examples/chat/chat.rs"]
mod chat;
#[expect(dead_code, reason = "these tests have one network")]
#[path = "../../src/names.rs"]
mod names;

use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use berth_node::config::{Config, EndpointConfig, Restore};
use berth_node::disk::SimulatedDisk;
use berth_node::entity::Registry;
use berth_shared::auth::ApiKey;
use berth_shared::seam::Seams;
use berth_shared::telemetry::{Metrics, Tracing};
use berth_testkit::http::{Answer, ask};
use berth_testkit::{TIMEOUT, start_node};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::JSON;
use crate::program::{berth, eventually};

const FREE_PORT: &str = "127.0.0.1:0";
const NODE: &str = "node:7400";
const RELEASE: &str = "/v1/calls/release";
const END: &str = "/v1/calls/endpoints/model";

/// One node and a gateway, whose admin port has the keys `read` and `admin`.
struct Chats {
    seams: Seams,
    node: berth_node::app::Handle,
    gateway: berth_gateway::Handle,
}

impl Chats {
    /// Restores the archive, if there is one. Without the address of a `model`, calls wait.
    async fn start(archive: &Path, model: Option<&str>) -> Self {
        let seams = Seams::system();
        let names = names::Names::over(seams.network.clone(), [NODE.to_owned()]);
        let seams = Seams { network: Arc::new(names.clone()), ..seams };
        let mut config = Config { listen: FREE_PORT.into(), admin_listen: FREE_PORT.into(), ..Config::default() };
        (config.archive.url, config.archive.restore) = (Some(archive.display().to_string()), Some(Restore::Latest));
        config.archive.forced_watch_max = Some(std::time::Duration::ZERO);
        (config.advertise, config.cluster.shards) = (Some(NODE.to_owned()), Some(2));
        let endpoint = |address| EndpointConfig {
            url: format!("http://{address}/v1"),
            key_header: Some("idempotency-key".to_owned()),
            ..EndpointConfig::default()
        };
        config.endpoints.extend(model.map(|address| ("model".to_owned(), endpoint(address))));
        let kinds = Registry::new().add(chat::Chat::default()).unwrap();
        let node = start_node(config, kinds, Arc::new(SimulatedDisk::new()), &seams).await.unwrap();
        names.set(NODE, Some(node.address()));

        let key = |name: &str| ApiKey {
            name: name.to_owned(),
            hash: format!("blake3:{}", blake3::hash(name.as_bytes()).to_hex()),
            roles: vec![name.to_owned()],
            claims: serde_json::Map::new(),
        };
        let mut config = berth_gateway::Config { nodes: vec![NODE.to_owned()], ..Default::default() };
        (config.listen, config.admin_listen) = (FREE_PORT.into(), FREE_PORT.into());
        config.admin_auth.keys = vec![key("read"), key("admin")];
        let metrics = Metrics::new(&[("role", "gateway")]).unwrap();
        let gateway = Box::pin(berth_gateway::start(config, seams.clone(), Tracing::OFF, metrics)).await.unwrap();
        eventually(async || (node.is_ready() && gateway.is_ready()).then_some(()).ok_or("not ready".to_owned())).await;
        Self { seams, node, gateway }
    }

    async fn stop(self) {
        self.gateway.shutdown().await;
        self.node.shutdown().await.unwrap();
    }

    /// Asks a chat its own id. Repeats that until the cluster accepts it.
    async fn question(&self, id: &str) {
        let (path, body) = (format!("/v1/entities/chat/{id}/ask"), json!({ "text": id }).to_string());
        let headers = [JSON, ("idempotency-key", id)];
        eventually(async || {
            let answer = ask(&self.seams, "POST", self.gateway.public_address(), &path, &headers, &body).await;
            (answer.status == 200).then_some(()).ok_or_else(|| answer.text().to_owned())
        })
        .await;
    }

    async fn until_state(&self, id: &str, state: Value) {
        let path = format!("/v1/entities/chat/{id}");
        eventually(async || {
            let answer = ask(&self.seams, "GET", self.gateway.public_address(), &path, &[], "").await;
            (answer.json()["state"] == state).then_some(()).ok_or_else(|| answer.text().to_owned())
        })
        .await;
    }

    async fn admin(&self, method: &str, path: &str, headers: &[(&str, &str)]) -> Answer {
        ask(&self.seams, method, self.gateway.admin_address(), path, headers, "").await
    }

    /// Runs `berth calls` as an admin, and expects this exit code and these parts in what it prints.
    async fn calls(&self, arguments: &[&str], code: i32, parts: &[&str]) {
        let url = format!("http://{}", self.gateway.admin_address());
        let mut token = tempfile::NamedTempFile::new().unwrap();
        token.write_all(b"admin").unwrap();
        let access = ["--url", &url, "--token-file", token.path().to_str().unwrap()];
        let mut process = berth(&[&["calls"], arguments, &access].concat(), &[]);
        let (ended, text) = (process.ended().await.code(), process.output() + &process.errors());
        assert!(
            ended == Some(code) && parts.iter().all(|part| text.contains(part)),
            "{arguments:?}, {ended:?}: {text}"
        );
    }
}

/// Only an admin changes calls or penalties, never from a web page, and a wrong method is told the right one.
async fn assert_refusals(chats: &Chats) {
    let (reader, admin) = (("authorization", "Bearer read"), ("authorization", "Bearer admin"));
    assert_eq!(chats.admin("GET", "/v1/calls", &[]).await.status, 401);
    for (method, path) in [("POST", RELEASE), ("DELETE", END), ("DELETE", "/v1/penalties/0")] {
        let page = [admin, ("origin", "http://elsewhere.example")];
        for (headers, status) in [(&[][..], 401), (&[reader], 403), (&page, 403)] {
            assert_eq!(chats.admin(method, path, headers).await.status, status, "{path} {headers:?}");
        }
        for port in [chats.gateway.admin_address(), chats.node.admin_address()] {
            let answer = ask(&chats.seams, "GET", port, path, &[reader], "").await;
            assert_eq!((answer.status, answer.header("allow")), (405, method));
        }
    }
    for unknown in ["/v1/calls/endpoints/other", "/v1/calls/endpoints/%FF"] {
        assert_eq!(chats.admin("DELETE", unknown, &[admin]).await.status, 404);
    }
    assert_eq!(chats.admin("GET", "/v1/calls", &[reader]).await.json()["heldShards"], 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_admin_ends_and_releases_restored_calls() {
    let archive = tempfile::tempdir().unwrap();
    let lost = Chats::start(archive.path(), None).await;
    lost.question("before").await;
    lost.calls(&[], 0, &["1 pending, 0 running, 0 held", "lacks [endpoints.model]"]).await;
    lost.stop().await;

    let mut model = Seams::system().network.listen(FREE_PORT).await.unwrap();
    let address = model.local_address().unwrap();
    let chats = Chats::start(archive.path(), Some(&address)).await;
    assert_refusals(&chats).await;
    chats.calls(&[], 0, &[&address, "1 pending, 0 running, 1 held", "was restored"]).await;
    chats.calls(&["end", "other", "--confirm"], 1, &["there is no endpoint \"other\""]).await;
    chats.calls(&["end", "model"], 3, &["Nothing was ended"]).await;
    chats.calls(&["end", "model", "--confirm"], 0, &["0 pending", "ended as Unknown: 1."]).await;
    chats.until_state("before", json!({ "messages": [], "waiting": false, "failure": "no answer in time" })).await;

    chats.question("after").await;
    chats
        .calls(&["release"], 3, &[&address, "1 pending, 0 running, 1 held", "end as Unknown", "Nothing was released"])
        .await;
    chats.calls(&["release", "--confirm"], 0, &["0 held", "since the restore", "Calls are released."]).await;
    // The first connection is for the later call, so the earlier one was never sent.
    let (mut stream, _) = chats.seams.spawner.timeout(TIMEOUT, model.accept()).await.unwrap().unwrap();
    let mut request = Vec::new();
    while !request.ends_with(br#""model":""}"#) {
        assert_ne!(stream.read_buf(&mut request).await.unwrap(), 0);
    }
    assert!(String::from_utf8_lossy(&request).contains(r#""content":"after""#));
    let body = json!({ "choices": [{ "message": { "content": "yes" } }] }).to_string();
    let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    stream.write_all(response.as_bytes()).await.unwrap();
    let messages = json!([{ "role": "user", "content": "after" }, { "role": "assistant", "content": "yes" }]);
    chats.until_state("after", json!({ "messages": messages, "waiting": false, "failure": null })).await;
    chats.calls(&["release", "--confirm"], 0, &["0 pending", "Nothing is held."]).await;
    chats.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guarded_public_port_is_named_as_the_wrong_one() {
    let mut config = berth_gateway::Config::default();
    (config.listen, config.admin_listen) = (FREE_PORT.into(), FREE_PORT.into());
    let (hash, roles) = (format!("blake3:{}", blake3::hash(b"key").to_hex()), vec!["admin".to_owned()]);
    config.auth.keys = vec![ApiKey { name: "key".to_owned(), hash, roles, claims: serde_json::Map::new() }];
    config.admin_auth.keys = config.auth.keys.clone();
    let (seams, metrics) = (Seams::system(), Metrics::new(&[("role", "gateway")]).unwrap());
    // A port of this test, at which no node answers.
    let silent = seams.network.listen(FREE_PORT).await.unwrap();
    config.nodes = vec![silent.local_address().unwrap()];
    let gateway = Box::pin(berth_gateway::start(config, seams.clone(), Tracing::OFF, metrics)).await.unwrap();
    for (address, is_wrong) in [(gateway.public_address(), true), (gateway.admin_address(), false)] {
        let mut process = berth(&["calls", "--url", address], &[]);
        assert_eq!(process.ended().await.code(), Some(1));
        assert_eq!(process.errors().contains("is it an admin port"), is_wrong, "{}", process.errors());
    }
    gateway.shutdown().await;
}

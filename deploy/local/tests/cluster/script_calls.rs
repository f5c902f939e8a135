//! The requests that kinds in TypeScript write, and the results that they get, through the program `berth`.
#![expect(clippy::disallowed_methods, reason = "the test saves real files")]

use std::fs;
use std::path::Path;
use std::time::Duration;

use berth_shared::seam::Seams;
use berth_shared::seam::network::Listener;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::JSON;
use crate::program::{Local, eventually};

/// `closed` has the schema that release 0.2.0 deployed for results.
const KIND: &str = r#"
import { kind, t } from "berth";
const closed = t.union([
  t.object({ response: t.object({ status: t.integer(), body: t.any(), tooLarge: t.boolean() }) }),
  t.literal("unsent"),
  t.object({ unknown: t.object({ lastStatus: t.nullable(t.integer()) }) }),
]);
const calls = [
  { body: { z: 1, a: 12345678901234567890n }, responseHeaders: ["Location"], fields: { tag: { z: 1, a: 2 } } },
  { form: { url: ["a", "b"], item: { tags: ["c"] } }, responseHeaders: ["location"], answer: "closed" },
  { method: "DELETE", body: "<a/>", headers: { "Content-Type": "text/xml" }, atMostOnce: true },
  { body: {}, atMostOnce: true, answer: "closed" },
  { body: JSON.stringify({ a: 1 }), headers: { "content-type": "application/json" }, answer: "closed" },
  { body: JSON.stringify([1]), answer: "closed" },
  { body: "[a]", answer: "closed" },
  { body: { a: 1 }, headers: { "content-type": "application/x-www-form-urlencoded" }, answer: "closed" },
  { body: { a: 1 }, headers: { "content-type": "text/xml" } },
  { form: { a: 1 }, headers: { "content-type": "application/json" } },
];
const ended = (_, { tag, result }) => ({ events: [{ type: "ended", data: (JSON.stringify(tag) ?? "") + JSON.stringify(result) }] });
export default kind({
  name: "caller", state: t.string(), initial: "", endpoints: ["api"], internal: ["ended", "closed"],
  commands: { send: t.object({ place: t.integer() }), ended: t.object({ tag: t.optional(t.any()), result: t.callResult() }), closed: t.object({ result: closed }) },
  events: { ended: t.string() },
  decide: {
    send: (_, { place }) => ({ events: [{ type: "ended", data: "" }], calls: [{ endpoint: "api", answer: "ended", ...calls[place] }] }),
    ended,
    closed: ended,
  },
  evolve: { ended: (_, result) => result },
});
"#;

const CREATED: &str = r#"{"response":{"status":201,"body":{"z":"1234567890123456789","a":7},"tooLarge":false}}"#;
/// For each call that is sent: the end of its request, the status of the response, and the result after its tag.
const CASES: [(&str, u16, &str); 8] = [
    (
        r#"{"z":1,"a":12345678901234567890}"#,
        201,
        r#"{"z":1,"a":2}{"response":{"status":201,"body":{"z":"1234567890123456789","a":7},"tooLarge":false,"headers":{"location":"/17"}}}"#,
    ),
    ("url=a&url=b&item%5Btags%5D%5B0%5D=c", 201, CREATED),
    ("\r\n\r\n<a/>", 503, r#"{"unknown":{"lastStatus":503,"lastBody":{"z":"1234567890123456789","a":7}}}"#),
    ("\r\n\r\n{}", 503, r#"{"unknown":{"lastStatus":503}}"#),
    ("\r\n\r\n{\"a\":1}", 201, CREATED),
    ("\r\n\r\n[1]", 201, CREATED),
    ("\r\n\r\n\"[a]\"", 201, CREATED),
    ("\r\n\r\na=1", 201, CREATED),
];

/// Waits for a request with this end.
async fn request(listener: &mut dyn Listener, end: &str) -> impl AsyncWrite + Unpin + use<> {
    let read = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut request = Vec::new();
        while !request.ends_with(end.as_bytes()) {
            assert!(stream.read_buf(&mut request).await.unwrap() > 0, "{}", String::from_utf8_lossy(&request));
        }
        stream
    };
    let stream = Seams::system().spawner.timeout(berth_testkit::TIMEOUT, read).await;
    stream.unwrap_or_else(|| panic!("no request ends with {end}"))
}

async fn respond(mut stream: impl AsyncWrite + Unpin, status: u16, body: &str) {
    let head = format!("HTTP/1.1 {status} -\r\nlocation: /17\r\nconnection: close\r\ncontent-length: {}", body.len());
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.unwrap();
}

/// Starts the kind with its data in `folder`, and with the listener as its endpoint.
async fn start(folder: &Path, listener: &mut dyn Listener) -> Local {
    let [kinds, config, data] = ["kinds", "berth.toml", "data"].map(|name| folder.join(name).display().to_string());
    fs::create_dir_all(&kinds).unwrap();
    fs::write(format!("{kinds}/caller.ts"), KIND).unwrap();
    let url = format!("http://{}", listener.local_address().unwrap());
    fs::write(&config, format!("node.scripts.time_max = '5s'\nnode.endpoints.api.url = '{url}'")).unwrap();
    Local::start(&["--data", &data, "--nodes", "1", "--config", &config, "--kinds", &kinds]).await
}

/// Makes the call at this place of the list, and returns the command's status.
async fn send(local: &Local, place: usize) -> u16 {
    let (path, body) = (format!("/v1/entities/caller/{place}/send"), json!({ "place": place }).to_string());
    local.gateway().await.post(&path, &[JSON], &body).await.status
}

async fn check_result(local: &Local, place: usize, expected: &str) {
    eventually(async || {
        let state = local.gateway().await.get(&format!("/v1/entities/caller/{place}")).await.json()["state"].take();
        (state == expected).then_some(()).ok_or_else(|| format!("the result is {state}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_and_results_pass_intact() {
    let folder = tempfile::tempdir().unwrap();
    let mut listener = Seams::system().network.listen("127.0.0.1:0").await.unwrap();
    let local = start(folder.path(), &mut *listener).await;
    for (place, (end, status, expected)) in CASES.into_iter().enumerate() {
        assert_eq!(send(&local, place).await, 200, "{}", local.process.errors());
        respond(request(&mut *listener, end).await, status, r#"{"z":1234567890123456789,"a":7}"#).await;
        check_result(&local, place, expected).await;
    }
    for place in [8, 9] {
        assert_eq!(send(&local, place).await, 500, "the body does not fit its type");
    }
    assert_eq!(send(&local, 3).await, 200);
    respond(request(&mut *listener, "{}").await, 200, "[1e20,-1.5e+300,9007199254740994.0,1e3,0.5]").await;
    let storable =
        r#"{"response":{"status":200,"body":["1e20","-1.5e+300","9007199254740994.0",1000,0.5],"tooLarge":false}}"#;
    check_result(&local, 3, storable).await;
    local.kill();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stop_waits_for_running_calls() {
    let (folder, seams) = (tempfile::tempdir().unwrap(), Seams::system());
    let mut listener = seams.network.listen("127.0.0.1:0").await.unwrap();
    let local = start(folder.path(), &mut *listener).await;
    assert_eq!(send(&local, 3).await, 200);
    let running = request(&mut *listener, "{}").await;
    let slow = async {
        seams.spawner.sleep(Duration::from_secs(2)).await;
        respond(running, 200, "1").await;
    };
    tokio::join!(local.stop("INT"), slow);
    let local = start(folder.path(), &mut *listener).await;
    check_result(&local, 3, r#"{"response":{"status":200,"body":1,"tooLarge":false}}"#).await;
    local.kill();
}

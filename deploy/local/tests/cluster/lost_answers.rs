//! What the operator's commands say when an answer is lost, or when nobody could be asked.
#![expect(clippy::disallowed_methods, reason = "the tests save real files, and their proxy has a real socket")]

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};

use berth_shared::seam::Seams;
use berth_testkit::http::Connection;
use berth_testkit::ports;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::program::{Local, berth, eventually, printed, refused};
use crate::rollbacks::COUNTER;
use crate::{JSON, assert_refused};

const BAD_GATEWAY: &str = "HTTP/1.1 502 Bad Gateway\r\ncontent-length: 13\r\nconnection: close\r\n\r\n<html></html>";
const UNAVAILABLE: &str = "HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
const TIMEOUT: &str = "HTTP/1.1 504 Gateway Timeout\r\ncontent-length: 2\r\nconnection: close\r\n\r\n{}";
const FOREIGN_PROBLEM: &str =
    "HTTP/1.1 502 Bad Gateway\r\nconnection: close\r\n\r\n{\"type\":\"about:blank\",\"detail\":\"upstream failed\"}";
const TOO_MANY: &str = "HTTP/1.1 429 Too Many Requests\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
const UNCONFIRMED: &str = "HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\n\r\n\
    {\"type\":\"urn:berth:problem:unavailable\",\"detail\":\"the owner gives no answer\",\"outcome\":\"unknown\"}";
const CUT_OFF: &str = "HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\n{";

/// Starts a proxy that forwards every request, but sends `instead` as the answer to those for whose method and body
/// `is_lost` holds.
async fn lossy_proxy(
    upstream: &str,
    is_lost: impl Fn(&str, &str) -> bool + Send + 'static,
    instead: &'static str,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (url, upstream) = (format!("http://{}", listener.local_addr().unwrap()), upstream.to_owned());
    tokio::spawn(async move {
        loop {
            let mut client = BufReader::new(listener.accept().await.unwrap().0);
            let (method, path, body) = read_request(&mut client).await;
            let mut server = Connection::open(&Seams::system(), &upstream).await;
            let answer = server.send(&method, &path, &[JSON], &body).await;
            let (status, text) = (answer.status, answer.text());
            let passed =
                format!("HTTP/1.1 {status} \r\ncontent-length: {}\r\nconnection: close\r\n\r\n{text}", text.len());
            let sent = if is_lost(&method, &body) { instead } else { &passed };
            client.write_all(sent.as_bytes()).await.unwrap();
        }
    });
    url
}

/// The method, the path and the body.
async fn read_request(client: &mut BufReader<TcpStream>) -> (String, String, String) {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(client.read_line(&mut head).await.unwrap(), 0, "{head}");
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    client.read_exact(&mut body).await.unwrap();

    let words: Vec<&str> = head.split(' ').collect();
    (words[0].to_owned(), words[1].to_owned(), String::from_utf8(body).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_whose_answer_is_lost_may_have_taken_effect() {
    let folder = tempfile::tempdir().unwrap();
    let kinds = folder.path().to_str().unwrap();
    let local = Local::start(&["--ephemeral", "--nodes", "1", "--scripts"]).await;
    let admin = &local.greeting.admin;
    let save = |step: usize| fs::write(folder.path().join("counter.ts"), COUNTER.replace("= 1", &format!("= {step}")));
    save(1).unwrap();
    printed(&["deploy", kinds, "--url", admin]).await;

    for (round, instead) in
        [BAD_GATEWAY, UNAVAILABLE, TIMEOUT, FOREIGN_PROBLEM, UNCONFIRMED, CUT_OFF, ""].into_iter().enumerate()
    {
        let proxy = lossy_proxy(admin, |method, _| method != "GET", instead).await;
        let refusal = async |words: &[&str]| refused(&[words, &["--url", &proxy]].concat()).await.1;
        let good = 2 * round + 1;
        save(round + 2).unwrap();

        let dry_run = refusal(&["deploy", kinds, "--dry-run"]).await;
        assert!(dry_run.contains("gives no answer") && !dry_run.contains("effect"), "{dry_run}");
        let deployed = refusal(&["deploy", kinds]).await;
        assert!(deployed.contains("may have taken effect, and it is safe to repeat this command"), "{deployed}");
        // A second rollback without a number would return to the bad release.
        let rolled_back = refusal(&["rollback"]).await;
        let addition = format!("{good} --if-deployment {}", good + 1);
        assert!(rolled_back.contains(&format!("repeat this command if you add `{addition}`")), "{rolled_back}");
        printed(&format!("rollback {addition} --url {admin}").split(' ').collect::<Vec<_>>()).await;
        let list = printed(&["deployments", "--url", admin]).await;
        assert!(list.contains(&format!("(serving; the files of {good})")), "{list}");
    }

    let proxy = lossy_proxy(admin, |method, _| method != "GET", BAD_GATEWAY).await;
    for preview in [&["split", "--to", "4"][..], &["undelete", "counter/a"]] {
        let (_, message) = refused(&[preview, &["--url", &proxy]].concat()).await;
        assert!(message.contains("502 Bad Gateway") && !message.contains("effect"), "{message}");
    }
    for words in [&["split", "--to", "4", "--confirm"][..], &["node", "add"], &["node", "kill", "1"]] {
        assert_refused(&[words, &["--url", &proxy]].concat(), &["502 Bad Gateway", "may have taken effect"]).await;
    }
    local.kill();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_that_fails_later_says_what_it_has_done() {
    let local = Local::start(&["--ephemeral", "--nodes", "1"]).await;
    let admin = &local.greeting.admin;
    for (id, lost, instead, told) in [
        ("a", r#""confirm":true"#, UNCONFIRMED, "may have taken effect"),
        ("b", r#""after":""#, BAD_GATEWAY, "counter/b is back, but"),
    ] {
        let counter = local.client().entity("counter", id);
        counter.execute("add", serde_json::json!({ "by": 1 })).await.unwrap();
        counter.delete().await.unwrap();
        let proxy = lossy_proxy(admin, move |_, body| body.contains(lost), instead).await;
        assert_refused(&["undelete", &format!("counter/{id}"), "--confirm", "--url", &proxy], &[told]).await;
    }
    assert_refused(&["undelete", "counter/b", "--confirm", "--url", admin], &["back already"]).await;

    let has_added = AtomicBool::new(false);
    let after_the_change = move |method: &str, _: &str| has_added.fetch_or(method == "POST", Ordering::Relaxed);
    let proxy = lossy_proxy(admin, after_the_change, BAD_GATEWAY).await;
    assert_refused(&["node", "add", "--url", &proxy], &["node-2 goes on without this command", "502 Bad"]).await;
    local.kill();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_that_fails_at_a_proxy_does_not_blame_the_port() {
    for (instead, status) in [(BAD_GATEWAY, "502 Bad Gateway"), (TOO_MANY, "429 Too Many Requests")] {
        let proxy = lossy_proxy(&Local::shared().await.greeting.admin, |_, _| true, instead).await;
        for command in ["status", "logs", "deployments", "node", "types"] {
            let (code, message) = refused(&[command, "--url", &proxy]).await;
            assert_eq!(code, Some(1), "{message}");
            assert!(message.trim_end().ends_with(&format!("{status}, probably from a proxy")), "{message}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_tell_an_empty_result_from_a_mistake_and_from_an_outage() {
    let node_port = ports::reserve_at(&[0, 90]).to_string();
    let local = Local::start(&["--ephemeral", "--nodes", "1", "--node-port", &node_port]).await;
    let admin = &local.greeting.admin;
    assert_refused(&["logs", "--kind", "conuter", "--url", admin], &["no kind \"conuter\"", " counter,", admin]).await;

    let mut empty = berth(&["logs", "--kind", "counter", "--id", "nobody", "--url", admin], &[]);
    assert_eq!(empty.ended().await.code(), Some(0));
    assert_eq!(empty.errors().trim_end(), format!("berth: no recent decision at {admin} matches"));

    printed(&["node", "kill", "1", "--url", admin]).await;
    eventually(async || match refused(&["logs", "--url", admin]).await {
        (Some(1), message) if message.contains("no node answers") => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    local.kill();
}

//! The program: the error for a bad configuration, the shutdown on request, and the limit on open files.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use berth_shared::seam::{Seams, network::Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::ADD;

fn program() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_berth-gateway"));
    command.env_clear();
    command
}

#[test]
fn a_bad_configuration_is_one_clear_line_and_a_failure() {
    for (name, value, parts) in [
        ("BERTH_LISTEN", "8080", ["listen", "\"8080\"", "BERTH_LISTEN"]),
        ("BERTH_BODY_TIMEOUT", "soon", ["body_timeout", "soon", "BERTH_BODY_TIMEOUT"]),
        ("BERTH_COLOUR", "red", ["colour", "not a key", "BERTH_COLOUR"]),
        ("BERTH_CONFIG", "/nowhere.toml", ["/nowhere.toml", "cannot read", "berth-gateway:"]),
    ] {
        let output = program().env(name, value).output().unwrap();
        let message = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success());
        assert_eq!(message.lines().count(), 1, "{message}");
        assert!(parts.iter().all(|part| message.contains(part)), "{message}");
    }
}

#[test]
fn the_program_serves_until_it_is_asked_to_end() {
    let mut child = program()
        .env("BERTH_LISTEN", "127.0.0.1:0")
        .env("BERTH_ADMIN_LISTEN", "127.0.0.1:0")
        .env("BERTH_TELEMETRY__FORMAT", "json")
        .env("BERTH_LEAVE_DELAY", "0s")
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    let started = lines.by_ref().map_while(Result::ok).find(|line| line.contains("gateway ready for requests"));
    let started: serde_json::Value = serde_json::from_str(&started.unwrap()).unwrap();
    for (page, port, path) in [("console", "admin", "/console/"), ("docs", "public", "/docs")] {
        assert_eq!(started[page], format!("http://{}{path}", started[port].as_str().unwrap()));
    }
    let ended = Command::new("kill").arg(child.id().to_string()).status();
    assert!(ended.unwrap().success());
    assert!(child.wait().unwrap().success());
    assert!(lines.map_while(Result::ok).any(|line| line.contains("gateway stopped")));
}

/// Starts a gateway under these limits on open files. Returns it with the addresses of its ports, and what it has logged.
fn with_open_files(limits: &str) -> (std::process::Child, [String; 2], Vec<String>) {
    let mut child = Command::new("sh")
        .args(["-c", &format!("{limits} && exec \"$0\""), env!("CARGO_BIN_EXE_berth-gateway")])
        .env_clear()
        .env("BERTH_LISTEN", "127.0.0.1:0")
        .env("BERTH_ADMIN_LISTEN", "127.0.0.1:0")
        .env("BERTH_TELEMETRY__FORMAT", "json")
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut said = Vec::new();
    for line in BufReader::new(child.stderr.take().unwrap()).lines().map_while(Result::ok) {
        said.push(line);
        let line: serde_json::Value = serde_json::from_str(&said[said.len() - 1]).unwrap();
        if line["message"] == "gateway ready for requests" {
            return (child, ["public", "admin"].map(|port| line[port].as_str().unwrap().to_owned()), said);
        }
    }
    panic!("it ended with {:?}: {said:?}", child.wait());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn as_many_files_are_open_as_the_system_allows_and_the_admin_port_has_room() {
    let seams = Seams::system();
    for (limits, all_are_served) in [("ulimit -S -n 64", true), ("ulimit -n 64", false)] {
        let (mut child, [public, admin], said) = with_open_files(limits);
        let mut clients = Vec::new();
        for _ in 0..100 {
            clients.push(seams.network.connect(&public).await.unwrap());
        }
        let ask = async |address: &str, stream: Option<Stream>| {
            let mut stream = match stream {
                Some(stream) => stream,
                None => seams.network.connect(address).await.unwrap(),
            };
            stream.write_all(b"GET /livez HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await.unwrap();
            let answer = async { stream.read_u8().await.is_ok() };
            seams.spawner.timeout(Duration::from_secs(if all_are_served { 60 } else { 1 }), answer).await == Some(true)
        };
        let is_alive = ask(&admin, None).await;
        let last_is_served = ask(&public, clients.pop()).await;
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(is_alive, "{limits}: {said:?}");
        assert_eq!(last_is_served, all_are_served, "{limits}: {said:?}");
        let is_told = said.iter().any(|line| line.contains("WARN") && line.contains("only 64 files"));
        assert_eq!(is_told, !all_are_served, "{said:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_is_logged_with_who_asked_for_what_and_from_where() {
    let (seams, folder) = (Seams::system(), tempfile::tempdir().unwrap());
    let file = folder.path().join("keys.toml");
    let keys = format!("[[keys]]\nname = \"reader\"\nhash = \"{}\"\nroles = [\"read\"]\n", crate::auth::READER);
    #[expect(clippy::disallowed_methods, reason = "the file is the test's own")]
    std::fs::write(&file, keys).unwrap();
    let mut child = program()
        .env("BERTH_LISTEN", "127.0.0.1:0")
        .env("BERTH_ADMIN_LISTEN", "127.0.0.1:0")
        .env("BERTH_TELEMETRY__FORMAT", "json")
        .env("BERTH_AUTH__KEYS_FILE", &file)
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines().map_while(Result::ok);
    let mut logged = |start: &str| {
        let mut parsed = lines.by_ref().filter_map(|line| serde_json::from_str::<serde_json::Value>(&line).ok());
        parsed.find(|line| line["message"].as_str().is_some_and(|text| text.starts_with(start))).expect("the line")
    };
    let started = logged("gateway ready for requests");
    let mut stream = seams.network.connect(started["public"].as_str().unwrap()).await.unwrap();
    let head = "host: x\r\nconnection: close\r\nauthorization: Bearer reader-key";
    stream.write_all(format!("POST {ADD} HTTP/1.1\r\n{head}\r\n\r\n").as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    let line = logged("request refused: ");
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(answer.starts_with("HTTP/1.1 403"), "{answer}");
    let told = ["reason", "principal", "method", "path"].map(|field| line[field].as_str().unwrap_or_default());
    assert_eq!(told, ["forbidden", "key:reader", "POST", ADD], "{line}");
    assert!(line["from"].as_str().is_some_and(|from| from.starts_with("127.0.0.1:")), "{line}");
}

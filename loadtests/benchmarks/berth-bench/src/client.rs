//! Minimal HTTP/1.1 client, which waits for the services and creates the counters to measure.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(10);

/// A keep-alive connection.
pub(crate) struct Connection {
    reader: BufReader<TcpStream>,
    host: &'static str,
    /// Further header lines of each request.
    headers: String,
}

impl Connection {
    pub(crate) fn open(port: u16) -> Result<Self> {
        Self::with_timeout(port, TIMEOUT)
    }

    /// After an answer has taken longer than `timeout`, the connection cannot be used again.
    pub(crate) fn with_timeout(port: u16, timeout: Duration) -> Result<Self> {
        let stream = TcpStream::connect_timeout(&SocketAddr::from(([127, 0, 0, 1], port)), TIMEOUT)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        Ok(Self { reader: BufReader::new(stream), host: "berth", headers: String::new() })
    }

    pub(crate) fn with_key(self, key: &str) -> Self {
        Self { headers: format!("Authorization: Bearer {key}\r\n"), ..self }
    }

    /// Names the address that it is connected to, as a deployment without a credential must.
    pub(crate) fn with_loopback_host(self) -> Self {
        Self { host: "127.0.0.1", ..self }
    }

    /// Sends a request and returns status and body of the response.
    pub(crate) fn send(&mut self, method: &str, path: &str, body: &str) -> Result<(u16, String)> {
        self.request(method, path, body)?;
        self.answer()
    }

    /// Sends a POST with an idempotency key.
    pub(crate) fn post_once(&mut self, path: &str, body: &str, key: &str) -> Result<(u16, String)> {
        self.request_with("POST", path, &format!("Idempotency-Key: {key}\r\n"), body)?;
        self.answer()
    }

    /// Sends a request without waiting for its answer.
    pub(crate) fn request(&mut self, method: &str, path: &str, body: &str) -> Result<()> {
        self.request_with(method, path, "", body)
    }

    /// Each of `more_headers` ends with CRLF.
    pub(crate) fn request_with(&mut self, method: &str, path: &str, more_headers: &str, body: &str) -> Result<()> {
        let (length, host, headers) = (body.len(), self.host, &self.headers);
        let head = format!("{method} {path} HTTP/1.1\r\nHost: {host}\r\nContent-Type: application/json\r\n");
        let request = format!("{head}{headers}{more_headers}Content-Length: {length}\r\n\r\n{body}");
        Ok(self.reader.get_mut().write_all(request.as_bytes())?)
    }

    /// Returns at once whether an answer has begun to arrive, or the connection has ended.
    pub(crate) fn has_answer(&self) -> Result<bool> {
        let stream = self.reader.get_ref();
        stream.set_nonblocking(true)?;
        let would_wait = stream.peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        stream.set_nonblocking(false)?;
        Ok(!would_wait)
    }

    pub(crate) fn answer(&mut self) -> Result<(u16, String)> {
        let first = self.line()?;
        let status = first.split(' ').nth(1).and_then(|status| status.parse().ok());
        let status = status.with_context(|| format!("{first:?} is not how HTTP answers"))?;
        let mut length = 0;
        loop {
            let line = self.line()?;
            if line.is_empty() {
                break;
            }
            let Some((name, value)) = line.split_once(':') else { bail!("{line:?} is no header") };
            if name.eq_ignore_ascii_case("content-length") {
                length = value.trim().parse::<usize>().context("the length of the answer is no number")?;
            }
        }
        let mut body = vec![0; length.min(1 << 20)];
        self.reader.read_exact(&mut body)?;
        Ok((status, String::from_utf8(body)?))
    }

    fn line(&mut self) -> Result<String> {
        let mut line = String::new();
        if self.reader.read_line(&mut line)? == 0 {
            bail!("the connection was closed");
        }
        Ok(line.trim_end().to_owned())
    }
}

/// Repeats a deployment until all shards have it. A new cluster refuses it until it has committed its version.
pub(crate) fn deploy(admin_port: u16, modules: &Value) -> Result<()> {
    deploy_while(admin_port, modules, Duration::from_mins(1), |_| Ok(()))
}

/// Like [`deploy`], and calls `wait` between each request and reading its answer. No attempt begins after `time_max`.
pub(crate) fn deploy_while(
    admin_port: u16,
    modules: &Value,
    time_max: Duration,
    mut wait: impl FnMut(&Connection) -> Result<()>,
) -> Result<()> {
    let mut body = json!({ "modules": modules });
    // A cluster refuses modules without the mark of `berth deploy`. The hand-written ones hold nothing to guard.
    let mark = &mut body["modules"]["berth.strict.js"];
    if mark.is_null() {
        *mark = json!("import \"berth/strict\"; // With all guards.\n");
    }
    let body = body.to_string();
    let begun = crate::now();
    loop {
        let mut connection = Connection::with_timeout(admin_port, Duration::from_mins(1))?.with_loopback_host();
        connection.request("PUT", "/v1/deployment", &body)?;
        wait(&connection)?;
        let (status, answer) = connection.answer()?;
        if status == 200 && answer.contains("\"complete\":true") {
            return Ok(());
        }
        ensure!(matches!(status, 200 | 503) && begun.elapsed() < time_max, "the deployment gets {status}: {answer}");
        crate::pause(Duration::from_millis(200));
    }
}

/// Creates every counter, so that reads find one. Fails if the shard of one does not answer.
pub(crate) fn create_counters(port: u16, count: u32) -> Result<()> {
    create_some_counters(port, 0..count)
}

pub(crate) fn create_some_counters(port: u16, numbers: impl Iterator<Item = u32>) -> Result<()> {
    let mut connection = Connection::open(port)?;
    for number in numbers {
        let path = format!("/v1/entities/counter/bench-{number}/add");
        let (status, body) = connection.send("POST", &path, "{\"by\":1}")?;
        if status != 200 {
            bail!("POST {path} was answered with {status}: {body}");
        }
    }
    Ok(())
}

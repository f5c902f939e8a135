//! HTTP/1.1 client over the network seam: one connection, one request at a time. Reconnects after a failure.

use std::borrow::Cow;
use std::time::Duration;

use berth_shared::seam::Seams;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use serde_json::Value;

/// Pause between attempts to connect.
const PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct Connection {
    seams: Seams,
    address: String,
    sender: Option<SendRequest<Full<Bytes>>>,
}

/// A response.
#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub replayed: bool,
    /// From the entity tag.
    pub version: Option<u64>,
    /// Session token.
    pub token: Option<String>,
    body: Bytes,
}

impl Answer {
    pub fn json(&self) -> Option<Value> {
        serde_json::from_slice(&self.body).ok()
    }

    pub fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.body)
    }
}

impl Connection {
    pub(super) fn new(seams: Seams, address: String) -> Self {
        Self { seams, address, sender: None }
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// Returns the response, or why there is none. Then the connection is dropped: a late response must not answer another
    /// request.
    pub(super) async fn send(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
        patience: Duration,
    ) -> Result<Answer, String> {
        let mut request = http::Request::builder().method(method).uri(path).header("host", &self.address);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Full::new(Bytes::copy_from_slice(body.as_bytes()))).map_err(|e| e.to_string())?;
        let sender = self.sender.take();
        let (seams, address) = (self.seams.clone(), self.address.clone());
        let exchange = async {
            let mut sender = match sender {
                Some(sender) if !sender.is_closed() => sender,
                _ => connect(&seams, &address).await?,
            };
            sender.ready().await?;
            let answer = sender.send_request(request).await?;
            let (parts, body) = answer.into_parts();
            let body = body.collect().await?.to_bytes();
            let text = |name: &str| parts.headers.get(name).and_then(|value| value.to_str().ok());
            let replayed = parts.headers.contains_key("idempotency-replayed");
            let version = text("etag").and_then(|tag| tag.trim_matches('"').parse().ok());
            let token = text("berth-session").map(str::to_owned);
            let status = parts.status.as_u16();
            Ok::<_, hyper::Error>((Answer { status, replayed, version, token, body }, sender))
        };
        match seams.spawner.timeout(patience, exchange).await {
            Some(Ok((answer, sender))) => {
                self.sender = Some(sender);
                Ok(answer)
            }
            Some(Err(error)) => Err(error.to_string()),
            None => Err("no answer in time".to_owned()),
        }
    }

    /// Posts `body` on a new connection, and passes the messages of the event stream to `take` until that returns `None`, or the
    /// stream ends or is silent for `patience`.
    pub(super) async fn listen(
        &self,
        path: &str,
        body: String,
        patience: Duration,
        take: impl Fn(Value) -> Option<()>,
    ) -> Option<()> {
        let request =
            http::Request::post(path).header("host", &self.address).header("content-type", "application/json");
        let (request, spawner) = (request.body(Full::new(body.into())).ok()?, self.seams.spawner);
        let mut sender = spawner.timeout(patience, connect(&self.seams, &self.address)).await?.ok()?;
        spawner.timeout(patience, sender.ready()).await?.ok()?;
        let mut body = spawner.timeout(patience, sender.send_request(request)).await?.ok()?.into_body();
        let mut unread = Vec::new();
        loop {
            unread.extend(spawner.timeout(patience, body.frame()).await??.ok()?.into_data().ok()?);
            while let Some(end) = unread.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = unread.drain(..=end).collect();
                if let Some(data) = line.strip_prefix(b"data: ") {
                    take(serde_json::from_slice(data).ok()?)?;
                }
            }
        }
    }
}

/// Retries until it is connected.
async fn connect(seams: &Seams, address: &str) -> hyper::Result<SendRequest<Full<Bytes>>> {
    let stream = loop {
        match seams.network.connect(address).await {
            Ok(stream) => break stream,
            Err(_) => seams.spawner.sleep(PAUSE).await,
        }
    };
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    seams.spawner.spawn(connection);
    Ok(sender)
}

//! A bare client of `/v1/socket` on any network of the seams. It never retries, and answers only marks and ping frames.

use std::time::Duration;

use berth_shared::seam::Seams;
use berth_shared::seam::network::Stream;
use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::client::ClientRequestBuilder;
use tokio_tungstenite::tungstenite::{Error, Message};

use crate::TIMEOUT;

pub struct Socket {
    seams: Seams,
    frames: Box<WebSocketStream<Stream>>,
    /// False for a client that reads, but confirms no mark.
    pub confirms: bool,
    /// The text of a message whose last part has not come yet.
    begun: String,
    /// The size of the longest text so far.
    pub longest: usize,
}

impl Socket {
    /// Connects to `host:port` with a token, and returns the answer to that too.
    pub async fn open(seams: &Seams, address: &str, token: Option<&str>) -> (Self, Value) {
        let stream = seams.network.connect(address).await.unwrap();
        let mut socket = Self::over(seams, address, stream, &[]).await.unwrap();
        let greeting = socket.ask(json!({ "auth": token })).await;
        (socket, greeting)
    }

    /// Upgrades a stream that is already open, and sends nothing yet. Fails with the status of a refusal.
    pub async fn over(seams: &Seams, host: &str, stream: Stream, headers: &[(&str, &str)]) -> Result<Self, u16> {
        let request = ClientRequestBuilder::new(format!("ws://{host}/v1/socket").parse().unwrap());
        let request = headers.iter().fold(request, |request, (name, value)| request.with_header(*name, *value));
        match Box::pin(tokio_tungstenite::client_async(request.with_sub_protocol("berth.1"), stream)).await {
            Ok((frames, _)) => Ok(Self {
                seams: seams.clone(),
                frames: Box::new(frames),
                confirms: true,
                begun: String::new(),
                longest: 0,
            }),
            Err(Error::Http(response)) => Err(response.status().as_u16()),
            Err(error) => panic!("{error}"),
        }
    }

    /// Returns whether the connection has taken the message.
    pub async fn send_text(&mut self, text: &str) -> bool {
        self.frames.send(Message::text(text)).await.is_ok()
    }

    pub async fn send(&mut self, message: Value) {
        assert!(self.send_text(&message.to_string()).await, "the socket is closed");
    }

    /// Sends a message, and returns the next one of the gateway.
    pub async fn ask(&mut self, message: Value) -> Value {
        self.send(message).await;
        self.next().await
    }

    /// The next message besides marks and pings. A close is `{"closed":CODE}`, and the end of the connection is `null`.
    pub async fn next(&mut self) -> Value {
        self.seams.spawner.timeout(TIMEOUT, self.read()).await.expect("no message")
    }

    /// The messages that arrive within `time`, or until the end.
    pub async fn within(&mut self, time: Duration) -> Vec<Value> {
        let (mut messages, spawner) = (Vec::new(), self.seams.spawner);
        let reading = async {
            while let message @ Value::Object(_) = self.read().await {
                messages.push(message);
            }
        };
        spawner.timeout(time, reading).await;
        messages
    }

    /// Sends a close, and waits for nothing.
    pub async fn close(&mut self) {
        self.frames.send(Message::Close(None)).await.unwrap();
    }

    async fn read(&mut self) -> Value {
        loop {
            let message: Value = match self.frames.next().await {
                Some(Ok(Message::Text(text))) => {
                    self.longest = self.longest.max(text.len());
                    if let Some(part) = text.strip_prefix('+') {
                        self.begun += part;
                        continue;
                    }
                    let whole = text.strip_prefix('=').map(|last| std::mem::take(&mut self.begun) + last);
                    serde_json::from_str(whole.as_deref().unwrap_or(&text)).unwrap()
                }
                Some(Ok(Message::Close(frame))) => return json!({ "closed": frame.map(|frame| u16::from(frame.code)) }),
                Some(Ok(_)) => continue,
                Some(Err(_)) | None => return Value::Null,
            };
            match message.get("mark") {
                Some(mark) if self.confirms => _ = self.send_text(&json!({ "read": mark }).to_string()).await,
                None if message.get("ping").is_none() => return message,
                _ => {}
            }
        }
    }
}

/// Applies the `patch` of an update to the previous state. Panics if it does not fit.
pub fn apply_patch(state: &mut Value, patch: &Value) {
    for operation in patch.as_array().unwrap() {
        let path = operation["path"].as_str().unwrap();
        let (parent, name) = path.rsplit_once('/').unwrap();
        let name = name.replace("~1", "/").replace("~0", "~");
        let value = operation["value"].clone();
        match (operation["op"].as_str().unwrap(), state.pointer_mut(parent).unwrap()) {
            ("add", Value::Array(elements)) => elements.insert(name.parse().unwrap(), value),
            ("add", Value::Object(members)) => assert!(members.insert(name, value).is_none(), "{operation}"),
            ("remove", Value::Array(elements)) => drop(elements.remove(name.parse().unwrap())),
            ("remove", Value::Object(members)) => assert!(members.remove(&name).is_some(), "{operation}"),
            ("replace", _) => *state.pointer_mut(path).unwrap() = value,
            _ => panic!("{operation} does not fit"),
        }
    }
}

impl std::fmt::Debug for Socket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Socket").finish_non_exhaustive()
    }
}

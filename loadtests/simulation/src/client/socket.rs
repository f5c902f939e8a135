//! A client that sends numbered deposits over a socket without waiting for answers, and watches their account. It cuts its socket at
//! random, and misspells some commands at first, so that those behind them must be held.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use berth_shared::seam::network::Stream;
use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;

use super::{Client, GRACE};
use crate::history::sockets::Sockets;

const ACCOUNT: &str = "dragged";
/// Most commands without a final answer, as in the TypeScript client.
const WINDOW: usize = 32;
/// Most commands that are made at once.
const BURST_MAX: u64 = 4;
const CUT_PERCENT: u64 = 8;
const MISSPELT_PERCENT: u64 = 6;
const RETRY_PAUSE: Duration = Duration::from_millis(50);

type Socket = WebSocketStream<Stream>;

/// The commands, which outlast sockets. The command with the number n deposits n cents, and makes version n + 1.
#[derive(Debug, Default)]
struct Queue {
    /// Those that are not acknowledged, with their attempts so far.
    pending: BTreeMap<u64, u32>,
    seen: Sockets,
    /// When the next ones are made, in nanoseconds since the start.
    next_at: u64,
}

/// What one socket has sent.
#[derive(Debug, Default)]
struct Flight {
    unanswered: BTreeSet<u64>,
    /// True from a failure until all commands are answered.
    is_halted: bool,
    /// When the last answer came, or the first command went.
    progress_at: u64,
}

impl Client {
    /// Makes commands until the run is `last` nanoseconds old, with a mean `pause` between bursts. Then waits up to `timeout`
    /// beyond `end` for their answers, and reads the account's history.
    pub async fn drag_until(
        mut self,
        [last, end]: [u64; 2],
        pause: Duration,
        timeout: Duration,
    ) -> Result<Sockets, String> {
        self.tell(&format!("account/{ACCOUNT}/open"), "open", &json!({})).await;
        let (mut queue, deadline) = (Queue::default(), end + timeout.as_nanos() as u64);
        while self.host.elapsed_nanos() < deadline && (self.host.elapsed_nanos() < last || !queue.pending.is_empty()) {
            self.current = self.draw(self.connections.len() as u64) as usize;
            let first = [json!({ "auth": null }), json!({ "id": 0, "watch": { "kind": "account", "id": ACCOUNT } })];
            let opened = self.seams.spawner.timeout(GRACE, self.open_socket(&first)).await.flatten();
            if let Some(mut socket) = opened {
                queue.seen.opened += 1;
                self.use_socket(&mut socket, &mut queue, last, pause).await;
            }
            self.seams.spawner.sleep(RETRY_PAUSE).await;
        }
        self.seams.spawner.sleep(Duration::from_nanos(end.saturating_sub(self.host.elapsed_nanos()))).await;
        let log = self.read_log(&format!("/v1/entities/account/{ACCOUNT}")).await?;
        queue.seen.applied = log.iter().filter_map(|event| event.data["amountCents"].as_u64()).collect();
        queue.seen.unanswered = queue.pending.into_keys().collect();
        Ok(queue.seen)
    }

    /// Connects to the present gateway, and sends the first messages.
    pub(super) async fn open_socket(&self, messages: &[Value]) -> Option<Socket> {
        let address = self.connections[self.current].address();
        let mut request = format!("ws://{address}/v1/socket").into_client_request().ok()?;
        request.headers_mut().insert("sec-websocket-protocol", "berth.1".parse().ok()?);
        let stream = self.seams.network.connect(address).await.ok()?;
        let (mut socket, _) = Box::pin(tokio_tungstenite::client_async(request, stream)).await.ok()?;
        for message in messages {
            self.say(&mut socket, message).await?;
        }
        Some(socket)
    }

    pub(super) async fn say(&self, socket: &mut Socket, message: &Value) -> Option<()> {
        self.seams.spawner.timeout(GRACE, socket.send(Message::text(message.to_string()))).await?.ok()
    }

    /// Returns when the socket fails, is silent, or is to be cut, or when all is done.
    async fn use_socket(&self, socket: &mut Socket, queue: &mut Queue, last: u64, pause: Duration) -> Option<()> {
        let (mut flight, patience) = (Flight::default(), (self.style.deadline + GRACE).as_nanos() as u64);
        loop {
            let now = self.host.elapsed_nanos();
            let is_due = now >= queue.next_at;
            if is_due {
                queue.next_at = now + 1 + self.draw(2 * pause.as_nanos() as u64);
            }
            if is_due && now < last && queue.pending.len() < WINDOW {
                for _ in 0..=self.draw(BURST_MAX) {
                    queue.seen.made += 1;
                    queue.pending.insert(queue.seen.made, 0);
                }
            }
            if flight.unanswered.is_empty() {
                if std::mem::take(&mut flight.is_halted) {
                    self.seams.spawner.sleep(RETRY_PAUSE).await;
                }
                flight.progress_at = now;
            }
            if (now >= last && queue.pending.is_empty()) || now > flight.progress_at + patience {
                return None;
            }
            if !flight.is_halted {
                self.send_pending(socket, queue, &mut flight).await?;
            }
            if is_due && now < last && self.is_drawn(CUT_PERCENT) {
                queue.seen.cut += usize::from(!flight.unanswered.is_empty());
                return None;
            }
            let wait = Duration::from_nanos(queue.next_at - now);
            let Some(received) = self.seams.spawner.timeout(wait, socket.next()).await else { continue };
            let Message::Text(text) = received?.ok()? else { continue };
            let message: Value = serde_json::from_str(&text).ok()?;
            if let Some(mark) = message.get("mark") {
                self.say(socket, &json!({ "read": mark })).await?;
            }
            if message.get("leave").is_some() {
                return None;
            }
            if queue.take(&message, &mut flight) {
                flight.progress_at = self.host.elapsed_nanos();
            }
        }
    }

    async fn send_pending(&self, socket: &mut Socket, queue: &mut Queue, flight: &mut Flight) -> Option<()> {
        for (&number, attempts) in &mut queue.pending {
            if flight.unanswered.contains(&number) {
                continue;
            }
            *attempts += 1;
            let command = if *attempts == 1 && self.is_drawn(MISSPELT_PERCENT) { "depsoit" } else { "deposit" };
            let wait = format!("wait={}", self.style.deadline.as_secs());
            let request = json!({
                "id": number,
                "method": "POST",
                "path": format!("/v1/entities/account/{ACCOUNT}/{command}"),
                "headers": { "idempotency-key": format!("drag-{number}"), "prefer": wait },
                "body": { "amountCents": number },
                "behind": !flight.unanswered.is_empty(),
            });
            flight.unanswered.insert(number);
            self.say(socket, &request).await?;
        }
        Some(())
    }
}

impl Queue {
    /// Returns true if the message answers a command.
    fn take(&mut self, message: &Value, flight: &mut Flight) -> bool {
        if let Some(version) = message["update"]["version"].as_u64() {
            // An earlier attempt may have taken effect through another socket.
            let is_early = |number: &&u64| **number < version && self.pending.get(*number) == Some(&1);
            self.seen.shown_early.extend(flight.unanswered.iter().find(is_early));
            self.seen.updates += 1;
        }
        let Some(number) = message["id"].as_u64().filter(|number| flight.unanswered.remove(number)) else {
            return false;
        };
        if message["status"] == 200 {
            self.pending.remove(&number);
        } else {
            flight.is_halted = true;
            self.seen.held += usize::from(message["held"] == true);
        }
        true
    }
}

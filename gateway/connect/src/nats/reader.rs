//! Reads a stream in order through a consumer of its own, which the server removes once it is idle. Nothing is acknowledged or
//! redelivered: if a delivery may have been lost, a new consumer begins at the position.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_nats::{StatusCode, jetstream};
use futures_util::StreamExt;
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde_json::json;

use super::position::Position;
use super::server::{Connection, StreamInfo, TIMEOUT};
use super::source::Stream;
use crate::broker::{Envelope, Incoming, Place, encode};
use crate::driver::{Error, PAGE_BYTES, Page, Reader, Reply, Sequence};

/// How long a pull waits for a message. The stream is checked after each.
const WAIT: Duration = Duration::from_secs(2);
const IDLE_MAX: Duration = Duration::from_secs(30);
/// Room for a message's subject and reply subject, which count towards the size of a pull.
const OVERHEAD_BYTES: usize = 8 << 10;

pub(super) struct StreamReader {
    stream: Stream,
    connection: Arc<Connection>,
    sender: Arc<str>,
    position: Position,
    /// The position that the last page had.
    reported: Option<Position>,
    consumer: Option<Consumer>,
    is_caught_up: bool,
}

#[derive(Deserialize)]
struct Consumer {
    name: String,
    /// The number of messages that have arrived from it.
    #[serde(skip)]
    received: u64,
}

struct Delivered {
    message: jetstream::Message,
    sequence: u64,
    time: i64,
}

impl Reader for StreamReader {
    fn pull(&mut self, limit: usize) -> Reply<'_, Page> {
        Box::pin(async move {
            let delivered = self.fetch(limit).await?;
            // A consumer that has answered and has nothing would otherwise be asked without a pause if the last message was deleted.
            let is_drained = delivered.is_empty() && self.consumer.is_some();
            // The stream is checked after the fetch, so that no message of another one is passed on.
            let info = self.stream.info(&self.connection).await?;
            if self.position.is_foreign_to(&info) {
                return Err(self.stream.replaced(&self.position, &info));
            }
            let mut page = self.accept(delivered, &info)?;
            if is_drained && self.position.at_oldest {
                self.position.sequence = self.position.sequence.max(info.state.first_seq.saturating_sub(1));
                self.position.at_oldest = false;
            }
            let backlog = info.state.last_seq.saturating_sub(self.position.sequence);
            self.is_caught_up = backlog == 0 || is_drained;
            (page.caught_up, page.backlog) = (self.is_caught_up, Some(backlog));
            if self.reported.as_ref() != Some(&self.position) {
                let (stored, position) = (Arc::clone(&self.stream.stored), self.position.clone());
                self.reported = Some(position.clone());
                page.position = Some(encode(&position));
                page.acknowledge = Some(Box::pin(async move { stored.advance(&position).await }));
            }
            Ok(page)
        })
    }
}

impl StreamReader {
    pub(super) fn new(stream: Stream, connection: Arc<Connection>, position: Position) -> Self {
        let sender = format!("nats:{}:{}:{}", stream.name, position.created, position.epoch).into();
        Self { stream, connection, sender, position, reported: None, consumer: None, is_caught_up: false }
    }

    /// Returns the consumer's next messages without a gap. The consumer is kept only if the server ended the pull properly.
    async fn fetch(&mut self, limit: usize) -> Result<Vec<Delivered>, Error> {
        let is_new = self.consumer.is_none();
        let mut consumer = match self.consumer.take() {
            Some(consumer) => consumer,
            None => self.create_consumer().await?,
        };
        let Connection { client, jetstream, prefix, .. } = &*self.connection;
        let failed =
            |cause: String| self.connection.outage(&format!("cannot read the stream {}", self.stream.name), cause);
        let bytes_max = PAGE_BYTES.max(client.max_payload()) + OVERHEAD_BYTES;
        let (count, request) = if self.is_caught_up {
            (1, json!({ "batch": 1, "expires": WAIT.as_nanos() as u64 }))
        } else {
            (limit.max(1), json!({ "batch": limit.max(1), "max_bytes": bytes_max, "no_wait": true }))
        };
        let inbox = client.new_inbox();
        let mut answers = client.subscribe(inbox.clone()).await.map_err(|error| failed(error.to_string()))?;
        let subject = format!("{prefix}.CONSUMER.MSG.NEXT.{}.{}", self.stream.name, consumer.name);
        client
            .publish_with_reply(subject, inbox, request.to_string().into())
            .await
            .map_err(|error| failed(error.to_string()))?;
        let mut delivered = Vec::new();
        while delivered.len() < count {
            let trouble = match tokio::time::timeout(WAIT + TIMEOUT, answers.next()).await {
                Ok(Some(message)) => match message.status {
                    None | Some(StatusCode::OK) => {
                        let message = jetstream::Message { message, context: jetstream.clone() };
                        let info = message.info().map_err(|error| failed(error.to_string()))?;
                        let (sequence, time) = (info.stream_sequence, info.published.unix_timestamp_nanos() as i64);
                        consumer.received += 1;
                        if info.consumer_sequence == consumer.received {
                            delivered.push(Delivered { message, sequence, time });
                            continue;
                        }
                        "a delivery was lost".to_owned()
                    }
                    Some(StatusCode::NOT_FOUND | StatusCode::TIMEOUT) => break,
                    // The page is full. Servers differ in whether they keep the message that did not fit.
                    Some(status) => format!("{status} {}", message.description.unwrap_or_default()),
                },
                Ok(None) | Err(_) => "the server does not answer".to_owned(),
            };
            self.remove(&consumer).await;
            return if is_new && delivered.is_empty() { Err(failed(trouble)) } else { Ok(delivered) };
        }
        self.consumer = Some(consumer);
        Ok(delivered)
    }

    async fn create_consumer(&self) -> Result<Consumer, Error> {
        let name = &self.stream.name;
        let config = json!({
            "description": format!("berth-connect {}", self.stream.server.flow()),
            "deliver_policy": "by_start_sequence", "opt_start_seq": self.position.sequence + 1, "ack_policy": "none",
            "inactive_threshold": IDLE_MAX.as_nanos() as u64, "num_replicas": 1, "mem_storage": true,
        });
        let request = json!({ "stream_name": name, "config": config });
        let consumer = self.connection.demand(&format!("CONSUMER.CREATE.{name}"), &request).await?;
        if self.stream.was_rewritten(&self.connection, &self.position).await? {
            return Err(self.stream.replaced(&self.position, &self.stream.info(&self.connection).await?));
        }
        Ok(consumer)
    }

    /// A failure is harmless, because the server removes an idle consumer by itself.
    async fn remove(&self, consumer: &Consumer) {
        let subject = format!("{}.CONSUMER.DELETE.{}.{}", self.connection.prefix, self.stream.name, consumer.name);
        let client = &self.connection.client;
        let _ = client.publish_with_reply(subject, client.new_inbox(), "".into()).await;
    }

    /// Moves the position over the messages, up to the first gap that is a loss.
    fn accept(&mut self, delivered: Vec<Delivered>, info: &StreamInfo) -> Result<Page, Error> {
        let mut page = Page::default();
        let start = self.position.sequence;
        if delivered.is_empty() && self.position.has_expired_in(info) {
            return Err(self.stream.expired(&self.position, info));
        }
        if delivered.is_empty() && info.state.last_seq > start {
            // The last delivery may have been lost while the connection was made again.
            self.consumer = None;
        }
        let mut deleted = 0;
        for Delivered { message, sequence, time } in delivered {
            if sequence <= self.position.sequence {
                continue;
            }
            if sequence > self.position.sequence + 1 && self.position.has_expired_in(info) {
                if self.position.sequence == start {
                    return Err(self.stream.expired(&self.position, info));
                }
                self.consumer = None;
                break;
            }
            if !std::mem::take(&mut self.position.at_oldest) {
                deleted += sequence - self.position.sequence - 1;
            }
            (self.position.sequence, self.position.time) = (sequence, time);
            if time > self.position.floor && self.stream.selects(&message.subject) {
                self.incoming(&message, sequence, time).add_to(&mut page);
            }
        }
        // A stream with one message per subject is meant to give only the latest.
        if deleted > 0 && info.config.max_msgs_per_subject != 1 {
            let (flow, stream) = (self.stream.server.flow(), self.stream.name.as_str());
            tracing::warn!(flow, stream, deleted, after = start, "single messages were deleted before they were read");
        }
        Ok(page)
    }

    fn incoming<'a>(&self, message: &'a jetstream::Message, sequence: u64, time: i64) -> Incoming<'a> {
        let headers = message.headers.iter().flat_map(async_nats::HeaderMap::iter);
        let headers: BTreeMap<_, _> =
            headers.filter_map(|(name, values)| Some((name.to_string(), values.last()?.to_string()))).collect();
        // Our sink publishes all entities under one subject.
        let key = headers.get("Berth-Key").map(|key| percent_decode_str(key).decode_utf8_lossy().into_owned());
        let time = jiff::Timestamp::from_nanosecond(time.into()).ok().map(|time| time.to_string());
        Incoming {
            envelope: Envelope { place: Place::Nats { subject: &message.subject, sequence }, time, headers },
            payload: &message.payload,
            key: key.unwrap_or_else(|| message.subject.to_string()),
            position: format!("{} message {sequence}", self.stream.name),
            sequence: Sequence { sender: Arc::clone(&self.sender), number: sequence },
        }
    }
}

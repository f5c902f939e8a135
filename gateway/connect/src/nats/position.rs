//! A flow's position in a stream, and the key-value bucket that keeps it. A durable consumer would not do: it is deleted with its
//! stream, so nobody would notice that the stream is another one.

use std::sync::Arc;

use async_nats::HeaderMap;
use async_nats::jetstream::ErrorCode;
use async_nats::jetstream::context::PublishErrorKind;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::server::{Connection, Server, StreamInfo};
use crate::broker::{decode, encode};
use crate::driver::Error;

/// The stream and the subjects of the bucket `berth-positions`.
const BUCKET_STREAM: &str = "KV_berth-positions";
const BUCKET_PREFIX: &str = "$KV.berth-positions";
const NOT_STORED: &str = "cannot store the position in the bucket berth-positions";

/// Stored as JSON. Times are nanoseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    /// When the stream was created, as the server writes it.
    pub(super) created: String,
    /// How often the numbers have started again. It is part of the sender, because a stream that is
    /// restored from a backup keeps its creation time.
    pub(super) epoch: u32,
    /// Every message up to this one is done.
    pub(super) sequence: u64,
    /// The time of the last message that was read.
    pub(super) time: i64,
    /// Messages up to this time were read in an earlier epoch, and are skipped.
    pub(super) floor: i64,
    /// True until reading has begun, which it does at whichever message is the oldest by then.
    pub(super) at_oldest: bool,
}

/// One key of the bucket.
pub(super) struct Stored {
    server: Arc<Server>,
    subject: String,
}

#[derive(Deserialize)]
pub(super) struct StoredMessage {
    pub(super) time: String,
    seq: u64,
    #[serde(default)]
    data: String,
}

impl Position {
    pub(super) fn at_start(stream: &StreamInfo) -> Self {
        let sequence = stream.state.first_seq.saturating_sub(1);
        Self { created: stream.created.clone(), epoch: 0, sequence, time: 0, floor: 0, at_oldest: true }
    }

    /// Whether the numbers of `stream` no longer continue this position.
    pub(super) fn is_foreign_to(&self, stream: &StreamInfo) -> bool {
        stream.created != self.created || stream.state.last_seq < self.sequence
    }

    /// Whether limits or a purge have removed the message after this position. A stream whose only limit is per subject removes
    /// a message only when a newer one replaces it.
    pub(super) fn has_expired_in(&self, stream: &StreamInfo) -> bool {
        let config = &stream.config;
        let only_replaces =
            config.max_msgs_per_subject > 0 && config.max_age <= 0 && config.max_msgs <= 0 && config.max_bytes <= 0;
        stream.state.first_seq.saturating_sub(1) > self.sequence && !only_replaces && !self.at_oldest
    }
}

impl Stored {
    pub(super) fn new(server: Arc<Server>, stream: &str) -> Self {
        // Names of streams may have characters that keys may not.
        let escape = |byte: u8| match byte {
            b'-' | b'_' | b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' => char::from(byte).to_string(),
            _ => format!("={byte:02X}"),
        };
        let subject = format!("{BUCKET_PREFIX}.{}.{}", server.flow(), stream.bytes().map(escape).collect::<String>());
        Self { server, subject }
    }

    /// Creates the bucket if it is missing.
    pub(super) async fn prepare(connection: &Connection, replicas: u32) -> Result<(), Error> {
        if connection.stream(BUCKET_STREAM).await?.is_none() {
            let config = json!({
                "name": BUCKET_STREAM, "subjects": [format!("{BUCKET_PREFIX}.>")], "storage": "file", "num_replicas": replicas,
                "max_msgs_per_subject": 1, "max_bytes": 16 << 20, "discard": "new", "allow_rollup_hdrs": true, "deny_delete": true,
            });
            connection.demand::<Value>(&format!("STREAM.CREATE.{BUCKET_STREAM}"), &config).await?;
        }
        Ok(())
    }

    /// Returns the key's revision, which is 0 if there is none, and the position.
    pub(super) async fn load(&self, connection: &Connection) -> Result<(u64, Option<Position>), Error> {
        let Some(message) = message(connection, BUCKET_STREAM, &json!({ "last_by_subj": self.subject })).await? else {
            return Ok((0, None));
        };
        let text =
            STANDARD.decode(&message.data).map_err(|error| connection.outage("cannot read the position", error))?;
        // A deleted key leaves an empty message.
        Ok((message.seq, if text.is_empty() { None } else { Some(decode(&text)?) }))
    }

    pub(super) async fn replace(&self, connection: &Connection, position: &Position) -> Result<(), Error> {
        let stored = async { connection.jetstream.publish(self.subject.clone(), encode(position).into()).await?.await };
        stored.await.map(drop).map_err(|error| connection.outage(NOT_STORED, error))
    }

    /// Stores `position` unless the stored one is further, as it is when a frozen process returns.
    pub(super) async fn advance(&self, position: &Position) -> Result<(), Error> {
        let connection = self.server.connection().await?;
        let rank = |position: &Position| (position.epoch, position.sequence, !position.at_oldest);
        loop {
            let (revision, stored) = self.load(&connection).await?;
            if stored.is_some_and(|stored| rank(&stored) >= rank(position)) {
                return Ok(());
            }
            let mut headers = HeaderMap::new();
            headers.insert("Nats-Expected-Last-Subject-Sequence", revision.to_string());
            let sent =
                connection.jetstream.publish_with_headers(self.subject.clone(), headers, encode(position).into());
            match async { sent.await?.await }.await {
                Ok(_) => return Ok(()),
                // Another process has stored a position meanwhile.
                Err(error)
                    if error.kind() == PublishErrorKind::WrongLastSequence
                        && self.load(&connection).await?.0 != revision => {}
                Err(error) => return Err(connection.outage(NOT_STORED, error)),
            }
        }
    }
}

/// The message of a stream that `selector` names, if both exist.
pub(super) async fn message(
    connection: &Connection,
    stream: &str,
    selector: &Value,
) -> Result<Option<StoredMessage>, Error> {
    #[derive(Deserialize)]
    struct Answer {
        message: StoredMessage,
    }
    match connection.ask::<Answer>(&format!("STREAM.MSG.GET.{stream}"), selector).await? {
        Ok(answer) => Ok(Some(answer.message)),
        Err(error) if [ErrorCode::NO_MESSAGE_FOUND, ErrorCode::STREAM_NOT_FOUND].contains(&error.error_code()) => {
            Ok(None)
        }
        Err(error) => Err(connection.outage(&format!("cannot read from the stream {stream}"), error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_positions_keep_their_form() {
        let text =
            r#"{"created":"2026-01-31T12:00:00.5Z","epoch":1,"sequence":7,"time":9,"floor":3,"at_oldest":false}"#;
        assert_eq!(encode(&decode::<Position>(text.as_bytes()).unwrap()), text);
    }

    #[test]
    fn replaced_messages_are_not_expired() {
        let position: Position =
            decode(br#"{"created":"t","epoch":0,"sequence":7,"time":0,"floor":0,"at_oldest":false}"#).unwrap();
        let has_expired = |first: u64, config: Value| {
            let stream = json!({ "created": "t", "config": config, "state": { "first_seq": first, "last_seq": 20 } });
            position.has_expired_in(&serde_json::from_value(stream).unwrap())
        };
        assert!(!has_expired(8, json!({})));
        assert!(has_expired(9, json!({})));
        assert!(!has_expired(9, json!({ "max_msgs_per_subject": 1, "max_msgs": -1 })));
        assert!(has_expired(9, json!({ "max_msgs_per_subject": 1, "max_age": 1000 })));
    }
}

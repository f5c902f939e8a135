//! Publishes records to a stream, each with its id as `Nats-Msg-Id`, so that the stream drops repetitions within its duplicate
//! window. A key's next record is sent only after the stream has confirmed the one before.

use std::collections::{BTreeMap, VecDeque};
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use async_nats::jetstream::context::{PublishError, PublishErrorKind};
use async_nats::jetstream::{self, ErrorCode};
use async_nats::{HeaderMap, HeaderValue};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde::Deserialize;
use serde_json::json;

use super::server::{Access, Auth, Connection, Server, check_subject};
use crate::broker::Addresses;
use crate::driver::{
    Batch, BoxFuture, Context, Delivery, Error, Invalid, Opened, Record, Reply, Sink, Tls, Unfit, Writer,
};

/// Messages in flight per partition.
const IN_FLIGHT_MAX: usize = 128;
/// Another process repeats the last pages of a killed one about 15 seconds later.
const WINDOW_MIN: Duration = Duration::from_secs(30);
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%');

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Settings {
    nats: Addresses,
    subject: String,
    tls: Option<Tls>,
    #[serde(default)]
    auth: Auth,
    domain: Option<String>,
}

#[derive(Clone)]
struct Publisher {
    server: Arc<Server>,
    subject: String,
    /// The highest sequence number that the stream has given to this writer's earlier batches.
    sequence_last: u64,
}

/// The records of one key that are not yet in the stream.
struct Lane<'a> {
    waiting: VecDeque<&'a Record>,
    /// The stream's numbers for the records that were new to it.
    sequences: Vec<u64>,
    outage: Option<Error>,
}

pub(crate) async fn sink(settings: Settings, context: &Context) -> Result<Box<dyn Sink>, Invalid> {
    let Settings { nats, subject, tls, auth, domain } = settings;
    check_subject("subject", &subject, false)?;
    let server = Server::new(Access { nats, tls, auth, domain }, context).await?;
    Ok(Box::new(Publisher { server, subject, sequence_last: 0 }))
}

impl Sink for Publisher {
    fn stores_positions(&self) -> bool {
        false
    }

    fn check(&self) -> BoxFuture<'_, Result<(), Unfit>> {
        Box::pin(async {
            let subject = &self.subject;
            let (stream, window) =
                self.find_stream().await.map_err(|error| Unfit::Outage(error.to_string()))?.ok_or_else(|| {
                    Invalid::new(
                        "subject",
                        format!("no stream stores {subject}; create one, or add the subject to one"),
                    )
                })?;
            if window < WINDOW_MIN {
                let flow = self.server.flow();
                tracing::warn!(
                    flow,
                    stream,
                    "the stream's duplicate window is below 30 s, so a restart may repeat records"
                );
            }
            Ok(())
        })
    }

    fn open<'a>(&'a self, _partition: &'a str) -> Reply<'a, Opened> {
        Box::pin(async { Ok(Opened { writer: Box::new(self.clone()), position: None }) })
    }
}

impl Writer for Publisher {
    /// Outages are retried here. Sending the whole batch again could repeat records that have left the duplicate window.
    fn write<'a>(&'a mut self, batch: Batch<'a>) -> Reply<'a, ()> {
        Box::pin(async move {
            let mut by_key: BTreeMap<&str, VecDeque<&Record>> = BTreeMap::new();
            batch.records.iter().for_each(|record| by_key.entry(&record.key).or_default().push_back(record));
            let mut lanes: Vec<Lane<'_>> =
                by_key.into_values().map(|waiting| Lane { waiting, sequences: Vec::new(), outage: None }).collect();
            let mut attempt = 0_u32;
            while let Some(outage) = self.round(&mut lanes, batch.delivery).await? {
                batch.delivery.pause(attempt, &outage.to_string()).await;
                attempt = attempt.saturating_add(1);
            }
            let sequences = lanes.iter().flat_map(|lane| &lane.sequences);
            if sequences.clone().any(|sequence| *sequence <= self.sequence_last) {
                let (flow, subject) = (self.server.flow(), self.subject.as_str());
                tracing::warn!(
                    flow,
                    subject,
                    "the stream was created again or has lost messages; reset the flow to fill it again"
                );
            }
            self.sequence_last = sequences.copied().max().unwrap_or(self.sequence_last);
            Ok(())
        })
    }
}

impl Publisher {
    /// The stream that stores the subject, and its duplicate window.
    async fn find_stream(&self) -> Result<Option<(String, Duration)>, Error> {
        #[derive(Deserialize)]
        struct Names {
            streams: Option<Vec<String>>,
        }
        let connection = self.server.connection().await?;
        let names: Names = connection.demand("STREAM.NAMES", &json!({ "subject": self.subject })).await?;
        let Some(name) = names.streams.unwrap_or_default().pop() else { return Ok(None) };
        Ok(connection.stream(&name).await?.map(|info| (name, Duration::from_nanos(info.config.duplicate_window))))
    }

    /// Sends each lane up to its first outage, and returns one of those.
    async fn round(&self, lanes: &mut [Lane<'_>], delivery: &dyn Delivery) -> Result<Option<Error>, Error> {
        let connection = match self.server.connection().await {
            Ok(connection) => connection,
            Err(outage) => return Ok(Some(outage)),
        };
        let sending: Vec<Reply<'_, ()>> =
            lanes.iter_mut().map(|lane| self.send(&connection, lane, delivery).boxed()).collect();
        stream::iter(sending).buffer_unordered(IN_FLIGHT_MAX).boxed().try_collect::<()>().await?;
        Ok(lanes.iter().find_map(|lane| lane.outage.clone()))
    }

    async fn send(&self, connection: &Connection, lane: &mut Lane<'_>, delivery: &dyn Delivery) -> Result<(), Error> {
        lane.outage = None;
        while let Some(record) = lane.waiting.front() {
            let mut headers = HeaderMap::new();
            headers.insert("Nats-Msg-Id", record.id(self.server.flow()));
            headers.insert("Berth-Key", utf8_percent_encode(&record.key, ESCAPED).to_string());
            if let Some(traceparent) = &record.traceparent {
                headers.insert("traceparent", HeaderValue::from_lossy(traceparent));
            }
            let payload = Bytes::copy_from_slice(record.value.get().as_bytes());
            let confirmed = async {
                connection.jetstream.publish_with_headers(self.subject.clone(), headers, payload).await?.await
            };
            match confirmed.await {
                Ok(ack) if ack.duplicate => {}
                Ok(ack) => lane.sequences.push(ack.sequence),
                Err(error) if is_too_large(&error) => {
                    delivery.reject(record, &format!("the record is too large for NATS: {error}")).await?;
                }
                Err(error) => {
                    lane.outage = Some(connection.outage(&format!("cannot publish to {}", self.subject), error));
                    break;
                }
            }
            lane.waiting.pop_front();
        }
        Ok(())
    }
}

fn is_too_large(error: &PublishError) -> bool {
    let code =
        error.source().and_then(|source| source.downcast_ref::<jetstream::Error>()).map(jetstream::Error::error_code);
    error.kind() == PublishErrorKind::MaxPayloadExceeded
        || code == Some(ErrorCode::STREAM_MESSAGE_EXCEEDS_MAXIMUM)
        || code == Some(ErrorCode::STREAM_HEADER_EXCEEDS_MAXIMUM)
}

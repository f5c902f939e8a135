//! Publishes records to a stream, each with its id as `Nats-Msg-Id`, so that the stream drops repetitions within its duplicate
//! window. A key's next record is sent only after the stream has confirmed the one before. Before each batch, the sink looks for
//! the last message that it has published.

use std::collections::{BTreeMap, VecDeque};
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use async_nats::jetstream::context::{PublishError, PublishErrorKind};
use async_nats::jetstream::publish::PublishAck;
use async_nats::jetstream::{self, ErrorCode};
use async_nats::{HeaderMap, HeaderValue};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;

use super::direct;
use super::server::{Access, Auth, Connection, Server, StreamInfo, check_subject};
use super::trail::{Mark, REPLACED, Trail};
use crate::broker::{Addresses, CHECK_INTERVAL, Ledger, sink_gap};
use crate::driver::{
    Batch, BoxFuture, Context, Delivery, Error, Invalid, Opened, Record, Reply, Sink, Tls, Unfit, Writer,
};

/// Messages in flight per partition.
const IN_FLIGHT_MAX: usize = 128;
/// Another process repeats the last pages of a killed one about 15 seconds later.
const WINDOW_MIN: Duration = Duration::from_secs(30);
/// What a stream adds to the size of a message's subject, headers and payload, at most.
const OVERHEAD_BYTES: usize = 256;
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
    ledger: Arc<Ledger<Trail>>,
}

struct PartitionWriter {
    publisher: Publisher,
    partition: String,
    trail: Trail,
    /// The trail that Berth has, and when it got it.
    saved: (Trail, Instant),
    checked_at: Instant,
}

/// The records of one key that are not yet in the stream.
struct Lane<'a> {
    waiting: VecDeque<&'a Record>,
    /// The last record that was new to the stream.
    last: Option<Mark>,
    outage: Option<Error>,
}

pub(crate) async fn sink(settings: Settings, context: &Context) -> Result<Box<dyn Sink>, Invalid> {
    let Settings { nats, subject, tls, auth, domain } = settings;
    check_subject("subject", &subject, false)?;
    let server = Server::new(Access { nats, tls, auth, domain }, context).await?;
    let ledger = Arc::new(Ledger::new(context, format!("to/nats:{subject}")));
    Ok(Box::new(Publisher { server, subject, ledger }))
}

impl Sink for Publisher {
    fn destination(&self) -> Option<(&'static str, &str)> {
        Some(("nats", self.subject.as_str()))
    }

    fn stores_positions(&self) -> bool {
        false
    }

    fn check(&self) -> BoxFuture<'_, Result<(), Unfit>> {
        Box::pin(async {
            let subject = &self.subject;
            let StreamInfo { config, .. } =
                self.find_stream().await.map_err(|error| Unfit::Outage(error.to_string()))?.ok_or_else(|| {
                    Invalid::new(
                        "subject",
                        format!("no stream stores {subject}; create one, or add the subject to one"),
                    )
                })?;
            if Duration::from_nanos(config.duplicate_window) < WINDOW_MIN {
                let (flow, stream) = (self.server.flow(), config.name);
                tracing::warn!(
                    flow,
                    stream,
                    "the stream's duplicate window is below 30 s, so a restart may repeat records"
                );
            }
            Ok(())
        })
    }

    fn accept_loss<'a>(&'a self, partition: &'a str, is_reset: bool) -> Reply<'a, Option<String>> {
        Box::pin(async move {
            let mut trail = self.ledger.load(partition).await?.unwrap_or_default();
            let loss = self.loss(&mut trail).await?;
            if loss.is_some() {
                trail = Trail::default();
            }
            if is_reset {
                let StreamInfo { config, state, .. } = self.existing_stream().await?;
                // The operator may empty the stream before the reset or after it.
                trail = Trail { last: None, purged: if config.retention == "limits" { state.last_seq } else { 0 } };
            }
            self.ledger.save(partition, trail).await?;
            Ok(loss)
        })
    }

    fn open<'a>(&'a self, partition: &'a str) -> Reply<'a, Opened> {
        Box::pin(async move {
            let (trail, now) = (self.ledger.load(partition).await?.unwrap_or_default(), Instant::now());
            let (publisher, partition, saved) = (self.clone(), partition.to_owned(), (trail.clone(), now));
            let mut writer = PartitionWriter { publisher, partition, trail, saved, checked_at: now };
            writer.check().await?;
            Ok(Opened { writer: Box::new(writer), position: None })
        })
    }
}

impl Writer for PartitionWriter {
    /// Outages are retried here. Sending the whole batch again could repeat records that have left the duplicate window.
    fn write<'a>(&'a mut self, batch: Batch<'a>) -> Reply<'a, ()> {
        Box::pin(async move {
            let mut by_key: BTreeMap<&str, VecDeque<&Record>> = BTreeMap::new();
            batch.records.iter().for_each(|record| by_key.entry(&record.key).or_default().push_back(record));
            let mut lanes: Vec<Lane<'_>> =
                by_key.into_values().map(|waiting| Lane { waiting, last: None, outage: None }).collect();
            let mut attempt = 0_u32;
            loop {
                match self.round(&mut lanes, batch.delivery).await {
                    Err(Error::Outage(cause)) => batch.delivery.pause(attempt, &cause).await,
                    result => return result,
                }
                attempt = attempt.saturating_add(1);
            }
        })
    }

    fn idle(&mut self) -> Reply<'_, ()> {
        Box::pin(async {
            if self.checked_at.elapsed() >= CHECK_INTERVAL {
                self.check().await?;
            }
            self.save().await
        })
    }
}

impl PartitionWriter {
    async fn check(&mut self) -> Result<(), Error> {
        let loss = self.publisher.loss(&mut self.trail).await?;
        self.checked_at = Instant::now();
        loss.map_or(Ok(()), |cause| Err(sink_gap(&cause, self.publisher.server.flow())))
    }

    /// Any message of ours shows that the stream is the same, so Berth need not get each.
    async fn save(&mut self) -> Result<(), Error> {
        let (saved, at) = &self.saved;
        if *saved != self.trail && (saved.last.is_none() || at.elapsed() >= CHECK_INTERVAL) {
            self.publisher.ledger.save(&self.partition, self.trail.clone()).await?;
            self.saved = (self.trail.clone(), Instant::now());
        }
        Ok(())
    }

    /// Sends each lane up to its first outage, and fails with one of those.
    async fn round(&mut self, lanes: &mut [Lane<'_>], delivery: &dyn Delivery) -> Result<(), Error> {
        self.check().await?;
        let (publisher, purged) = (&self.publisher, self.trail.purged);
        let connection = publisher.server.connection().await?;
        let sending: Vec<Reply<'_, ()>> =
            lanes.iter_mut().map(|lane| publisher.send(&connection, lane, purged, delivery).boxed()).collect();
        stream::iter(sending).buffer_unordered(IN_FLIGHT_MAX).boxed().try_collect::<()>().await?;
        if let Some(last) = lanes.iter_mut().filter_map(|lane| lane.last.take()).max_by_key(|last| last.sequence) {
            self.trail.last = Some(last);
        }
        self.save().await?;
        lanes.iter().find_map(|lane| lane.outage.clone()).map_or(Ok(()), Err)
    }
}

impl Publisher {
    /// The stream that stores the subject.
    async fn find_stream(&self) -> Result<Option<StreamInfo>, Error> {
        #[derive(Deserialize)]
        struct Names {
            streams: Option<Vec<String>>,
        }
        let connection = self.server.connection().await?;
        let names: Names = connection.demand("STREAM.NAMES", &json!({ "subject": self.subject })).await?;
        let Some(name) = names.streams.unwrap_or_default().pop() else { return Ok(None) };
        connection.stream(&name).await
    }

    async fn existing_stream(&self) -> Result<StreamInfo, Error> {
        self.find_stream().await?.ok_or_else(|| Error::Outage(format!("no stream stores {}", self.subject)))
    }

    /// Says what has happened if the stream lacks the trail's message. The trail forgets one that has expired.
    async fn loss(&self, trail: &mut Trail) -> Result<Option<String>, Error> {
        let Some(mark) = &trail.last else { return Ok(None) };
        let loss = match mark.is_stored(&*self.server.connection().await?).await? {
            Some(true) => return Ok(None),
            Some(false) => Some(REPLACED),
            None => mark.loss(&self.existing_stream().await?, jiff::Timestamp::now().as_second()),
        };
        let cause = loss.map(|loss| format!("the stream {} {loss} after the flow wrote to it", mark.stream));
        if cause.is_none() {
            trail.last = None;
        }
        Ok(cause)
    }

    async fn send(
        &self,
        connection: &Connection,
        lane: &mut Lane<'_>,
        purged: u64,
        delivery: &dyn Delivery,
    ) -> Result<(), Error> {
        lane.outage = None;
        while let Some(record) = lane.waiting.front() {
            let mut id = record.id(self.server.flow());
            let mut confirmed = self.publish(connection, record, &id).await;
            match repeats_purged(connection, confirmed.as_ref().ok(), purged).await {
                Ok(false) => {}
                Ok(true) => {
                    id = format!("{id}-{purged}");
                    confirmed = self.publish(connection, record, &id).await;
                }
                Err(outage) => {
                    lane.outage = Some(outage);
                    break;
                }
            }
            let what = || format!("cannot publish to {}", self.subject);
            match confirmed {
                // Some servers remember the id of a message that they have refused, until the duplicate window has passed.
                Ok(ack) if ack.sequence == 0 => {
                    lane.outage =
                        Some(connection.outage(&what(), "the stream knows the record's id, but has not stored it"));
                    break;
                }
                Ok(ack) if ack.duplicate => {}
                Ok(PublishAck { stream, sequence, .. }) => {
                    lane.last = Some(Mark { stream, sequence, id, time: jiff::Timestamp::now().as_second() });
                }
                Err(error) if is_too_large(&error) || self.exceeds_stream(record, &error).await => {
                    delivery.reject(record, &format!("the record is too large for NATS: {error}")).await?;
                }
                Err(error) => {
                    lane.outage = Some(connection.outage(&what(), error));
                    break;
                }
            }
            lane.waiting.pop_front();
        }
        Ok(())
    }

    async fn publish(&self, connection: &Connection, record: &Record, id: &str) -> Result<PublishAck, PublishError> {
        let mut headers = HeaderMap::new();
        headers.insert("Nats-Msg-Id", id.to_owned());
        headers.insert("Berth-Key", utf8_percent_encode(&record.key, ESCAPED).to_string());
        for (name, value) in record.trace_headers() {
            headers.insert(name, HeaderValue::from_lossy(value));
        }
        let payload = Bytes::copy_from_slice(record.value.get().as_bytes());
        connection.jetstream.publish_with_headers(self.subject.clone(), headers, payload).await?.await
    }

    /// Whether the stream has refused a record that would not fit even if it were empty. The error is that of a full stream.
    async fn exceeds_stream(&self, record: &Record, error: &PublishError) -> bool {
        if code(error) != Some(ErrorCode::STREAM_STORE_FAILED) {
            return false;
        }
        let size = (record.value.get().len() + record.key.len() + self.subject.len() + OVERHEAD_BYTES) as u64;
        let limit = self.existing_stream().await.map_or(0, |stream| stream.config.max_bytes);
        limit > 0 && size > limit.unsigned_abs()
    }
}

/// True if the stream has dropped a record as the duplicate of a message from before the last reset, which is gone.
async fn repeats_purged(connection: &Connection, ack: Option<&PublishAck>, purged: u64) -> Result<bool, Error> {
    let Some(ack) = ack.filter(|ack| ack.duplicate && (1..=purged).contains(&ack.sequence)) else { return Ok(false) };
    Ok(direct::message(connection, &ack.stream, &json!({ "seq": ack.sequence })).await?.is_none())
}

fn code(error: &PublishError) -> Option<ErrorCode> {
    error.source()?.downcast_ref::<jetstream::Error>().map(jetstream::Error::error_code)
}

fn is_too_large(error: &PublishError) -> bool {
    let code = code(error);
    error.kind() == PublishErrorKind::MaxPayloadExceeded
        || code == Some(ErrorCode::STREAM_MESSAGE_EXCEEDS_MAXIMUM)
        || code == Some(ErrorCode::STREAM_HEADER_EXCEEDS_MAXIMUM)
}

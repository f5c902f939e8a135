//! Reads one partition of a topic in order. Before it passes a page on, it checks that the broker still has the record before
//! the page, because the client library goes on at the same offset in a topic that was created again.

use std::sync::Arc;
use std::time::Duration;

use rdkafka::consumer::Consumer as _;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{Headers, OwnedMessage};
use rdkafka::{Message, Offset};

use super::cluster::{Consumer, TIMEOUT};
use super::source::{Mark, Position, Topic};
use crate::broker::{Envelope, Incoming, Place, encode, gap};
use crate::driver::{Error, PAGE_BYTES, Page, Reader, Reply, Sequence};

/// How long a pull waits for its first record, and then for each further one.
const WAIT: Duration = Duration::from_secs(5);
const LINGER: Duration = Duration::from_millis(5);

pub(super) struct PartitionReader {
    topic: Topic,
    partition: i32,
    position: Position,
    /// The position that the last page had.
    reported: Option<Position>,
    consumer: Consumer,
    /// Reads the position's last record again.
    checker: Consumer,
    /// True until the first pull if nothing was waiting.
    is_idle: bool,
}

enum Loss {
    /// The partition's offsets no longer continue the position.
    Replaced,
    /// The partition begins at this offset, after the position.
    Expired(i64),
}

impl Reader for PartitionReader {
    fn pull(&mut self, limit: usize) -> Reply<'_, Page> {
        Box::pin(async move {
            let fetched =
                if std::mem::take(&mut self.is_idle) { Ok((Vec::new(), None)) } else { self.fetch(limit).await };
            let (first, end) = self.topic.cluster.offsets(&self.topic.name, self.partition).await?;
            let has_moved =
                fetched.as_ref().is_ok_and(|(messages, next)| !messages.is_empty() || *next > Some(self.position.next));
            let loss = match (self.loss_by_offsets(first, end), has_moved) {
                // What has been fetched may expire without harm, and an error must tell whether something was missed.
                (Some(Loss::Expired(_)), _) if fetched.is_ok() => None,
                (None, true) => self.loss_by_record(first).await?,
                (loss, _) => loss,
            };
            if let Some(loss) = loss {
                return Err(self.stop(&loss));
            }
            let (messages, next) = fetched?;
            let mut page = self.accept(&messages).await?;
            self.position.next = self.position.next.max(next.unwrap_or(0));
            let backlog = u64::try_from(end - self.position.next).unwrap_or(0);
            self.position.at_oldest &= messages.is_empty() && backlog > 0;
            (page.caught_up, page.backlog) = (backlog == 0, Some(backlog));
            if self.reported.as_ref() != Some(&self.position) {
                let (topic, partition, position) = (self.topic.clone(), self.partition, self.position.clone());
                self.reported = Some(position.clone());
                page.position = Some(encode(&position));
                page.acknowledge = Some(Box::pin(async move { topic.store(partition, &position).await }));
            }
            Ok(page)
        })
    }
}

impl PartitionReader {
    pub(super) async fn open(topic: Topic, partition: i32, position: Position) -> Result<Self, Error> {
        let cluster = Arc::clone(&topic.cluster);
        let (first, end) = cluster.offsets(&topic.name, partition).await?;
        let consumer = cluster.consumer(&[]).await?;
        let sparing = [("queued.min.messages", "1"), ("max.partition.fetch.bytes", "1024"), ("fetch.wait.max.ms", "5")];
        let checker = cluster.consumer(&sparing).await?;
        let mut reader = Self { topic, partition, position, reported: None, consumer, checker, is_idle: false };
        let loss = match reader.loss_by_offsets(first, end) {
            None => reader.loss_by_record(first).await?,
            loss => loss,
        };
        if let Some(loss) = loss {
            return Err(reader.stop(&loss));
        }
        reader.position.next = reader.position.next.max(first);
        reader.is_idle = reader.position.next >= end;
        let start = if reader.position.at_oldest { Offset::Beginning } else { Offset::Offset(reader.position.next) };
        cluster.assign(&reader.consumer, &reader.topic.name, partition, start)?;
        Ok(reader)
    }

    /// Returns the next records, and the offset after them. That is further than the last record if markers of transactions follow.
    async fn fetch(&self, limit: usize) -> Result<(Vec<OwnedMessage>, Option<i64>), Error> {
        let (mut messages, mut bytes) = (Vec::new(), 0);
        let mut wait = WAIT;
        while messages.len() < limit.max(1) && bytes < PAGE_BYTES {
            match tokio::time::timeout(wait, self.consumer.recv()).await {
                Ok(Ok(message)) => {
                    let headers = message.headers().into_iter().flat_map(Headers::iter);
                    bytes += message.key_len() + message.payload_len();
                    bytes +=
                        headers.map(|header| header.key.len() + header.value.map_or(0, <[u8]>::len)).sum::<usize>();
                    messages.push(message.detach());
                }
                Ok(Err(KafkaError::PartitionEOF(_))) | Err(_) => break,
                Ok(Err(error)) => return Err(self.outage(error)),
            }
            wait = LINGER;
        }
        let positions = self.consumer.position().map_err(|error| self.outage(error))?;
        let next = positions.find_partition(&self.topic.name, self.partition).and_then(|found| found.offset().to_raw());
        Ok((messages, next))
    }

    async fn accept(&mut self, messages: &[OwnedMessage]) -> Result<Page, Error> {
        let mut page = Page::default();
        let (Some(first), Some(last)) = (messages.first(), messages.last()) else { return Ok(page) };
        if first.offset() < self.position.next || !messages.is_sorted_by(|one, next| one.offset() < next.offset()) {
            return Err(self.outage("its offsets went back"));
        }
        if self.position.origin.is_none() {
            // The sender is stored before it is used, because the first record may expire before the page is done.
            self.position.origin = Some(fingerprint(first));
            self.topic.store(self.partition, &self.position).await?;
        }
        let (topic, partition) = (self.topic.name.as_str(), self.partition);
        let origin = self.position.origin.as_deref().unwrap_or_default();
        let sender: Arc<str> = format!("kafka:{topic}:{partition}:{origin}:{}", self.position.epoch).into();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        for message in messages {
            let (offset, key) = (message.offset(), message.key().map(text));
            let headers = message.headers().into_iter().flat_map(Headers::iter);
            let headers =
                headers.map(|header| (header.key.to_owned(), text(header.value.unwrap_or_default()))).collect();
            let time =
                message.timestamp().to_millis().and_then(|millis| jiff::Timestamp::from_millisecond(millis).ok());
            let place = Place::Kafka { topic, partition, offset, key: key.as_deref() };
            let incoming = Incoming {
                envelope: Envelope { place, time: time.map(|time| time.to_string()), headers },
                payload: message.payload().unwrap_or_default(),
                key: key.clone().unwrap_or_default(),
                position: format!("{topic} partition {partition} offset {offset}"),
                sequence: Sequence { sender: Arc::clone(&sender), number: offset.unsigned_abs() },
            };
            incoming.add_to(&mut page);
        }
        self.position.next = last.offset() + 1;
        self.position.last = Some(Mark { offset: last.offset(), fingerprint: fingerprint(last) });
        Ok(page)
    }

    fn loss_by_offsets(&self, first: i64, end: i64) -> Option<Loss> {
        let next = self.position.next;
        if first > next && !self.position.at_oldest {
            Some(Loss::Expired(first))
        } else {
            (end < next).then_some(Loss::Replaced)
        }
    }

    async fn loss_by_record(&self, first: i64) -> Result<Option<Loss>, Error> {
        let Some(last) = self.position.last.as_ref().filter(|last| last.offset >= first) else { return Ok(None) };
        let Topic { cluster, name, .. } = &self.topic;
        cluster.assign(&self.checker, name, self.partition, Offset::Offset(last.offset))?;
        let found = match tokio::time::timeout(TIMEOUT, self.checker.recv()).await {
            Ok(Ok(message)) => (message.offset() == last.offset).then(|| fingerprint(&message)),
            Ok(Err(KafkaError::PartitionEOF(_))) => None,
            Ok(Err(error)) => return Err(self.outage(error)),
            Err(_) => return Err(self.outage(RDKafkaErrorCode::RequestTimedOut)),
        };
        self.checker.unassign().map_err(|error| self.outage(error))?;
        let is_same = match found {
            Some(fingerprint) => fingerprint == last.fingerprint,
            // Only compaction removes a record from the middle of a partition.
            None => {
                cluster.topic_config(name).await?.get("cleanup.policy").is_some_and(|policy| policy.contains("compact"))
            }
        };
        Ok((!is_same).then_some(Loss::Replaced))
    }

    fn stop(&self, loss: &Loss) -> Error {
        let (place, next) =
            (format!("partition {} of the topic {}", self.partition, self.topic.name), self.position.next);
        match loss {
            Loss::Replaced => gap(
                format!("{place} was created again or has lost records after it was read up to offset {next}"),
                &Position::at_start(self.position.epoch + 1),
            ),
            Loss::Expired(first) => gap(
                format!("the offsets {next} to {} in {place} were removed before they were read", first - 1),
                &Position { next: *first, at_oldest: true, ..self.position.clone() },
            ),
        }
    }

    fn outage(&self, cause: impl std::fmt::Display) -> Error {
        self.topic
            .cluster
            .outage(&format!("cannot read partition {} of the topic {}", self.partition, self.topic.name), cause)
    }
}

/// It is stored and is part of the sender, so the calculation must never change.
fn fingerprint(message: &impl Message) -> String {
    let key = message.key().unwrap_or_default();
    let mut hasher = blake3::Hasher::new();
    hasher.update(&message.offset().to_le_bytes()).update(&message.timestamp().to_millis().unwrap_or(-1).to_le_bytes());
    hasher.update(&(key.len() as u64).to_le_bytes()).update(key).update(message.payload().unwrap_or_default());
    hasher.finalize().to_hex()[..24].to_owned()
}

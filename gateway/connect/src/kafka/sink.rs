//! Writes each batch and its position in one transaction, so that consumers with `read_committed` see every record once. The
//! transactional id names the flow's partition: a new writer thereby fences the one before, and ends its open transaction.
//! After each commit, Berth gets a [`Trail`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::try_join;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord, Producer as _};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::cluster::{Cluster, PRODUCING, Producer, TIMEOUT};
use super::positions::Positions;
use super::settings::{Settings, check_topic};
use super::trail::{Fate, ID_HEADER, Inspector, Mark, Objection, Trail};
use crate::broker::{CHECK_INTERVAL, Ledger, sink_gap};
use crate::driver::{Batch, BoxFuture, Context, Error, Invalid, Opened, Record, Reply, Sink, Unfit, Writer};

/// Room for the headers and the framing of a record.
const OVERHEAD_BYTES: usize = 512;
/// Kafka's default of `max.message.bytes`.
const MESSAGE_BYTES_USUAL: usize = 1_048_588;

struct Target {
    cluster: Arc<Cluster>,
    topic: String,
    positions: Positions,
    /// The topic's limit for a record and when it was read, so that partitions that open together ask once.
    bytes_max: Mutex<Option<(usize, Instant)>>,
    ledger: Ledger<Trail>,
    inspector: Inspector,
    /// True in `resume` and `reset`.
    accepts_loss: AtomicBool,
}

struct TopicSink(Arc<Target>);

struct TopicWriter {
    target: Arc<Target>,
    partition: String,
    bytes_max: usize,
    transactional: Producer,
    /// For batches without a position, which several processes write at once.
    unfenced: Option<Producer>,
    trail: Trail,
    /// When the trail's record was last read or written.
    checked_at: Instant,
}

pub(crate) async fn sink(settings: Settings, context: &Context) -> Result<Box<dyn Sink>, Invalid> {
    let (topic, positions_topic) = (settings.topic.clone(), settings.positions_topic.clone());
    check_topic("topic", &topic)?;
    let cluster = Cluster::new(settings, context).await?;
    let positions = Positions::new(Arc::clone(&cluster), positions_topic, "to", &topic)?;
    let ledger = Ledger::new(context, format!("to/kafka:{topic}"));
    let (inspector, (bytes_max, accepts_loss)) =
        (Inspector::new(Arc::clone(&cluster), topic.clone()), Default::default());
    Ok(Box::new(TopicSink(Arc::new(Target { cluster, topic, positions, bytes_max, ledger, inspector, accepts_loss }))))
}

impl Sink for TopicSink {
    fn destination(&self) -> Option<(&'static str, &str)> {
        Some(("kafka", self.0.topic.as_str()))
    }

    fn stores_positions(&self) -> bool {
        true
    }

    fn check(&self) -> BoxFuture<'_, Result<(), Unfit>> {
        Box::pin(self.0.positions.check(&self.0.topic))
    }

    fn accept_loss<'a>(&'a self, partition: &'a str, is_reset: bool) -> Reply<'a, Option<String>> {
        // The partitions from which a doubled one inherits are opened later.
        self.0.accepts_loss.store(true, Ordering::Relaxed);
        Box::pin(async move {
            let loss = self.open_partition(partition).await?.1;
            // The operator may also empty the topic after the reset.
            if is_reset && let Some(mut trail) = self.0.ledger.load(partition).await? {
                trail.last = None;
                self.0.ledger.save(partition, trail).await?;
            }
            Ok(loss)
        })
    }

    fn open<'a>(&'a self, partition: &'a str) -> Reply<'a, Opened> {
        Box::pin(async move { Ok(self.open_partition(partition).await?.0) })
    }
}

impl TopicSink {
    /// Also returns the loss that it has accepted.
    async fn open_partition(&self, partition: &str) -> Result<(Opened, Option<String>), Error> {
        let Target { cluster, topic, positions, ledger, .. } = &*self.0;
        cluster.existing_topic(topic).await?;
        positions.prepare(topic).await?;
        let bytes_max = self.0.bytes_max().await?;
        let id = positions.key(partition);
        let transactional =
            self.0.producer(bytes_max, &[("transactional.id", &id), ("transaction.timeout.ms", "30000")]).await?;
        let what = "cannot begin to use transactions";
        cluster.call(what, &transactional, |producer| producer.init_transactions(TIMEOUT)).await?;
        // The trail comes before the position, so that it cannot be ahead because another process has gone on meanwhile.
        let mut trail = ledger.load(partition).await?.unwrap_or_default();
        if trail.owner.is_empty() {
            trail.owner = format!("{:016x}", rand::random::<u64>());
            ledger.save(partition, trail.clone()).await?;
        }
        let stored = positions.load(&[partition.to_owned()]).await?.pop().flatten();
        let objection = trail.judge(stored.as_ref());
        let position = match objection {
            Some(Objection::Lost) => trail.position.clone(),
            _ => stored.map(|stored| stored.position),
        };
        let (target, partition, checked_at) = (Arc::clone(&self.0), partition.to_owned(), Instant::now());
        let mut writer = TopicWriter { target, partition, bytes_max, transactional, unfenced: None, trail, checked_at };
        let loss = writer.admit(objection, position.as_deref()).await?;
        Ok((Opened { writer: Box::new(writer), position }, loss))
    }
}

impl Writer for TopicWriter {
    /// After an error the transaction stays open. Opening the partition again aborts it, or completes a commit that was under way.
    fn write<'a>(&'a mut self, batch: Batch<'a>) -> Reply<'a, ()> {
        Box::pin(async move {
            self.check().await?;
            let records = self.without_oversized(batch).await?;
            let Some(position) = batch.position else {
                let producer = match self.unfenced.take() {
                    Some(producer) => producer,
                    None => self.target.producer(self.bytes_max, &[]).await?,
                };
                self.unfenced = Some(producer.clone());
                let last = self.send(&producer, &records).await?;
                return self.note(last).await;
            };
            self.commit(&records, position).await
        })
    }

    fn idle(&mut self) -> Reply<'_, ()> {
        Box::pin(async { if self.checked_at.elapsed() >= CHECK_INTERVAL { self.check().await } else { Ok(()) } })
    }
}

impl TopicWriter {
    /// Fails if the position or the topic cannot be trusted, unless an operator accepts that. It then returns the cause.
    async fn admit(&mut self, objection: Option<Objection>, position: Option<&str>) -> Result<Option<String>, Error> {
        let target = Arc::clone(&self.target);
        let flow = target.cluster.flow();
        let lost_records = self.loss(true).await?;
        let (cause, remedy) = match (objection, &lost_records) {
            (Some(Objection::Foreign), _) => (
                "the sink's position belongs to a flow of this name in another Berth cluster",
                "If that flow still runs, give this one another name; `resume` takes the position over".to_owned(),
            ),
            (Some(Objection::Lost), None) => (
                "the topic of positions was deleted or has lost records",
                format!(
                    "`resume` goes on at Berth's copy of the position, which is one page behind if the flow was killed. \
                     `berth-connect reset {flow}` writes all records again"
                ),
            ),
            (_, Some(cause)) if !target.accepts_loss.load(Ordering::Relaxed) => return Err(sink_gap(cause, flow)),
            (_, Some(cause)) => (cause.as_str(), String::new()),
            (None, None) => {
                // A position of an earlier release gets its copy at once.
                if self.trail.position.as_deref() != position {
                    self.trail.position = position.map(str::to_owned);
                    self.note(None).await?;
                }
                return Ok(None);
            }
        };
        if !target.accepts_loss.load(Ordering::Relaxed) {
            return Err(Error::Gap { cause: format!("{cause}. {remedy}"), resume: Some(String::new()) });
        }
        if lost_records.is_some() {
            self.trail.last = None;
        }
        match position {
            Some(position) => self.commit(&[], position).await?,
            None => self.note(None).await?,
        }
        Ok(Some(cause.to_owned()))
    }

    async fn commit(&mut self, records: &[&Record], position: &str) -> Result<(), Error> {
        let (target, producer, label) = (Arc::clone(&self.target), self.transactional.clone(), self.trail.next_label());
        target.cluster.call("cannot begin a transaction", &producer, FutureProducer::begin_transaction).await?;
        let storing = target.positions.store(&producer, &self.partition, position, Some(&label));
        let (last, ()) = try_join(self.send(&producer, records), storing).await?;
        target.cluster.call("cannot commit a transaction", &producer, |one| one.commit_transaction(TIMEOUT)).await?;
        self.trail.position = Some(position.to_owned());
        self.note(last).await
    }

    async fn note(&mut self, last: Option<Mark>) -> Result<(), Error> {
        if last.is_some() {
            (self.trail.last, self.checked_at) = (last, Instant::now());
        }
        self.target.ledger.save(&self.partition, self.trail.clone()).await
    }

    /// Just after a write, the offsets are enough to tell that the topic is the same.
    async fn check(&mut self) -> Result<(), Error> {
        let loss = self.loss(self.checked_at.elapsed() >= CHECK_INTERVAL).await?;
        loss.map_or(Ok(()), |cause| Err(sink_gap(&cause, self.target.cluster.flow())))
    }

    /// Says what has happened if the topic lacks the trail's record. The trail forgets one that has expired.
    async fn loss(&mut self, is_thorough: bool) -> Result<Option<String>, Error> {
        let Some(mark) = &self.trail.last else { return Ok(None) };
        match self.target.inspector.fate(mark, is_thorough).await? {
            Fate::Kept if is_thorough => self.checked_at = Instant::now(),
            Fate::Kept => {}
            Fate::Expired => {
                self.trail.last = None;
                self.note(None).await?;
            }
            Fate::Lost(loss) => {
                return Ok(Some(format!("the topic {} {loss} after the flow wrote to it", self.target.topic)));
            }
        }
        Ok(None)
    }

    /// The broker would refuse a record that is too large together with its neighbours, so it is rejected here.
    async fn without_oversized<'a>(&self, batch: Batch<'a>) -> Result<Vec<&'a Record>, Error> {
        let mut fitting = Vec::with_capacity(batch.records.len());
        for record in batch.records {
            let size = record.value.get().len()
                + record.key.len()
                + record.trace_headers().map(|(_, value)| value.len()).sum::<usize>()
                + OVERHEAD_BYTES;
            if size <= self.bytes_max {
                fitting.push(record);
            } else {
                let (topic, limit) = (&self.target.topic, self.bytes_max);
                let cause =
                    format!("the record needs {size} bytes, but max.message.bytes of the topic {topic} is {limit}");
                batch.delivery.reject(record, &cause).await?;
            }
        }
        Ok(fitting)
    }

    /// Returns the place of the last record.
    async fn send(&self, producer: &Producer, records: &[&Record]) -> Result<Option<Mark>, Error> {
        let Target { cluster, topic, .. } = &*self.target;
        let send = |record: &&Record| {
            let mut headers =
                OwnedHeaders::new().insert(Header { key: ID_HEADER, value: Some(&record.id(cluster.flow())) });
            for (key, value) in record.trace_headers() {
                headers = headers.insert(Header { key, value: Some(value) });
            }
            // An empty key is sent too, which keeps such records in one partition and so in order.
            let message = FutureRecord::to(topic).key(&record.key).payload(record.value.get()).headers(headers);
            producer.send_result(message).map_err(|(error, _)| error)
        };
        // Nothing is sent after a record that could not be queued, which would overtake it.
        let sent: Result<Vec<_>, _> = records.iter().map(send).collect();
        let sent = match sent {
            Ok(sent) => sent,
            Err(error) => return cluster.delivery(topic, Err(error)).await.map(|_| None),
        };
        let (mut last, time) = (None, jiff::Timestamp::now().as_second());
        for one in sent {
            last = Some(cluster.delivery(topic, Ok(one)).await?);
        }
        let last = last.filter(|last| last.offset >= 0).zip(records.last());
        Ok(last.map(|(at, record)| Mark {
            partition: at.partition,
            offset: at.offset,
            id: record.id(cluster.flow()),
            time,
        }))
    }
}

impl Target {
    async fn producer(&self, bytes_max: usize, own: &[(&str, &str)]) -> Result<Producer, Error> {
        let bytes_max = bytes_max.to_string();
        // The runner bounds a batch, and all of it must fit into the queue.
        let limits = [("message.max.bytes", bytes_max.as_str()), ("queue.buffering.max.messages", "0")];
        self.cluster.client(&[&PRODUCING[..], &limits, own].concat()).await
    }

    async fn bytes_max(&self) -> Result<usize, Error> {
        let mut known = self.bytes_max.lock().await;
        if let Some((bytes, _)) = known.filter(|(_, at)| at.elapsed() < TIMEOUT) {
            return Ok(bytes);
        }
        let config = self.cluster.topic_config(&self.topic).await?;
        let bytes = config.get("max.message.bytes").and_then(|text| text.parse().ok()).unwrap_or(MESSAGE_BYTES_USUAL);
        // These are the bounds of the client's own setting.
        Ok(known.insert((bytes.clamp(1000, 1_000_000_000), Instant::now())).0)
    }
}

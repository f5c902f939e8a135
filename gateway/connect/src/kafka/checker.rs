//! Reads single records of a topic again. The client library does not tell a topic's id, so records stand in for it.

use std::sync::Arc;
use std::time::Duration;

use rdkafka::consumer::Consumer as _;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::OwnedMessage;
use rdkafka::{Message, Offset};
use tokio::time::timeout;

use super::cluster::{Cluster, Consumer, TIMEOUT, receive};
use crate::driver::Error;

/// After a record at the end of a partition, the client asks for more, and the next check has to wait for that answer. So the usual
/// wait is short. But a broker may cancel a read from tiered storage when the wait is over, so a slow check gets the long one.
const WAIT_SHORT: &str = "5";
const WAIT_LONG: &str = "10000";
const QUICK_MAX: Duration = Duration::from_secs(2);

pub(super) struct Checker {
    cluster: Arc<Cluster>,
    topic: String,
    /// The consumer, and whether it has the long wait.
    consumer: Option<(Consumer, bool)>,
}

impl Checker {
    pub(super) fn new(cluster: Arc<Cluster>, topic: String) -> Self {
        Self { cluster, topic, consumer: None }
    }

    /// A consumer that also sees past open transactions.
    pub(super) async fn consumer(&mut self) -> Result<Consumer, Error> {
        match &self.consumer {
            Some((consumer, _)) => Ok(consumer.clone()),
            None => self.replace(false).await,
        }
    }

    /// Goes back to the short wait, because the next records will be recent ones.
    pub(super) fn hurry(&mut self) {
        self.consumer.take_if(|(_, is_patient)| *is_patient);
    }

    pub(super) fn disconnect(&mut self) {
        self.consumer = None;
    }

    /// `None` if the partition has no record at this offset.
    pub(super) async fn record(&mut self, partition: i32, offset: i64) -> Result<Option<OwnedMessage>, Error> {
        let what = format!("cannot read offset {offset} in partition {partition} of the topic {}", self.topic);
        let mut consumer = self.consumer().await?;
        loop {
            let is_patient = matches!(self.consumer, Some((_, true)));
            self.cluster.assign(&consumer, &self.topic, partition, Offset::Offset(offset))?;
            let limit = if is_patient { 2 * TIMEOUT } else { QUICK_MAX };
            let found = match timeout(limit, receive(&consumer)).await {
                Ok(Ok(message)) => Some(message).filter(|message| message.offset() == offset),
                Ok(Err(KafkaError::PartitionEOF(_))) => None,
                Ok(Err(error)) => return Err(self.cluster.outage(&what, error)),
                Err(_) if is_patient => return Err(self.cluster.outage(&what, RDKafkaErrorCode::RequestTimedOut)),
                Err(_) => {
                    consumer = self.replace(true).await?;
                    continue;
                }
            };
            consumer.unassign().map_err(|error| self.cluster.outage(&what, error))?;
            return Ok(found);
        }
    }

    async fn replace(&mut self, is_patient: bool) -> Result<Consumer, Error> {
        let own = [
            ("queued.min.messages", "1"),
            ("max.partition.fetch.bytes", "1024"),
            ("isolation.level", "read_uncommitted"),
            ("fetch.wait.max.ms", if is_patient { WAIT_LONG } else { WAIT_SHORT }),
        ];
        let consumer = self.cluster.consumer(&own).await?;
        self.consumer = Some((consumer.clone(), is_patient));
        Ok(consumer)
    }
}

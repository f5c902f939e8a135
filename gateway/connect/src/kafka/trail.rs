//! What a sink remembers in Berth about its last write, by which it notices that the brokers have lost its position or its records.

use std::sync::Arc;
use std::time::Duration;

use rdkafka::consumer::Consumer as _;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::checker::Checker;
use super::cluster::{Cluster, TIMEOUT, headers};
use super::positions::Entry;
use crate::driver::Error;

pub(super) const ID_HEADER: &str = "berth-id";
const REPLACED: &str = "was created again or has lost records";
/// Allows for the difference between our clock and the broker's.
const CLOCK_MARGIN: Duration = Duration::from_secs(60);

/// The note about one partition of the flow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Trail {
    /// A random name that tells this Berth cluster's positions from another's. Empty if Berth keeps no notes.
    pub(super) owner: String,
    /// Counts the positions that were stored.
    pub(super) serial: u64,
    pub(super) position: Option<String>,
    pub(super) last: Option<Mark>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mark {
    pub(super) partition: i32,
    pub(super) offset: i64,
    /// Its header `berth-id`.
    pub(super) id: String,
    /// Seconds since 1970.
    pub(super) time: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Objection {
    Foreign,
    Lost,
}

pub(super) enum Fate {
    Kept,
    /// The topic's settings explain that the record is gone.
    Expired,
    /// It says what has happened to the topic.
    Lost(&'static str),
}

/// Looks for marks in one topic.
pub(super) struct Inspector {
    cluster: Arc<Cluster>,
    topic: String,
    checker: Mutex<Checker>,
}

impl Trail {
    /// The label of the next position.
    pub(super) fn next_label(&mut self) -> String {
        self.serial += 1;
        format!("{}/{}", self.owner, self.serial)
    }

    /// Compares the stored position with this note, and continues its count. A position without a label is from a release before
    /// 0.2.0, and is trusted.
    pub(super) fn judge(&mut self, stored: Option<&Entry>) -> Option<Objection> {
        let Some(stored) = stored else { return self.position.as_ref().map(|_| Objection::Lost) };
        let (owner, serial) = stored.label.as_deref()?.split_once('/')?;
        let serial = serial.parse().ok()?;
        let is_older = serial < self.serial;
        self.serial = self.serial.max(serial);
        if !owner.is_empty() && !self.owner.is_empty() && owner != self.owner {
            return Some(Objection::Foreign);
        }
        is_older.then_some(Objection::Lost)
    }
}

impl Inspector {
    pub(super) fn new(cluster: Arc<Cluster>, topic: String) -> Self {
        Self { checker: Mutex::new(Checker::new(Arc::clone(&cluster), topic.clone())), cluster, topic }
    }

    /// Unless it `is_thorough`, it looks only at the partition's offsets.
    pub(super) async fn fate(&self, mark: &Mark, is_thorough: bool) -> Result<Fate, Error> {
        let fate = self.look(mark, is_thorough).await;
        if fate.is_err() {
            self.checker.lock().await.disconnect();
            if self.cluster.existing_topic(&self.topic).await?.partitions <= mark.partition.unsigned_abs() as usize {
                return Ok(Fate::Lost(REPLACED));
            }
        }
        fate
    }

    async fn look(&self, mark: &Mark, is_thorough: bool) -> Result<Fate, Error> {
        let (consumer, topic, partition) =
            (self.checker.lock().await.consumer().await?, self.topic.clone(), mark.partition);
        let what = format!("cannot look up the offsets of the topic {topic}");
        let offsets = self.cluster.call(&what, &consumer, move |one| one.fetch_watermarks(&topic, partition, TIMEOUT));
        let (first, end) = offsets.await?;
        if end <= mark.offset {
            return Ok(Fate::Lost(REPLACED));
        }
        if first <= mark.offset {
            if !is_thorough {
                return Ok(Fate::Kept);
            }
            let mut checker = self.checker.lock().await;
            let found = checker.record(partition, mark.offset).await?;
            checker.hurry();
            if let Some(found) = found {
                let is_ours = headers(&found).0.get(ID_HEADER) == Some(&mark.id);
                return Ok(if is_ours { Fate::Kept } else { Fate::Lost(REPLACED) });
            }
        }
        let config = self.cluster.topic_config(&self.topic).await?;
        if config.get("cleanup.policy").is_some_and(|policy| policy.contains("compact")) {
            return Ok(Fate::Expired);
        }
        if first <= mark.offset {
            return Ok(Fate::Lost(REPLACED));
        }
        let limit = |name| config.get(name).and_then(|text: &String| text.parse::<u64>().ok());
        let age = Duration::from_secs(u64::try_from(jiff::Timestamp::now().as_second() - mark.time).unwrap_or(0));
        let is_old = limit("retention.ms").is_some_and(|millis| age + CLOCK_MARGIN >= Duration::from_millis(millis));
        let has_made_room = limit("retention.bytes").is_some() && first < end;
        Ok(if is_old || has_made_room { Fate::Expired } else { Fate::Lost("was emptied") })
    }
}

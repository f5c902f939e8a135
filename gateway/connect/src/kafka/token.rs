//! Stands in for the id of a compacted topic, in which the record that a position names may rightly be gone. A source commits a
//! random token with an offset of its consumer group, and the broker deletes that offset together with the topic.

use rdkafka::consumer::{CommitMode, Consumer as _};
use rdkafka::{Offset, TopicPartitionList};
use serde::{Deserialize, Serialize};

use super::cluster::{Consumer, TIMEOUT};
use super::source::Topic;
use crate::driver::Error;

/// Kafka's default of `offsets.retention.minutes`.
const KEPT_DAYS: i64 = 7;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Token {
    pub(super) text: String,
    /// When it was last committed, in days since 1970.
    day: i64,
}

impl Token {
    pub(super) fn may_have_expired(&self) -> bool {
        today() - self.day >= KEPT_DAYS
    }

    /// The text of the token that the broker has.
    pub(super) async fn read(topic: &Topic, consumer: &Consumer, partition: i32) -> Result<Option<String>, Error> {
        let name = topic.name.clone();
        let read = topic.cluster.call("cannot read the offset of the consumer group", consumer, move |consumer| {
            let mut list = TopicPartitionList::new();
            list.add_partition(&name, partition);
            let found = consumer.committed_offsets(list, TIMEOUT)?;
            let Some(found) = found.find_partition(&name, partition) else { return Ok(None) };
            found.error()?;
            Ok(matches!(found.offset(), Offset::Offset(_)).then(|| found.metadata().to_owned()))
        });
        Ok(read.await?.filter(|text| !text.is_empty()))
    }

    /// Commits the broker's token again, or a new one. Tools that show a group's lag get `offset`.
    pub(super) async fn renew(
        topic: &Topic,
        consumer: &Consumer,
        (partition, offset): (i32, i64),
        found: Option<String>,
    ) -> Result<Self, Error> {
        let token = Self { text: found.unwrap_or_else(|| format!("{:016x}", rand::random::<u64>())), day: today() };
        let (name, text) = (topic.name.clone(), token.text.clone());
        let what = "cannot commit an offset of the consumer group";
        let committed = topic.cluster.call(what, consumer, move |consumer| {
            let mut list = TopicPartitionList::new();
            list.add_partition(&name, partition).set_metadata(text);
            list.set_partition_offset(&name, partition, Offset::Offset(offset))?;
            consumer.commit(&list, CommitMode::Sync)
        });
        // The call has no time limit of ours, but the library gives up after its session timeout.
        committed.await.map(|()| token)
    }
}

fn today() -> i64 {
    jiff::Timestamp::now().as_second() / (24 * 60 * 60)
}

//! Changes of a record besides its entity: messages and timers of its shard, and how far the messages of another shard have
//! come. Replicas apply it as it is; [`berth_node_shard::messaging::agenda`] knows what the rows mean.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use berth_shared::ids::ShardId;

/// Messages of one shard to the entities of another one, in their order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Delivery {
    pub from: ShardId,
    pub to: ShardId,
    /// The message before the first of these.
    pub after: MessageNumber,
    pub messages: Vec<(MessageNumber, Vec<u8>)>,
}

/// Number of a message within the shard that sends it. Later messages have higher ones, which need not be consecutive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MessageNumber(pub u128);

impl MessageNumber {
    /// The number of the message at `place` among those of a record. A shard's time increases with every record, and a
    /// recovered shard has a higher incarnation.
    pub fn new(incarnation: u32, time_micros: u64, place: u32) -> Self {
        Self(u128::from(incarnation) << 96 | u128::from(time_micros) << 32 | u128::from(place))
    }

    /// Time of the record that sent it.
    pub fn time_micros(self) -> u64 {
        (self.0 >> 32) as u64
    }
}

/// Changes of a shard's agenda that count only together with their record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Agenda {
    /// Set if the command is a message of another entity.
    pub received: Option<Received>,
    pub rows: Vec<AgendaChange>,
}

/// The record is applied only if `previous` is the last message that its shard has received from the other one. So each message
/// has one effect, and they arrive in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Received {
    pub from: ShardId,
    pub previous: MessageNumber,
    pub number: MessageNumber,
}

/// First byte of the keys under which a shard keeps how far the messages of others have come. Other rows have higher ones.
pub const RECEIVED_LANE: u8 = 1;

/// Rows in lanes up to this one are also kept in memory.
pub const MEMORY_LANE_MAX: u8 = 2;

/// The row that says how far the messages of a shard have come.
pub fn received_row(from: ShardId, number: MessageNumber) -> AgendaChange {
    let [high, low] = from.0.to_be_bytes();
    AgendaChange {
        key: Bytes::copy_from_slice(&[RECEIVED_LANE, high, low]),
        row: Some(Bytes::copy_from_slice(&number.0.to_be_bytes())),
    }
}

/// Reads such a row; `None` if it is another one.
pub fn read_received(key: &[u8], row: &[u8]) -> Option<(ShardId, MessageNumber)> {
    let &[RECEIVED_LANE, high, low] = key else { return None };
    let number = row.try_into().map(u128::from_be_bytes).ok()?;
    Some((ShardId(u16::from_be_bytes([high, low])), MessageNumber(number)))
}

/// A row that is written, or removed if `row` is `None`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgendaChange {
    pub key: Bytes,
    pub row: Option<Bytes>,
}

//! Changes of a record besides its entity: messages and timers of its shard, and how far the messages of another shard have
//! come. Replicas apply it as it is; [`berth_node_shard::state::agenda`] knows what the rows mean.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use berth_shared::key::hash_of;
use berth_shared::part::PartId;

/// Messages of one part to the entities of another one, in their order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Delivery {
    pub from: PartId,
    pub to: PartId,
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

/// The record is applied only if `previous` is the last message that its shard has received from the sending part (rule M1). So
/// each message has one effect, and they arrive in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Received {
    pub from: PartId,
    pub previous: MessageNumber,
    pub number: MessageNumber,
}

/// First byte of the keys under which a shard keeps how far the messages of others have come. Other rows have higher ones.
pub const RECEIVED_LANE: u8 = 1;

/// The lane of parked messages. The receiving entity follows the lane in their keys.
pub const PARKED_LANE: u8 = 2;
/// The lane of messages to deliver. At a split, each row goes with its sending entity.
pub const SENT_LANE: u8 = 3;
/// The lane of timers and postponed messages. A time (8) and the entity follow the lane in their keys.
pub const DUE_LANE: u8 = 4;
/// The lane of erasures whose messages are still to be dropped. Its keys begin like those of [`DUE_LANE`].
pub const ERASED_LANE: u8 = 5;
/// The lane of what recoveries and restores have noted.
pub const BREAK_LANE: u8 = 6;
/// The lane of [sequence numbers](super::SequenceRow). The entity follows the lane in their keys.
pub const SEQUENCE_LANE: u8 = 7;
/// The lane of calls to endpoints. The entity follows the lane in their keys.
pub const CALL_LANE: u8 = 8;
/// The lane of deleted and erased entities whose descendants must follow them. The entity follows the lane in their keys.
pub const SWEEP_LANE: u8 = 9;

/// The lane of the entities that a record forgets. Its rows are only in the log, and are never stored.
pub const FORGOTTEN_LANE: u8 = 10;
/// Rows in lanes up to this one are also kept in memory.
pub const MEMORY_LANE_MAX: u8 = 2;

impl AgendaChange {
    /// True if it removes the row that stands for an erased entity's messages or calls. That row goes after the last of them.
    pub fn ends_erasure(&self) -> bool {
        let is_of_erasure = |entity: &[u8]| self.key[1 + entity.len()..].starts_with(b"\0\0e");
        match (&self.row, self.key.first().copied()) {
            (None, Some(ERASED_LANE)) => true,
            (None, Some(CALL_LANE)) => agenda_entity(&self.key).is_some_and(is_of_erasure),
            _ => false,
        }
    }
}

/// True for the lanes whose keys name an entity. The halves of a split share their rows. All other lanes but [`SENT_LANE`] are
/// copied.
pub fn is_shared_lane(lane: u8) -> bool {
    matches!(lane, PARKED_LANE | DUE_LANE | ERASED_LANE | SEQUENCE_LANE | CALL_LANE | SWEEP_LANE)
}

/// The entity that a key of a [shared lane](is_shared_lane) names, as `kind/id`.
pub fn agenda_entity(key: &[u8]) -> Option<&[u8]> {
    let rest = match *key.first()? {
        DUE_LANE | ERASED_LANE => key.get(9..)?,
        PARKED_LANE | SEQUENCE_LANE | CALL_LANE | SWEEP_LANE => key.get(1..)?,
        _ => return None,
    };
    Some(&rest[..rest.iter().position(|byte| *byte == 0)?])
}

/// The hash of the [entity](agenda_entity) that a key names.
pub fn agenda_entity_hash(key: &[u8]) -> Option<u64> {
    let entity = agenda_entity(key)?;
    let slash = entity.iter().position(|byte| *byte == b'/')?;
    Some(hash_of(&entity[..slash], &entity[slash + 1..]))
}

/// The row that says how far the messages of a part have come.
pub fn received_row(from: PartId, number: MessageNumber) -> AgendaChange {
    let [high, low] = from.0.to_be_bytes();
    AgendaChange {
        key: Bytes::copy_from_slice(&[RECEIVED_LANE, high, low]),
        row: Some(Bytes::copy_from_slice(&number.0.to_be_bytes())),
    }
}

/// Reads such a row; `None` if it is another one.
pub fn read_received(key: &[u8], row: &[u8]) -> Option<(PartId, MessageNumber)> {
    let &[RECEIVED_LANE, high, low] = key else { return None };
    let number = row.try_into().map(u128::from_be_bytes).ok()?;
    Some((PartId(u16::from_be_bytes([high, low])), MessageNumber(number)))
}

/// A row that is written, or removed if `row` is `None`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgendaChange {
    pub key: Bytes,
    pub row: Option<Bytes>,
}

impl AgendaChange {
    /// True for the row of a sequence number, which has nothing to do with messages and timers.
    pub fn is_sequence(&self) -> bool {
        self.key.first() == Some(&SEQUENCE_LANE)
    }
}

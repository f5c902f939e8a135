//! Writes and reads the keys of messages, timers and erasures, and names ranges of rows. [`RowSort`] has the layouts. Pure.

use bytes::Bytes;

use berth_node_storage::record::{AgendaChange, MessageNumber, RowSort, agenda_entity, agenda_entity_hash};
use berth_shared::key::EntityKey;
use berth_shared::part::{Part, PartId};

use super::call_rows::is_of_call;
use super::envelope::{Envelope, key_of};

/// Set in the number of a parked message that is [shelved](shelve). Release 0.7.0 takes it for an ordinary one.
pub(super) const SHELVED_PLACE: u128 = 1 << 28;

pub(super) fn sent_key(part: PartId, number: MessageNumber) -> Bytes {
    [RowSort::Sent.prefix(), &part.0.to_be_bytes(), &number.0.to_be_bytes()].concat().into()
}

/// Rows of a lane, as [`berth_node_storage::store::Store::agenda`] reads them: a prefix, and the key after which they begin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rows {
    pub prefix: Vec<u8>,
    pub after: Vec<u8>,
}

impl Rows {
    /// All rows with the [prefix](RowSort::prefix) of this sort.
    pub fn under(sort: RowSort) -> Self {
        Self { prefix: sort.prefix().to_vec(), after: Vec::new() }
    }

    /// Messages that are filed under `part`, after this number.
    pub fn sent_to(part: PartId, after: MessageNumber) -> Self {
        let prefix = [RowSort::Sent.prefix(), &part.0.to_be_bytes()].concat();
        Self { after: sent_key(part, after).to_vec(), prefix }
    }

    /// Messages that are filed under `part` or a later one.
    pub fn sent_from(part: PartId) -> Self {
        Self {
            prefix: RowSort::Sent.prefix().to_vec(),
            after: [RowSort::Sent.prefix(), &part.0.to_be_bytes()].concat(),
        }
    }

    /// Everything that is due, the earliest first.
    pub fn due() -> Self {
        Self::under(RowSort::Timer)
    }

    /// Likewise, from this time on.
    pub fn due_from(micros: u64) -> Self {
        Self {
            prefix: RowSort::Timer.prefix().to_vec(),
            after: [RowSort::Timer.prefix(), &micros.to_be_bytes()].concat(),
        }
    }

    /// Messages that could not be handled, after this key.
    pub fn parked(after: &[u8]) -> Self {
        Self { prefix: RowSort::Parked.prefix().to_vec(), after: after.to_vec() }
    }

    pub fn backlogged() -> Self {
        Self::under(RowSort::Backlogged)
    }

    /// Erasures whose messages are not dropped yet, the earliest first.
    pub fn erased() -> Self {
        Self::under(RowSort::Erasure)
    }

    pub fn received() -> Self {
        Self::under(RowSort::Received)
    }
}

/// The part under which a message to deliver is filed, and its number. The part contains the receiver, whose shard may have
/// split since, or may not have reached that part yet.
pub fn read_sent(key: &[u8]) -> Option<(PartId, MessageNumber)> {
    let (part, number) = key.strip_prefix(RowSort::Sent.prefix())?.split_first_chunk()?;
    let number = number.try_into().map(u128::from_be_bytes).ok()?;
    Some((PartId(u16::from_be_bytes(*part)), MessageNumber(number)))
}

/// True for the key of a parked message.
pub fn is_parked(key: &[u8]) -> bool {
    RowSort::of(key) == RowSort::Parked
}

/// When a row is due, in microseconds since 1970.
pub fn read_due(key: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(*key.strip_prefix(RowSort::Timer.prefix())?.first_chunk()?))
}

/// Key of the row that says how far the messages of `part` have come.
pub fn received_key(part: PartId) -> Vec<u8> {
    [RowSort::Received.prefix(), &part.0.to_be_bytes()].concat()
}

/// The entity to which something is due, for which it is set aside, that was erased, or that keeps a sequence number.
pub fn entity_of(key: &[u8]) -> Option<EntityKey> {
    key_of(std::str::from_utf8(agenda_entity(key)?).ok()?)
}

/// The sender in the key of a parked message.
pub(super) fn sender_of_parked(key: &[u8]) -> Option<EntityKey> {
    key_of(std::str::from_utf8(key.split(|byte| *byte == 0).nth(1)?).ok()?)
}

/// True if the key names an entity outside `part`. Such a row belongs to another half of a split.
pub fn is_foreign(key: &[u8], part: Part) -> bool {
    agenda_entity_hash(key).is_some_and(|hash| !part.contains(hash))
}

/// The number of a parked or postponed message.
pub fn number_of(key: &[u8]) -> Option<MessageNumber> {
    Some(MessageNumber(u128::from_be_bytes(*key.last_chunk()?)))
}

/// Row that has a job drop the messages of an erased entity.
pub fn erasure(time_micros: u64, entity: &EntityKey) -> AgendaChange {
    let key = [RowSort::Erasure.prefix(), &time_micros.to_be_bytes(), entity.as_str().as_bytes(), &[0]].concat();
    AgendaChange { key: key.into(), row: Some(Bytes::new()) }
}

/// The entity and the time of such a row.
pub fn read_erasure(key: &[u8]) -> Option<(EntityKey, u64)> {
    Some((entity_of(key)?, u64::from_be_bytes(*key.strip_prefix(RowSort::Erasure.prefix())?.first_chunk()?)))
}

/// Row of a timer.
pub fn timer(at_micros: u64, entity: &EntityKey) -> Bytes {
    [RowSort::Timer.prefix(), &at_micros.to_be_bytes(), entity.as_str().as_bytes(), &[0]].concat().into()
}

/// Row of a timer that is put off into the next interval. Each entity has its own moment in an interval, so that calls are spread,
/// and several timers of one entity become one.
pub fn put_off(now_micros: u64, interval_micros: u64, entity: &EntityKey) -> AgendaChange {
    let at_micros = (now_micros / interval_micros + 1) * interval_micros + entity.own_hash() % interval_micros;
    AgendaChange { key: timer(at_micros, entity), row: Some(Bytes::new()) }
}

/// Lets a received message wait for its time.
pub fn postpone(envelope: &Envelope, at_micros: u64, number: MessageNumber) -> AgendaChange {
    let between = &parked_between(&envelope.to, &envelope.from)[1..];
    let key = [RowSort::Postponed.prefix(), &at_micros.to_be_bytes(), between, &number.0.to_be_bytes()].concat();
    AgendaChange { key: key.into(), row: Some(envelope.write()) }
}

/// Sets a message aside that its receiver cannot handle.
pub fn park(envelope: &Envelope, number: MessageNumber) -> AgendaChange {
    let key = [&parked_between(&envelope.to, &envelope.from)[..], &number.0.to_be_bytes()].concat();
    AgendaChange { key: key.into(), row: Some(envelope.write()) }
}

/// Parks a message so that it holds up no other. Those overtake it, so only an operator retries it.
pub fn shelve(envelope: &Envelope, number: MessageNumber) -> AgendaChange {
    park(envelope, MessageNumber(number.0 | SHELVED_PLACE))
}

pub fn is_shelved(key: &[u8]) -> bool {
    is_parked(key) && number_of(key).is_some_and(|number| number.0 & SHELVED_PLACE != 0)
}

/// False for the rows that keep no order with the messages between their entities: calls, their results, and shelved messages.
pub fn is_in_order(key: &[u8]) -> bool {
    !is_of_call(key) && !is_shelved(key)
}

/// Prefix of the keys of parked messages between two entities.
pub fn parked_between(to: &str, from: &str) -> Vec<u8> {
    [RowSort::Parked.prefix(), to.as_bytes(), &[0], from.as_bytes(), &[0]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENVELOPE: &str =
        r#"{"from":"transfer/17","version":2,"place":1,"to":"account/a","command":"open","body":{},"left":7}"#;

    #[test]
    fn keys_have_the_order_in_which_their_rows_are_worked_off() {
        let (envelope, number) = (Envelope::read(ENVELOPE.as_bytes()).unwrap(), MessageNumber::new(1, 77, 2));
        let account = envelope.receiver().unwrap();
        assert_eq!(&sent_key(PartId(7), number)[..], b"\x03\x00\x07\0\0\0\x01\0\0\0\0\0\0\0\x4d\0\0\0\x02");
        assert_eq!(read_sent(&sent_key(PartId(7), number)), Some((PartId(7), number)));
        assert!(sent_key(PartId(7), MessageNumber::new(0, u64::MAX, 9)) < sent_key(PartId(7), number));
        let (timer, postponed, parked) = (timer(9, &account), postpone(&envelope, 9, number), park(&envelope, number));
        assert_eq!(&timer[..], b"\x04\0\0\0\0\0\0\0\x09account/a\0");
        assert_eq!(&erasure(9, &account).key[..], b"\x05\0\0\0\0\0\0\0\x09account/a\0");
        assert_eq!(read_erasure(&erasure(9, &account).key), Some((account.clone(), 9)));
        for key in [&timer, &postponed.key, &parked.key] {
            assert_eq!(entity_of(key), Some(account.clone()));
            assert!(Part::all(3, 12).all(|part| is_foreign(key, part) != part.holds(&account)));
        }
        assert_eq!((read_due(&timer), read_due(&postponed.key), read_due(&parked.key)), (Some(9), Some(9), None));
        assert!(postponed.key < super::timer(10, &account));

        let shelved = shelve(&envelope, number).key;
        assert_eq!(shelved, [&parked.key[..parked.key.len() - 4], b"\x10\0\0\x02"].concat());
        assert!(is_shelved(&shelved) && !is_in_order(&shelved) && is_in_order(&parked.key));
    }
}

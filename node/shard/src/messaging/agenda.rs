//! The agenda of a shard: what its entities have to do with others or later. Its rows are written and removed by the records that
//! they belong to. Pure, except for [`Agenda`], which is told of every change.
//!
//! | lane | key | row |
//! | --- | --- | --- |
//! | 1 received | shard (2) | number of the last message received from it (16) |
//! | | nothing | [`Extensions`] of idempotency keys |
//! | 2 parked | receiver, a zero byte, sender, a zero byte, number (16) | an [`Envelope`] that the receiver could not handle |
//! | 3 sent | shard of the receiver (2), number (16) | an [`Envelope`] to deliver |
//! | 4 due | time (8), entity, a zero byte, sender, a zero byte, number (16) | an [`Envelope`] that waits for its time |
//! | | time (8), entity, a zero byte | empty, for a timer |
//! | 5 erased | time (8), entity, a zero byte | empty: parked and due messages that were sent to the entity before are to be dropped |
//!
//! Numbers are big-endian, so that rows are in order. An envelope is JSON, whose readers ignore fields that they do not know.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use hashbrown::HashMap;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use berth_node_entity::{Message, Timestamp};
use berth_node_storage::record::{AgendaChange, MessageNumber, RECEIVED_LANE, read_received};
use berth_shared::ids::{ShardId, Version};
use berth_shared::key::EntityKey;
use berth_shared::telemetry::Traceparent;

use crate::messaging::head_cache::HeadCache;
use crate::messaging::pending::Pending;
use crate::state::extensions::{self, Extensions};

const PARKED: u8 = 2;
const SENT: u8 = 3;
const DUE: u8 = 4;
const ERASED: u8 = 5;
/// Messages that a command from outside, or a timer, may cause, directly or through others. It ends loops that double.
pub(crate) const CAUSED_MAX: u32 = 1_000_000;
/// An entity that sends this many messages, and some to itself, works through pages, as a topic does. With equal shares nothing
/// would be left for the third page, so its own get three quarters on top. All pages then cause four times as much as one.
const PAGE_MESSAGES_MIN: u32 = 100;

/// Interval at which an entity is called that cannot handle the call.
pub const FAILED_CALL_MICROS: u64 = 60 * 1_000_000;
/// A parked message counts as at least this large, because each replica keeps its key in memory.
const PARKED_BYTES_MIN: usize = 4096;

/// A message on its way.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Envelope {
    /// `kind/id` of the sender.
    pub from: String,
    /// Version of the sender with the events that belong to the message.
    pub version: Version,
    /// Place among the messages of that version.
    pub place: u32,
    pub to: String,
    pub command: String,
    pub body: Box<RawValue>,
    /// Command of the sender that is to learn the outcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answer: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_micros: Option<u64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub if_exists: bool,
    /// True if it is the answer to a message of `to`, whose version and place it has.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub answers: bool,
    /// How many messages it may still cause.
    pub left: u32,
    /// The same for all messages that follow from one command or timer; see [`crate::messaging::chains`]. Earlier releases name none.
    #[serde(default, deserialize_with = "number_or_none", skip_serializing_if = "Option::is_none")]
    pub chain: Option<u64>,
    /// How many of the steps that led to it have borrowed; see [`crate::messaging::chains`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loans: Option<u32>,
    /// The span of the command that sent it, if that is recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traceparent: Option<String>,
}

impl Envelope {
    /// Name of the message for people, the same for its answer.
    pub fn id(&self) -> String {
        let sender = if self.answers { &self.to } else { &self.from };
        format!("{sender}@{}.{}", self.version, self.place)
    }

    pub fn receiver(&self) -> Option<EntityKey> {
        key_of(&self.to)
    }

    pub fn read(row: &[u8]) -> Option<Self> {
        serde_json::from_slice(row).ok()
    }

    /// The row without its content. No kind has its command, so it is parked where it arrives: operators see it, and its sender
    /// is answered when they drop it.
    pub fn erased(self) -> Bytes {
        Self { command: "(erased)".to_owned(), body: RawValue::NULL.to_owned(), traceparent: None, ..self }.write()
    }

    fn write(&self) -> Bytes {
        // Text and raw JSON always encode.
        serde_json::to_vec(self).unwrap_or_default().into()
    }
}

/// One release wrote an object in place of the chain's number.
fn number_or_none<'de, D: serde::Deserializer<'de>>(field: D) -> Result<Option<u64>, D::Error> {
    Ok(serde_json::Value::deserialize(field)?.as_u64())
}

fn key_of(text: &str) -> Option<EntityKey> {
    let (kind, id) = text.split_once('/')?;
    EntityKey::new(kind, id).ok()
}

/// The record that sends messages.
#[derive(Clone, Copy, Debug)]
pub struct Sending<'a> {
    pub from: &'a EntityKey,
    /// The sender's version after the record.
    pub version: Version,
    pub incarnation: u32,
    pub time_micros: u64,
    /// How many messages the command may cause; `None` for one from outside.
    pub left: Option<u32>,
    /// That of the message that is decided. Without one, a chain begins.
    pub chain: Option<u64>,
    /// Those of the message that is decided.
    pub loans: Option<u32>,
    /// Number of shards in the cluster.
    pub shards: u16,
    pub trace: Option<Traceparent>,
}

impl Sending<'_> {
    /// Rows that send `messages`; `None` if they are more than the command may cause.
    pub fn rows(&self, messages: &[Message]) -> Option<Vec<AgendaChange>> {
        let (left, count) = (self.left.unwrap_or(CAUSED_MAX), messages.len() as u32);
        let left = left.checked_sub(count)?;
        let is_own = |message: &Message| message.kind == self.from.kind() && message.id == self.from.id();
        let own = messages.iter().filter(|message| is_own(message)).count() as u32;
        let share = left / count.max(1);
        let own_share = if count - own >= PAGE_MESSAGES_MIN { share.max(left / 4 * 3 / own.max(1)) } else { share };
        let envelopes = (0..).zip(messages).filter_map(|(place, message)| {
            Some(Envelope {
                from: self.from.as_str().to_owned(),
                version: self.version,
                place,
                to: EntityKey::new(&message.kind, &message.id).ok()?.as_str().to_owned(),
                command: message.command.clone(),
                body: RawValue::from_string(message.body.to_string()).ok()?,
                answer: message.answer.clone(),
                at_micros: message.at.map(Timestamp::as_micros),
                if_exists: message.if_exists,
                answers: false,
                left: if is_own(message) { own_share } else { share },
                chain: Some(self.chain()),
                loans: self.loans,
                traceparent: self.traceparent(),
            })
        });
        Some(envelopes.filter_map(|envelope| self.row(&envelope, 1 + envelope.place)).collect())
    }

    /// The row that tells the sender of `question` its outcome, as the first message of the record.
    pub fn answer(&self, question: &Envelope, outcome: &berth_node_entity::Outcome) -> Option<AgendaChange> {
        let body = serde_json::json!({ "outcome": outcome }).to_string();
        let envelope = Envelope {
            from: self.from.as_str().to_owned(),
            version: question.version,
            place: question.place,
            to: question.from.clone(),
            command: question.answer.clone()?,
            body: RawValue::from_string(body).ok()?,
            answer: None,
            at_micros: None,
            if_exists: true,
            answers: true,
            left: question.left.saturating_sub(1),
            chain: Some(self.chain()),
            loans: self.loans,
            traceparent: self.traceparent(),
        };
        self.row(&envelope, 0)
    }

    fn chain(&self) -> u64 {
        self.chain.unwrap_or_else(|| self.from.hash64() ^ self.time_micros)
    }

    fn traceparent(&self) -> Option<String> {
        self.trace.map(|trace| trace.text().as_str().to_owned())
    }

    /// `place` is that among all that the record sends.
    fn row(&self, envelope: &Envelope, place: u32) -> Option<AgendaChange> {
        let shard = envelope.receiver()?.shard(self.shards);
        let number = MessageNumber::new(self.incarnation, self.time_micros, place);
        Some(AgendaChange { key: sent_key(shard, number), row: Some(envelope.write()) })
    }
}

fn sent_key(shard: ShardId, number: MessageNumber) -> Bytes {
    [&[SENT][..], &shard.0.to_be_bytes(), &number.0.to_be_bytes()].concat().into()
}

/// Rows of a lane, as [`berth_node_storage::store::Store::agenda`] reads them: a prefix, and the key after which they begin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rows {
    pub prefix: Vec<u8>,
    pub after: Vec<u8>,
}

impl Rows {
    /// Messages to the entities of `shard`, after this number.
    pub fn sent_to(shard: ShardId, after: MessageNumber) -> Self {
        let prefix = [&[SENT][..], &shard.0.to_be_bytes()].concat();
        Self { after: sent_key(shard, after).to_vec(), prefix }
    }

    /// Messages to the entities of `shard`, and of later ones.
    pub fn sent_from(shard: ShardId) -> Self {
        Self { prefix: vec![SENT], after: [&[SENT][..], &shard.0.to_be_bytes()].concat() }
    }

    /// Everything that is due, the earliest first.
    pub fn due() -> Self {
        Self { prefix: vec![DUE], after: Vec::new() }
    }

    /// Messages that could not be handled, after this key.
    pub fn parked(after: &[u8]) -> Self {
        Self { prefix: vec![PARKED], after: after.to_vec() }
    }

    /// Erasures whose messages are not dropped yet, the earliest first.
    pub fn erased() -> Self {
        Self { prefix: vec![ERASED], after: Vec::new() }
    }

    pub fn received() -> Self {
        Self { prefix: vec![RECEIVED_LANE], after: Vec::new() }
    }
}

/// The receiver's shard and the number of a message that is sent.
pub fn read_sent(key: &[u8]) -> Option<(ShardId, MessageNumber)> {
    let (lane, rest) = key.split_first()?;
    let (shard, number) = rest.split_first_chunk()?;
    let number = number.try_into().map(u128::from_be_bytes).ok()?;
    (*lane == SENT).then_some((ShardId(u16::from_be_bytes(*shard)), MessageNumber(number)))
}

/// True for the key of a parked message.
pub fn is_parked(key: &[u8]) -> bool {
    key.first() == Some(&PARKED)
}

/// When a row is due, in microseconds since 1970.
pub fn read_due(key: &[u8]) -> Option<u64> {
    let (lane, rest) = key.split_first()?;
    (*lane == DUE).then_some(u64::from_be_bytes(*rest.first_chunk()?))
}

/// Key of the row that says how far the messages of `shard` have come.
pub fn received_key(shard: ShardId) -> Vec<u8> {
    [&[RECEIVED_LANE][..], &shard.0.to_be_bytes()].concat()
}

/// The entity to which something is due, for which it is set aside, or that was erased.
pub fn entity_of(key: &[u8]) -> Option<EntityKey> {
    let rest = match *key.first()? {
        DUE | ERASED => key.get(9..)?,
        PARKED => key.get(1..)?,
        _ => return None,
    };
    let end = rest.iter().position(|byte| *byte == 0)?;
    key_of(std::str::from_utf8(&rest[..end]).ok()?)
}

/// The number of a parked or postponed message.
pub fn number_of(key: &[u8]) -> Option<MessageNumber> {
    Some(MessageNumber(u128::from_be_bytes(*key.last_chunk()?)))
}

/// Row that has the courier drop the messages of an erased entity.
pub fn erasure(time_micros: u64, entity: &EntityKey) -> AgendaChange {
    let key = [&[ERASED][..], &time_micros.to_be_bytes(), entity.as_str().as_bytes(), &[0]].concat();
    AgendaChange { key: key.into(), row: Some(Bytes::new()) }
}

/// The entity and the time of such a row.
pub fn read_erasure(key: &[u8]) -> Option<(EntityKey, u64)> {
    Some((entity_of(key)?, u64::from_be_bytes(*key.strip_prefix(&[ERASED])?.first_chunk()?)))
}

/// Row of a timer.
pub fn timer(at_micros: u64, entity: &EntityKey) -> Bytes {
    [&[DUE][..], &at_micros.to_be_bytes(), entity.as_str().as_bytes(), &[0]].concat().into()
}

/// Row of a timer that is put off into the next interval. Each entity has its own moment in an interval, so that calls are spread,
/// and several timers of one entity become one.
pub fn put_off(now_micros: u64, interval_micros: u64, entity: &EntityKey) -> AgendaChange {
    let at_micros = (now_micros / interval_micros + 1) * interval_micros + entity.hash64() % interval_micros;
    AgendaChange { key: timer(at_micros, entity), row: Some(Bytes::new()) }
}

/// Lets a received message wait for its time.
pub fn postpone(envelope: &Envelope, at_micros: u64, number: MessageNumber) -> AgendaChange {
    let between = &parked_between(&envelope.to, &envelope.from)[1..];
    let key = [&[DUE][..], &at_micros.to_be_bytes(), between, &number.0.to_be_bytes()].concat();
    AgendaChange { key: key.into(), row: Some(envelope.write()) }
}

/// Sets a message aside that its receiver cannot handle.
pub fn park(envelope: &Envelope, number: MessageNumber) -> AgendaChange {
    let key = [&parked_between(&envelope.to, &envelope.from)[..], &number.0.to_be_bytes()].concat();
    AgendaChange { key: key.into(), row: Some(envelope.write()) }
}

/// Prefix of the keys of parked messages between two entities.
pub fn parked_between(to: &str, from: &str) -> Vec<u8> {
    [&[PARKED][..], to.as_bytes(), &[0], from.as_bytes(), &[0]].concat()
}

/// The part of the agenda that a replica keeps in memory.
#[derive(Debug, Default)]
pub struct Agenda {
    received: HashMap<ShardId, MessageNumber>,
    /// As stored. The window works with a copy.
    pub(crate) extensions: Extensions,
    /// Keys of parked messages, with the bytes that each counts for.
    parked: BTreeMap<Bytes, usize>,
    /// Invariant: the sum of `parked`.
    parked_bytes: usize,
    /// The first rows of the lanes that the courier works off, by lane.
    fronts: BTreeMap<u8, HeadCache>,
    /// Shards to which something was sent since the courier looked.
    sent_to: BTreeSet<ShardId>,
    /// The earliest time of the rows that were added to the due lane since the courier looked.
    pub(crate) new_due_micros: Option<u64>,
    /// True if an entity was erased since the courier looked.
    pub(crate) has_new_erasure: bool,
    /// Messages that wait for each shard, as the courier has counted them. Empty unless this node is the owner.
    pub pending: BTreeMap<ShardId, Pending>,
    /// True while any node holds more messages than `shard.agenda_max`.
    pub is_congested: bool,
}

impl Agenda {
    pub fn apply(&mut self, change: &AgendaChange) {
        let AgendaChange { key, row } = change;
        if let Some(front) = key.first().and_then(|lane| self.fronts.get_mut(lane)) {
            front.apply(change);
        }
        match (key.first(), row) {
            (_, Some(row)) if key[..] == extensions::KEY => self.extensions = Extensions::read(row),
            (Some(&RECEIVED_LANE), Some(row)) => self.received.extend(read_received(key, row)),
            (Some(&PARKED), _) => {
                self.parked_bytes -= self.parked.remove(key).unwrap_or(0);
                if let Some(row) = row {
                    let bytes = row.len().max(PARKED_BYTES_MIN);
                    // A copy, because the key may share the memory of a whole batch.
                    self.parked.insert(Bytes::copy_from_slice(key), bytes);
                    self.parked_bytes += bytes;
                }
            }
            (Some(&SENT), Some(_)) => self.sent_to.extend(read_sent(key).map(|(shard, _)| shard)),
            (Some(&DUE), Some(_)) => {
                self.new_due_micros = self.new_due_micros.into_iter().chain(read_due(key)).min();
            }
            (Some(&ERASED), Some(_)) => self.has_new_erasure = true,
            _ => {}
        }
    }

    /// The front of the lane that a key or a prefix belongs to, if that lane has one.
    pub(crate) fn front(&mut self, key: &[u8]) -> Option<&mut HeadCache> {
        let lane = *key.first().filter(|lane| [SENT, DUE].contains(lane))?;
        Some(self.fronts.entry(lane).or_insert_with(|| HeadCache::new(lane)))
    }

    /// The last message received from `shard`.
    pub fn received(&self, shard: ShardId) -> MessageNumber {
        self.received.get(&shard).copied().unwrap_or_default()
    }

    /// Keys of parked messages that begin with `prefix`, in order.
    pub fn parked_under<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = &'a Bytes> {
        let from = self.parked.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        from.map(|(key, _)| key).take_while(move |key| key.starts_with(prefix))
    }

    pub fn parked(&self) -> usize {
        self.parked.len()
    }

    /// Size of the messages that are pending or parked.
    pub fn bytes(&self) -> usize {
        self.parked_bytes + self.pending.values().map(Pending::bytes).sum::<usize>()
    }

    /// True if these rows send a message for which there is no room.
    pub fn lacks_room_for(&self, rows: &[AgendaChange]) -> bool {
        let mut sent = rows.iter().filter(|change| change.row.is_some()).filter_map(|change| read_sent(&change.key));
        sent.any(|(to, _)| self.is_congested || self.pending.get(&to).is_some_and(Pending::is_full))
    }

    pub fn take_sent_to(&mut self) -> BTreeSet<ShardId> {
        std::mem::take(&mut self.sent_to)
    }
}

impl FromIterator<AgendaChange> for Agenda {
    fn from_iter<I: IntoIterator<Item = AgendaChange>>(rows: I) -> Self {
        let mut agenda = Self::default();
        rows.into_iter().for_each(|row| agenda.apply(&row));
        agenda
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As they are stored. A later release must read them.
    const ENVELOPE: &str = r#"{"from":"transfer/17","version":2,"place":1,"to":"account/a","command":"deposit","body":{"amountCents":5},"answer":"deposited","atMicros":9,"ifExists":true,"left":7}"#;
    const SHORT: &str =
        r#"{"from":"transfer/17","version":2,"place":1,"to":"account/a","command":"open","body":{},"left":7}"#;

    #[test]
    fn envelopes_are_read_and_written_as_they_were_first() {
        let traced =
            SHORT.replace(":7}", r#":7,"traceparent":"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"}"#);
        let forked = SHORT.replace(":7}", r#":7,"chain":18446744073709551615,"loans":2}"#);
        for text in [ENVELOPE, SHORT, &traced, &forked] {
            assert_eq!(Envelope::read(text.as_bytes()).unwrap().write(), text);
        }
        let with_object = SHORT.replace(":7}", r#":7,"chain":{"id":3,"share":9}}"#);
        assert_eq!(Envelope::read(with_object.as_bytes()).unwrap().write(), SHORT);
        let newer = SHORT.replace("\"left\"", "\"later\":[1],\"left\"");
        assert_eq!(Envelope::read(newer.as_bytes()).unwrap().id(), "transfer/17@2.1");
        let answer = SHORT.replace("\"left\"", "\"answers\":true,\"left\"");
        assert_eq!(Envelope::read(answer.as_bytes()).unwrap().id(), "account/a@2.1", "that of its question");
    }

    #[test]
    fn shares_are_equal_and_last_for_twenty_pages() {
        let from = EntityKey::new("topic", "t").unwrap();
        let shares = |others: usize, left: u32| {
            let mut page = vec![Message::new("cart", "a", "hear", 0.into()); others];
            page.push(Message::new("topic", "t", "forward", 0.into()));
            let sending = Sending {
                from: &from,
                version: 1,
                incarnation: 0,
                time_micros: 1,
                left: Some(left),
                chain: None,
                loans: None,
                shards: 1,
                trace: None,
            };
            let rows = sending.rows(&page)?;
            let share = |place: usize| Envelope::read(rows[place].row.as_ref().unwrap()).unwrap().left;
            Some((share(0), share(others)))
        };
        assert_eq!(shares(1, 102), Some((50, 50)));
        assert_eq!(shares(500, CAUSED_MAX).unwrap().0, 1995);
        let pages = std::iter::successors(shares(500, CAUSED_MAX), |(_, left)| shares(500, *left)).take(99).count();
        assert!((20..30).contains(&pages), "{pages}");
    }

    #[test]
    fn keys_have_the_order_in_which_their_rows_are_worked_off() {
        let (envelope, number) = (Envelope::read(ENVELOPE.as_bytes()).unwrap(), MessageNumber::new(1, 77, 2));
        let account = envelope.receiver().unwrap();
        assert_eq!(&sent_key(ShardId(7), number)[..], b"\x03\x00\x07\0\0\0\x01\0\0\0\0\0\0\0\x4d\0\0\0\x02");
        assert_eq!(read_sent(&sent_key(ShardId(7), number)), Some((ShardId(7), number)));
        assert!(sent_key(ShardId(7), MessageNumber::new(0, u64::MAX, 9)) < sent_key(ShardId(7), number));
        let (timer, postponed, parked) = (timer(9, &account), postpone(&envelope, 9, number), park(&envelope, number));
        assert_eq!(&timer[..], b"\x04\0\0\0\0\0\0\0\x09account/a\0");
        assert_eq!(&erasure(9, &account).key[..], b"\x05\0\0\0\0\0\0\0\x09account/a\0");
        assert_eq!(read_erasure(&erasure(9, &account).key), Some((account.clone(), 9)));
        for key in [&timer, &postponed.key, &parked.key] {
            assert_eq!(entity_of(key), Some(account.clone()));
        }
        assert_eq!((read_due(&timer), read_due(&postponed.key), read_due(&parked.key)), (Some(9), Some(9), None));
        assert!(postponed.key < super::timer(10, &account));
    }
}

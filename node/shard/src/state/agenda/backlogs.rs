//! The in-memory index of a shard's backlogs. A *backlog* has the messages that have arrived for one entity and wait for
//! their turn, in the order of their arrival. Every replica has all keys, so a new owner keeps that order from its first
//! decision on. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;

use berth_node_storage::record::{AgendaChange, MessageNumber, RowSort};
use berth_shared::key::EntityKey;
use berth_shared::part::Part;

use super::back_pressure::Source;
use super::envelope::Envelope;
use super::keys::{entity_of, is_foreign, number_of};

/// A message counts as at least this large, because replicas keep its key in memory.
const BYTES_MIN: usize = 1024;
/// The newest messages of a backlog among which its main sender is sought.
const SAMPLE_MAX: usize = 1024;

/// Bounded by `shard.agenda_max`.
#[derive(Debug, Default)]
pub struct Backlogs {
    messages: BTreeMap<Bytes, Backlogged>,
    /// Invariant: this and `bytes` follow from `messages`.
    by_arrival: BTreeSet<(u64, Bytes)>,
    bytes: usize,
}

#[derive(Clone, Debug)]
pub(crate) struct Backlogged {
    pub(crate) bytes: usize,
    sender: Option<EntityKey>,
    /// `None` if the message was postponed before, because that must cause no refusal.
    pub(crate) source: Option<Source>,
}

impl Backlogs {
    pub fn messages(&self) -> usize {
        self.messages.len()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The receiver of the message that has arrived first, and the time since which it waits. That includes its delivery.
    pub fn oldest(&self) -> Option<(u64, EntityKey)> {
        let (micros, key) = self.by_arrival.first()?;
        let was_postponed = self.messages.get(key)?.source.is_none();
        let since_micros = if was_postponed { *micros } else { number_of(key)?.time_micros().min(*micros) };
        Some((since_micros, entity_of(key)?))
    }

    /// The entity that has sent the largest part of this receiver's backlog.
    pub fn main_sender(&self, receiver: &EntityKey) -> Option<EntityKey> {
        let mut counts = BTreeMap::<&EntityKey, usize>::new();
        for sender in
            self.of(receiver.as_str()).rev().take(SAMPLE_MAX).filter_map(|(_, message)| message.sender.as_ref())
        {
            *counts.entry(sender).or_default() += 1;
        }
        counts.into_iter().max_by_key(|(_, count)| *count).map(|(sender, _)| sender.clone())
    }

    /// The beginning of all keys in an entity's backlog.
    pub(crate) fn prefix(receiver: &str) -> Vec<u8> {
        [RowSort::Backlogged.prefix(), receiver.as_bytes(), &[0]].concat()
    }

    /// The row that appends a message to the backlog of its receiver.
    pub(crate) fn append(&self, envelope: &Envelope, time_micros: u64, number: MessageNumber) -> AgendaChange {
        // After a restore, rows may come from a shard with a later time.
        let last = self.of(&envelope.to).next_back().and_then(|(key, _)| read_backlogged(key));
        let micros = last.map_or(time_micros, |(_, last)| time_micros.max(last.saturating_add(1)));

        let key = [&Self::prefix(&envelope.to)[..], &micros.to_be_bytes(), &number.0.to_be_bytes()].concat();
        AgendaChange { key: key.into(), row: Some(envelope.write()) }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&Backlogged> {
        self.messages.get(key)
    }

    /// The backlog of one entity.
    pub(crate) fn of<'a>(
        &'a self,
        receiver: &str,
    ) -> impl DoubleEndedIterator<Item = (&'a Bytes, &'a Backlogged)> + use<'a> {
        let end = [RowSort::Backlogged.prefix(), receiver.as_bytes(), &[1]].concat();
        self.messages.range(Bytes::from(Self::prefix(receiver))..Bytes::from(end))
    }

    /// The key of the message just before this one in the same backlog.
    pub(crate) fn before(&self, key: &[u8]) -> Option<&Bytes> {
        let (prefix, _) = read_backlogged(key)?;
        let mut earlier = self.messages.range::<[u8], _>((Bound::Included(prefix), Bound::Excluded(key)));
        earlier.next_back().map(|(key, _)| key)
    }

    /// All keys, the oldest first.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.by_arrival.iter().map(|(_, key)| key)
    }

    pub(super) fn add(&mut self, key: Bytes, row: &[u8]) {
        let envelope = Envelope::read(row);
        let sender = envelope.as_ref().and_then(Envelope::sender);
        let source = envelope.as_ref().filter(|envelope| !envelope.was_postponed()).map(Source::of);
        self.insert(key, Backlogged { bytes: row.len().max(BYTES_MIN), sender, source });
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        let Some((_, micros)) = read_backlogged(key) else { return };
        let Some((key, message)) = self.messages.remove_entry(key) else { return };
        self.by_arrival.remove(&(micros, key));
        self.bytes -= message.bytes;
    }

    pub(super) fn of_half(&self, half: Part) -> Self {
        let mut backlogs = Self::default();
        for (key, message) in self.messages.iter().filter(|(key, _)| !is_foreign(key, half)) {
            backlogs.insert(key.clone(), message.clone());
        }
        backlogs
    }

    fn insert(&mut self, key: Bytes, message: Backlogged) {
        let Some((_, micros)) = read_backlogged(&key) else { return };
        self.by_arrival.insert((micros, key.clone()));
        self.bytes += message.bytes;
        self.bytes -= self.messages.insert(key, message).map_or(0, |replaced| replaced.bytes);
    }
}

/// True for the key of a message in a backlog.
pub(crate) fn is_backlogged(key: &[u8]) -> bool {
    RowSort::Backlogged.shares_lane_with(key)
}

/// The prefix of a key's backlog, and the arrival of its message.
pub(crate) fn read_backlogged(key: &[u8]) -> Option<(&[u8], u64)> {
    let (rest, _number) = key.split_last_chunk::<16>()?;
    let (prefix, micros) = rest.split_last_chunk::<8>()?;
    is_backlogged(prefix).then_some((prefix, u64::from_be_bytes(*micros)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As cluster version 22 stores them. A later release must read them.
    const KEY: &[u8] = b"\x0bb/1\0\0\0\0\0\0\0\0\x09\0\0\0\x01\0\0\0\0\0\0\0\x07\0\0\0\x02";
    const ROW: &[u8] =
        br#"{"from":"a/1","version":1,"place":0,"to":"b/1","command":"go","body":{},"left":7,"source":[3,4,5]}"#;

    #[test]
    fn rows_keep_their_stored_layout() {
        let change = Backlogs::default().append(&Envelope::read(ROW).unwrap(), 9, MessageNumber::new(1, 7, 2));
        assert_eq!((&change.key[..], change.row.as_deref()), (KEY, Some(ROW)));
    }

    #[test]
    fn a_message_ages_from_its_sending() {
        let mut backlogs = Backlogs::default();
        backlogs.add(Bytes::from_static(KEY), ROW);
        assert_eq!(backlogs.oldest().map(|(micros, _)| micros), Some(7));
    }

    #[test]
    fn an_earlier_time_still_appends() {
        let mut backlogs = Backlogs::default();
        backlogs.add(Bytes::from_static(KEY), ROW);
        let next = backlogs.append(&Envelope::read(ROW).unwrap(), 5, MessageNumber(1)).key;
        backlogs.add(next.clone(), ROW);
        assert_eq!(backlogs.before(&next).map(|key| &key[..]), Some(KEY));
        assert_eq!(["b/1", "b/", "b/11"].map(|receiver| backlogs.of(receiver).count()), [2, 0, 0]);

        backlogs.remove(KEY);
        assert_eq!((backlogs.before(&next), backlogs.bytes()), (None, BYTES_MIN));
    }
}

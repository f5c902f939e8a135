//! Log records of a shard: batches of decided commands, in a format that never changes once written. Pure.
//!
//! All numbers are little-endian. A batch is the payload of one log entry:
//!
//! | bytes | field |
//! | --- | --- |
//! | 1 | layout version: 2 for a batch that begins an incarnation of its shard, 3 where a record has metadata, 4 where one has an agenda, 5 with a gap or a record without a key, 6 with [`Keys::OnDisk`], 8 with a group, 9 if it is [ordered](Batch::ordered), else 1 |
//! | 4 | CRC32C of everything after this field |
//! | 8 | decision term: the Raft term in which the owner decided |
//! | 4 | incarnation; only in version 2 |
//! | 8 + 8 | start and end of a [`Gap`], both 0 without one; from version 5 on |
//! | 4 | number of records |
//! | … | the records |
//! | 1 | always 1; only in version 9 |
//!
//! Layout version 7 is a [`Split`]. It has no records, and these fields follow the decision term:
//!
//! | bytes | field |
//! | --- | --- |
//! | 8 | shard time, microseconds since 1970 |
//! | 2 + 2 + 2 | the part that splits: founding number of shards, count, shard |
//! | 2 | the new count |
//! | 2 + n × 2 | the ids of the shards to create, ascending |
//!
//! A record is one decided command:
//!
//! | bytes | field |
//! | --- | --- |
//! | 1 | origin of the idempotency key: 0 client, 1 gateway, 2 none (from version 5 on) |
//! | 8 | creation time of a gateway's key, microseconds since 1970; for a client's, how long it is kept, or 0 for 24 hours |
//! | 16 | scope of the idempotency key: BLAKE3 of principal, kind, id and key, cut to 128 bits |
//! | 16 | fingerprint of the request: BLAKE3 of command, body (canonical since cluster version 19) and preconditions, cut to 128 bits |
//! | 8 | base version: the entity's version before this record |
//! | 8 | time: microseconds since 1970, strictly increasing in a shard |
//! | 1 + n | kind |
//! | 2 + n | id |
//! | 1 | outcome status, see [`Status`] |
//! | 4 + n | reply, JSON; for a refusal, its detail |
//! | 1 + n | reason, the kind's own code of a rejection |
//! | 2 | number of events; each: 1 + n type, 4 + n data, JSON |
//! | 2 + n | metadata, JSON; from version 3 on |
//! | 1 | agenda, from version 4 on: 0 none, 1 rows, 2 rows of a command that is a message |
//! | 2 + 16 + 16 | the shard that sent the message, the number of the one before, its own number |
//! | 4 | number of rows; each: 2 + n key, 1 if it is written and 0 if it is removed, 4 + n content if it is written |
//! | 1 | 1 if the record is in one group with the record before it, else 0; from version 8 on |
//!
//! A command that concerns several entities of a family is a *group* of adjacent records, one for each entity. They are applied
//! together or not at all. One has the command's key and outcome. An entity that was only read has a record without events.

mod agenda;
mod codec;
pub mod metadata;
mod row_sort;
mod sequence;
mod split;
mod system;

use bytes::Bytes;
use smallvec::SmallVec;

use berth_shared::ids::{Term, Version};
use berth_shared::key::EntityKey;
use berth_shared::telemetry::Traceparent;

pub use agenda::{
    Agenda, AgendaChange, Delivery, MessageNumber, Received, agenda_entity, agenda_entity_hash, read_received,
    received_row,
};
pub use berth_shared::protocol::message::KeyOrigin;
pub use berth_types::event::{EventBody, REPLY_BYTES_MAX, SUMMARY, is_tombstone};
pub use codec::Error;
pub use row_sort::{Erasing, RowSort, Splitting};
pub use sequence::SequenceRow;
pub use split::Split;
pub use system::SystemRecord;

/// Records of one log entry, all decided by one owner in one term.
#[derive(Clone, Debug, PartialEq)]
pub struct Batch {
    bytes: Bytes,
    decision_term: Term,
    incarnation: Option<u32>,
    gap: Option<Gap>,
    keys: Keys,
    is_ordered: bool,
    records: Vec<Record>,
    split: Option<Box<Split>>,
    trace: Trace,
}

/// Says how replicas keep the idempotency keys of a batch. The log decides this, so that all replicas switch at the same entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    /// Outcomes are stored by their place in the log, and memory has an index of all keys. Used below cluster version 9.
    InMemory,
    /// Outcomes are stored under their entities ([`crate::store::keys`]), and memory has only filters.
    OnDisk,
}

/// A stretch of a shard's time that no owner has measured on its steady clock: the wall clock has stepped forward, or the shard
/// had no owner. Idempotency keys do not age in it. Both ends are in microseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    pub from_micros: u64,
    pub to_micros: u64,
}

/// Tracing span of a batch, known only on the node that proposed it. Comparisons ignore it.
#[derive(Clone, Copy, Debug, Default)]
struct Trace(Option<Traceparent>);

impl PartialEq for Trace {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// One decided command.
#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    pub key: EntityKey,
    pub request: RequestKey,
    pub base_version: Version,
    pub time_micros: u64,
    pub outcome: Outcome,
    pub events: SmallVec<EventBody, 1>,
    /// A JSON object about the command, such as who sent it; empty if there is none. No decision depends on it.
    pub metadata: Bytes,
    /// `None` for most commands: those that neither send messages nor are one, of kinds without timers.
    pub agenda: Option<Box<Agenda>>,
    /// True if it is in one group with the record before it. Groups need [`Keys::OnDisk`].
    pub is_joined: bool,
}

/// Idempotency key of a request, with a fingerprint of its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestKey {
    pub scope: Scope,
    pub fingerprint: Fingerprint,
    pub origin: KeyOrigin,
}

/// Hash that identifies an idempotency key together with its principal, kind and id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Scope(pub [u8; 16]);

/// Hash of a request's content: requests with the same fingerprint ask for the same thing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint(pub [u8; 16]);

/// Result of a command, returned to the first attempt and to every retry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    pub status: Status,
    /// Reply of the command, JSON; for a refusal, its detail. At most [`REPLY_BYTES_MAX`].
    pub reply: Bytes,
    /// The kind's own code of a rejection; empty otherwise.
    pub reason: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Status {
    /// Accepted, with or without events.
    Accepted = 0,
    /// The entity's kind rejected the command.
    Rejected = 1,
    /// A precondition did not hold. The version is the base version.
    VersionMismatch = 2,
    /// State or reply would have become too large.
    TooLarge = 3,
    /// There is nothing to delete, and never was.
    NotFound = 4,
}

impl Status {
    /// The status stored as `number`.
    pub fn of_number(number: u8) -> Option<Self> {
        [Self::Accepted, Self::Rejected, Self::VersionMismatch, Self::TooLarge, Self::NotFound]
            .into_iter()
            .find(|status| *status as u8 == number)
    }
}

impl Batch {
    /// Encodes `records` once; the same bytes go to disk and to replicas.
    pub fn new(decision_term: Term, records: Vec<Record>) -> Self {
        Self::after_gap(decision_term, None, records)
    }

    /// Like [`Self::new`], for records that follow a gap in the shard's time.
    pub fn after_gap(decision_term: Term, gap: Option<Gap>, records: Vec<Record>) -> Self {
        Self::with_keys(decision_term, Keys::InMemory, gap, records)
    }

    /// Like [`Self::after_gap`], and says how the keys are kept.
    pub fn with_keys(decision_term: Term, keys: Keys, gap: Option<Gap>, records: Vec<Record>) -> Self {
        debug_assert!(keys == Keys::OnDisk || !records.iter().any(|record| record.is_joined));
        Self::encoded(codec::Fields { gap, keys, records, ..codec::Fields::empty(decision_term) })
    }

    /// A batch in which no record is applied after a dropped one of its family. Its keys are [on disk](Keys::OnDisk).
    pub fn ordered(decision_term: Term, gap: Option<Gap>, records: Vec<Record>) -> Self {
        let empty = codec::Fields::empty(decision_term);
        Self::encoded(codec::Fields { gap, keys: Keys::OnDisk, is_ordered: true, records, ..empty })
    }

    /// Returns a batch that is applied like this one, with another gap and other records. A split has neither, so it stays as it is.
    pub fn with_records(&self, gap: Option<Gap>, records: Vec<Record>) -> Self {
        if self.split.is_some() {
            return self.clone();
        }
        if self.is_ordered {
            return Self::ordered(self.decision_term, gap, records);
        }
        Self::with_keys(self.decision_term, self.keys, gap, records)
    }

    /// Starts an incarnation of the shard; see [`crate::recovery`].
    pub fn of_incarnation(decision_term: Term, incarnation: u32) -> Self {
        Self::encoded(codec::Fields { incarnation: Some(incarnation), ..codec::Fields::empty(decision_term) })
    }

    /// Splits the shard. Panics unless the split [is valid](Split::is_valid), because no replica could read it from its log.
    pub fn of_split(decision_term: Term, split: Split) -> Self {
        assert!(split.is_valid(), "{split:?} is not valid");
        Self::encoded(codec::Fields::of_split(decision_term, split))
    }

    fn encoded(fields: codec::Fields) -> Self {
        Self::of(codec::encode(&fields), fields)
    }

    fn of(bytes: Bytes, fields: codec::Fields) -> Self {
        let codec::Fields { decision_term, incarnation, gap, keys, is_ordered, records, split } = fields;
        Self { bytes, decision_term, incarnation, gap, keys, is_ordered, records, split, trace: Trace::default() }
    }

    /// The same batch, as part of this span.
    pub fn traced(self, trace: Option<Traceparent>) -> Self {
        Self { trace: Trace(trace), ..self }
    }

    pub fn trace(&self) -> Option<Traceparent> {
        self.trace.0
    }

    /// Verifies and parses bytes from disk or from a peer. The records share `bytes`.
    pub fn decode(bytes: Bytes) -> Result<Self, Error> {
        let fields = codec::decode(&bytes)?;
        Ok(Self::of(bytes, fields))
    }

    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    pub fn decision_term(&self) -> Term {
        self.decision_term
    }

    /// The incarnation of the shard that starts with this batch, if any.
    pub fn incarnation(&self) -> Option<u32> {
        self.incarnation
    }

    /// The split that this batch is, if any. Such a batch has no records.
    pub fn split(&self) -> Option<&Split> {
        self.split.as_deref()
    }

    /// The gap in the shard's time before these records, if any.
    pub fn gap(&self) -> Option<Gap> {
        self.gap
    }

    pub fn keys(&self) -> Keys {
        self.keys
    }

    /// See [`Self::ordered`].
    pub fn is_ordered(&self) -> bool {
        self.is_ordered
    }

    pub fn records(&self) -> &[Record] {
        &self.records
    }

    /// The records of each command. Most commands have one.
    pub fn groups(&self) -> impl Iterator<Item = &[Record]> {
        self.records.chunk_by(|_, next| next.is_joined)
    }
}

impl Record {
    /// The entity's version after this record.
    pub fn version(&self) -> Version {
        self.base_version + self.events.len() as Version
    }

    /// The message that the command is, if any.
    pub fn received(&self) -> Option<Received> {
        self.agenda.as_ref()?.received
    }

    /// True if the record's outcome is kept under its idempotency key. A message is known by its number instead.
    pub fn has_key(&self) -> bool {
        self.received().is_none() && self.request.origin != KeyOrigin::Internal
    }

    /// True if the record erases its entity.
    pub fn erases(&self) -> bool {
        self.events.last().is_some_and(EventBody::is_erasure)
    }

    /// True if the entity is deleted by this record. A record without events changes nothing.
    pub fn deletes(&self) -> bool {
        self.events.last().is_some_and(|event| is_tombstone(&event.event_type))
    }
}

impl Scope {
    /// Fields are length-prefixed, so that different scopes never hash the same bytes.
    pub fn new(principal: &str, key: &EntityKey, idempotency_key: &str) -> Self {
        Self(digest(&[principal.as_bytes(), key.as_str().as_bytes(), idempotency_key.as_bytes()]))
    }
}

impl Fingerprint {
    /// `precondition` is any encoding that differs for different preconditions.
    pub fn new(command: &str, body: &[u8], precondition: &[u8]) -> Self {
        Self(digest(&[command.as_bytes(), body, precondition]))
    }
}

pub fn digest(fields: &[&[u8]]) -> [u8; 16] {
    // One call with all bytes costs far less than a call for each field.
    let mut short = smallvec::SmallVec::<u8, 256>::new();
    let hash = if fields.iter().map(|field| 8 + field.len()).sum::<usize>() <= short.capacity() {
        for field in fields {
            short.extend((field.len() as u64).to_le_bytes());
            short.extend(*field);
        }
        blake3::hash(&short)
    } else {
        let mut hasher = blake3::Hasher::new();
        for field in fields {
            hasher.update(&(field.len() as u64).to_le_bytes()).update(field);
        }
        hasher.finalize()
    };
    let mut out = [0; 16];
    out.copy_from_slice(&hash.as_bytes()[..16]);
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_and_long_fields_are_hashed_alike() {
        for len in [0, 239, 240, 2000] {
            let field = vec![7; len];
            let whole = [&1_u64.to_le_bytes()[..], b"a", &(len as u64).to_le_bytes(), &field].concat();
            assert_eq!(digest(&[b"a", &field]), blake3::hash(&whole).as_bytes()[..16]);
        }
    }

    #[test]
    fn scopes_do_not_run_together() {
        let key = EntityKey::new("cart", "a").unwrap();
        assert_ne!(Scope::new("p", &key, "1"), Scope::new("", &key, "p1"));
        assert_eq!(Scope::new("p", &key, "1"), Scope::new("p", &key, "1"));
    }
}

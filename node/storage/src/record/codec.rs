//! Codec for batches, in the layout that the parent module documents. Every length is checked.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use smallvec::SmallVec;

use berth_shared::ids::Term;
use berth_shared::key::{self, EntityKey};
use berth_shared::part::PartId;

use super::{
    Agenda, AgendaChange, EventBody, Fingerprint, Gap, KeyOrigin, Keys, MessageNumber, Outcome, Received, Record,
    RequestKey, Scope, Split, Status,
};

const LAYOUT_VERSION: u8 = 1;
/// Has an incarnation.
const LAYOUT_VERSION_WITH_INCARNATION: u8 = 2;
/// Has metadata in each record, and no incarnation.
const LAYOUT_VERSION_WITH_METADATA: u8 = 3;
/// Has metadata and an agenda in each record, and no incarnation.
const LAYOUT_VERSION_WITH_AGENDA: u8 = 4;
/// Like version 4, with a gap, and records may lack a key.
const LAYOUT_VERSION_WITH_GAP: u8 = 5;
/// Like version 5, and its outcomes are stored under their entities.
const LAYOUT_VERSION_WITH_KEYS_ON_DISK: u8 = 6;
/// Has a split instead of records.
const LAYOUT_VERSION_OF_SPLIT: u8 = 7;
/// Like version 6, and records may be joined to groups.
const LAYOUT_VERSION_WITH_GROUPS: u8 = 8;
/// Like version 8, and the batch is ordered.
const LAYOUT_VERSION_ORDERED: u8 = 9;
/// Ends an ordered batch. The checksum does not cover the layout version, which differs from 8 in a single bit.
const ORDERED: u8 = 1;
/// Values of the field that begins a record's agenda.
const NO_AGENDA: u8 = 0;
const AGENDA: u8 = 1;
const AGENDA_OF_MESSAGE: u8 = 2;
/// Far more than a command may have. It bounds the check of a group.
const GROUP_RECORDS_MAX: usize = 256;
/// Version byte and checksum.
const PREFIX_BYTES: usize = 5;

/// Reason why bytes are not a valid batch.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the batch has layout version {0}, and this program knows none after {LAYOUT_VERSION_ORDERED}")]
    LayoutVersion(u8),
    #[error("the batch's checksum is wrong")]
    Checksum,
    #[error("the batch ends in the middle of {0}")]
    Short(&'static str),
    #[error("the batch has bytes after its last record")]
    TrailingBytes,
    #[error("{0} is not valid")]
    Field(&'static str),
    #[error("a record's entity key is not valid: {0}")]
    Key(#[from] key::Error),
}

/// Parsed content of a batch.
pub(super) struct Fields {
    pub(super) decision_term: Term,
    pub(super) incarnation: Option<u32>,
    pub(super) gap: Option<Gap>,
    pub(super) keys: Keys,
    pub(super) is_ordered: bool,
    pub(super) records: Vec<Record>,
    pub(super) split: Option<Box<Split>>,
}

impl Fields {
    pub(super) fn of_split(decision_term: Term, split: Split) -> Self {
        Self { split: Some(Box::new(split)), ..Self::empty(decision_term) }
    }

    pub(super) fn empty(decision_term: Term) -> Self {
        Self {
            decision_term,
            incarnation: None,
            gap: None,
            keys: Keys::InMemory,
            is_ordered: false,
            records: Vec::new(),
            split: None,
        }
    }
}

/// Takes the lowest layout that holds the fields, so that an old batch keeps its layout when the archive redacts it.
pub(super) fn encode(fields: &Fields) -> Bytes {
    let &Fields { decision_term, incarnation, gap, keys, is_ordered, ref records, ref split } = fields;
    let mut out = BytesMut::with_capacity(PREFIX_BYTES + 32 + records.iter().map(encoded_len).sum::<usize>());
    let has_groups = is_ordered || (keys == Keys::OnDisk && records.iter().any(|record| record.is_joined));
    let has_gap = keys == Keys::OnDisk
        || gap.is_some()
        || records.iter().any(|record| record.request.origin == KeyOrigin::Internal);
    let has_agenda = has_gap || records.iter().any(|record| record.agenda.is_some());
    let has_metadata = has_agenda || records.iter().any(|record| !record.metadata.is_empty());
    out.put_u8(match incarnation {
        Some(_) => LAYOUT_VERSION_WITH_INCARNATION,
        None if split.is_some() => LAYOUT_VERSION_OF_SPLIT,
        None if is_ordered => LAYOUT_VERSION_ORDERED,
        None if has_groups => LAYOUT_VERSION_WITH_GROUPS,
        None if keys == Keys::OnDisk => LAYOUT_VERSION_WITH_KEYS_ON_DISK,
        None if has_gap => LAYOUT_VERSION_WITH_GAP,
        None if has_agenda => LAYOUT_VERSION_WITH_AGENDA,
        None if has_metadata => LAYOUT_VERSION_WITH_METADATA,
        None => LAYOUT_VERSION,
    });
    out.put_u32_le(0);
    out.put_u64_le(decision_term);
    if let Some(split) = split {
        split.encode(&mut out);
        return seal(out);
    }
    if let Some(incarnation) = incarnation {
        out.put_u32_le(incarnation);
    }
    if has_gap {
        out.put_u64_le(gap.map_or(0, |gap| gap.from_micros));
        out.put_u64_le(gap.map_or(0, |gap| gap.to_micros));
    }
    out.put_u32_le(records.len() as u32);
    for record in records {
        encode_record(&mut out, record);
        if has_metadata {
            out.put_u16_le(record.metadata.len() as u16);
            out.put_slice(&record.metadata);
        }
        if has_agenda {
            encode_agenda(&mut out, record.agenda.as_deref());
        }
        if has_groups {
            out.put_u8(u8::from(record.is_joined));
        }
    }
    if is_ordered {
        out.put_u8(ORDERED);
    }
    seal(out)
}

fn seal(mut out: BytesMut) -> Bytes {
    let checksum = crc32c::crc32c(&out[PREFIX_BYTES..]);
    out[1..PREFIX_BYTES].copy_from_slice(&checksum.to_le_bytes());
    out.freeze()
}

fn encoded_len(record: &Record) -> usize {
    let events: usize = record.events.iter().map(|e| 5 + e.event_type.len() + e.data.len()).sum();
    let rows = record.agenda.iter().flat_map(|agenda| &agenda.rows);
    let agenda: usize = rows.map(|change| 7 + change.key.len() + change.row.as_ref().map_or(0, Bytes::len)).sum();
    let metadata = 2 + record.metadata.len() + agenda;
    68 + record.key.as_str().len() + record.outcome.reply.len() + record.outcome.reason.len() + events + metadata
}

fn encode_record(out: &mut BytesMut, record: &Record) {
    let (origin, created) = match record.request.origin {
        KeyOrigin::Client => (0, 0),
        KeyOrigin::ClientFor { micros } => (0, micros),
        KeyOrigin::Gateway { created_micros } => (1, created_micros),
        KeyOrigin::Internal => (2, 0),
    };
    out.put_u8(origin);
    out.put_u64_le(created);
    out.put_slice(&record.request.scope.0);
    out.put_slice(&record.request.fingerprint.0);
    out.put_u64_le(record.base_version);
    out.put_u64_le(record.time_micros);
    out.put_u8(record.key.kind().len() as u8);
    out.put_slice(record.key.kind().as_bytes());
    out.put_u16_le(record.key.id().len() as u16);
    out.put_slice(record.key.id().as_bytes());
    out.put_u8(record.outcome.status as u8);
    out.put_u32_le(record.outcome.reply.len() as u32);
    out.put_slice(&record.outcome.reply);
    out.put_u8(record.outcome.reason.len() as u8);
    out.put_slice(&record.outcome.reason);
    out.put_u16_le(record.events.len() as u16);
    for event in &record.events {
        out.put_u8(event.event_type.len() as u8);
        out.put_slice(&event.event_type);
        out.put_u32_le(event.data.len() as u32);
        out.put_slice(&event.data);
    }
}

fn encode_agenda(out: &mut BytesMut, agenda: Option<&Agenda>) {
    let Some(agenda) = agenda else { return out.put_u8(NO_AGENDA) };
    match agenda.received {
        Some(Received { from, previous, number }) => {
            out.put_u8(AGENDA_OF_MESSAGE);
            out.put_u16_le(from.0);
            out.put_u128_le(previous.0);
            out.put_u128_le(number.0);
        }
        None => out.put_u8(AGENDA),
    }
    out.put_u32_le(agenda.rows.len() as u32);
    for AgendaChange { key, row } in &agenda.rows {
        out.put_u16_le(key.len() as u16);
        out.put_slice(key);
        out.put_u8(u8::from(row.is_some()));
        if let Some(row) = row {
            out.put_u32_le(row.len() as u32);
            out.put_slice(row);
        }
    }
}

fn decode_agenda(input: &mut Bytes) -> Result<Option<Box<Agenda>>, Error> {
    let received = match u8::from_le_bytes(array(input, "an agenda")?) {
        NO_AGENDA => return Ok(None),
        AGENDA => None,
        AGENDA_OF_MESSAGE => {
            let mut fields = take(input, 34, "a message's number")?;
            let from = PartId(fields.get_u16_le());
            let (previous, number) = (MessageNumber(fields.get_u128_le()), MessageNumber(fields.get_u128_le()));
            Some(Received { from, previous, number })
        }
        _ => return Err(Error::Field("an agenda")),
    };
    let count = u32::from_le_bytes(array(input, "an agenda")?) as usize;
    let mut rows = Vec::with_capacity(count.min(input.len() / 3 + 1));
    for _ in 0..count {
        let key_len = u16::from_le_bytes(array(input, "an agenda's key")?) as usize;
        let key = take(input, key_len, "an agenda's key")?;
        let row = match u8::from_le_bytes(array(input, "an agenda's row")?) {
            0 => None,
            1 => Some(take_u32_sized(input, "an agenda's row")?),
            _ => return Err(Error::Field("an agenda's row")),
        };
        rows.push(AgendaChange { key, row });
    }
    Ok(Some(Box::new(Agenda { received, rows })))
}

pub(super) fn decode(bytes: &Bytes) -> Result<Fields, Error> {
    let mut input = bytes.clone();
    let version = u8::from_le_bytes(array(&mut input, "its version")?);
    if !(LAYOUT_VERSION..=LAYOUT_VERSION_ORDERED).contains(&version) {
        return Err(Error::LayoutVersion(version));
    }
    let checksum = u32::from_le_bytes(array(&mut input, "its checksum")?);
    if crc32c::crc32c(&input) != checksum {
        return Err(Error::Checksum);
    }
    let decision_term = u64::from_le_bytes(array(&mut input, "its term")?);
    if version == LAYOUT_VERSION_OF_SPLIT {
        let fields = Fields::of_split(decision_term, Split::decode(&mut input)?);
        return if input.has_remaining() { Err(Error::TrailingBytes) } else { Ok(fields) };
    }
    let incarnation = match version {
        LAYOUT_VERSION_WITH_INCARNATION => Some(u32::from_le_bytes(array(&mut input, "its incarnation")?)),
        _ => None,
    };
    let gap = if version >= LAYOUT_VERSION_WITH_GAP { decode_gap(&mut input)? } else { None };
    let count = u32::from_le_bytes(array(&mut input, "its record count")?) as usize;
    // Capacity for no more records than the input can hold, whatever the count says.
    let mut records = Vec::with_capacity(count.min(input.len() / 68 + 1));
    for _ in 0..count {
        let mut record = decode_record(&mut input, version)?;
        if version >= LAYOUT_VERSION_WITH_METADATA {
            let len = u16::from_le_bytes(array(&mut input, "metadata")?) as usize;
            record.metadata = take(&mut input, len, "metadata")?;
        }
        if version >= LAYOUT_VERSION_WITH_AGENDA {
            record.agenda = decode_agenda(&mut input)?;
        }
        if version >= LAYOUT_VERSION_WITH_GROUPS {
            record.is_joined = decode_joint(&mut input, &records, &record)?;
        }
        records.push(record);
    }

    let is_ordered = version == LAYOUT_VERSION_ORDERED;
    if is_ordered && array(&mut input, "its order")? != [ORDERED] {
        return Err(Error::Field("its order"));
    }
    if input.has_remaining() {
        Err(Error::TrailingBytes)
    } else {
        let keys = if version >= LAYOUT_VERSION_WITH_KEYS_ON_DISK { Keys::OnDisk } else { Keys::InMemory };
        Ok(Fields { decision_term, incarnation, gap, keys, is_ordered, records, split: None })
    }
}

/// Replicas check all records of a group before they apply one, so no entity may have two.
fn decode_joint(input: &mut Bytes, before: &[Record], record: &Record) -> Result<bool, Error> {
    let group = || before.iter().rposition(|earlier| !earlier.is_joined).map(|first| &before[first..]);
    let has_room = |group: &[Record]| group.len() < GROUP_RECORDS_MAX && group.iter().all(|one| one.key != record.key);
    match u8::from_le_bytes(array(input, "a group")?) {
        0 => Ok(false),
        1 if group().is_some_and(has_room) => Ok(true),
        _ => Err(Error::Field("a group")),
    }
}

fn decode_gap(input: &mut Bytes) -> Result<Option<Gap>, Error> {
    let mut fields = take(input, 16, "a gap")?;
    match (fields.get_u64_le(), fields.get_u64_le()) {
        (0, 0) => Ok(None),
        (from_micros, to_micros) if from_micros < to_micros => Ok(Some(Gap { from_micros, to_micros })),
        _ => Err(Error::Field("a gap")),
    }
}

fn decode_record(input: &mut Bytes, version: u8) -> Result<Record, Error> {
    let origin = u8::from_le_bytes(array(input, "an origin")?);
    let created_micros = u64::from_le_bytes(array(input, "an origin")?);
    let origin = match origin {
        0 if created_micros == 0 => KeyOrigin::Client,
        0 => KeyOrigin::ClientFor { micros: created_micros },
        1 => KeyOrigin::Gateway { created_micros },
        2 if version >= LAYOUT_VERSION_WITH_GAP => KeyOrigin::Internal,
        _ => return Err(Error::Field("an origin")),
    };
    let (scope, fingerprint) = (array(input, "a scope")?, array(input, "a fingerprint")?);
    let base_version = u64::from_le_bytes(array(input, "a version")?);
    let time_micros = u64::from_le_bytes(array(input, "a time")?);
    let kind = take_u8_sized(input, "a kind")?;
    let id_len = u16::from_le_bytes(array(input, "an id")?) as usize;
    let id = take(input, id_len, "an id")?;
    let status = Status::of_number(u8::from_le_bytes(array(input, "a status")?)).ok_or(Error::Field("a status"))?;
    let reply = take_u32_sized(input, "a reply")?;
    let reason = take_u8_sized(input, "a reason")?;
    let event_count = u16::from_le_bytes(array(input, "an event count")?);
    if base_version.checked_add(event_count.into()).is_none() {
        return Err(Error::Field("a version"));
    }
    let mut events = SmallVec::new();
    for _ in 0..event_count {
        let event_type = take_u8_sized(input, "an event type")?;
        let data = take_u32_sized(input, "an event")?;
        events.push(EventBody { event_type, data });
    }
    let kind = std::str::from_utf8(&kind).map_err(|_| Error::Field("a kind"))?;
    let id = std::str::from_utf8(&id).map_err(|_| Error::Field("an id"))?;
    Ok(Record {
        key: EntityKey::new(kind, id)?,
        request: RequestKey { scope: Scope(scope), fingerprint: Fingerprint(fingerprint), origin },
        base_version,
        time_micros,
        outcome: Outcome { status, reply, reason },
        events,
        metadata: Bytes::new(),
        agenda: None,
        is_joined: false,
    })
}

fn take(input: &mut Bytes, len: usize, what: &'static str) -> Result<Bytes, Error> {
    if input.len() < len { Err(Error::Short(what)) } else { Ok(input.split_to(len)) }
}

/// Cheaper than [`take`], which shares the bytes.
fn array<const N: usize>(input: &mut Bytes, what: &'static str) -> Result<[u8; N], Error> {
    let Some(&bytes) = input.first_chunk() else { return Err(Error::Short(what)) };
    input.advance(N);
    Ok(bytes)
}

fn take_u8_sized(input: &mut Bytes, what: &'static str) -> Result<Bytes, Error> {
    let len = take(input, 1, what)?.get_u8() as usize;
    take(input, len, what)
}

fn take_u32_sized(input: &mut Bytes, what: &'static str) -> Result<Bytes, Error> {
    let len = take(input, 4, what)?.get_u32_le() as usize;
    take(input, len, what)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use berth_shared::ids::ShardId;
    use berth_shared::part::Part;

    use super::*;
    use crate::record::Batch;

    fn sample() -> Vec<Record> {
        vec![
            Record {
                key: EntityKey::new("cart", "alice").unwrap(),
                request: RequestKey {
                    scope: Scope([1; 16]),
                    fingerprint: Fingerprint([2; 16]),
                    origin: KeyOrigin::Gateway { created_micros: 77 },
                },
                base_version: 4,
                time_micros: 1_767_225_600_000_001,
                outcome: Outcome { status: Status::Accepted, reply: Bytes::from_static(b"null"), reason: Bytes::new() },
                events: SmallVec::from([EventBody {
                    event_type: Bytes::from_static(b"item-added"),
                    data: Bytes::from_static(br#"{"sku":"x","quantity":1,"unitPriceCents":5}"#),
                }]),
                metadata: Bytes::new(),
                agenda: None,
                is_joined: false,
            },
            Record {
                key: EntityKey::new("account", "ü").unwrap(),
                request: RequestKey {
                    scope: Scope([3; 16]),
                    fingerprint: Fingerprint([4; 16]),
                    origin: KeyOrigin::Client,
                },
                base_version: 9,
                time_micros: 1_767_225_600_000_002,
                outcome: Outcome {
                    status: Status::Rejected,
                    reply: Bytes::from_static(b"too little"),
                    reason: Bytes::from_static(b"insufficient-funds"),
                },
                events: SmallVec::new(),
                metadata: Bytes::new(),
                agenda: None,
                is_joined: false,
            },
        ]
    }

    /// The same with metadata in one of them.
    fn sample_with_metadata() -> Vec<Record> {
        let mut records = sample();
        records[0].metadata = Bytes::from_static(br#"{"principal":"key:shop"}"#);
        records
    }

    /// Stored once by layout version 1 and never regenerated: old journals must stay readable.
    const SAMPLE_V1: &str = include_str!("samples/batch-v1.hex");
    const SAMPLE_V2: &str = include_str!("samples/batch-v2.hex");
    const SAMPLE_V3: &str = include_str!("samples/batch-v3.hex");

    /// The same of version 4.
    const SAMPLE_V4: &str = include_str!("samples/batch-v4.hex");

    /// A message that sends another one, and a record without an agenda.
    fn sample_with_agenda() -> Vec<Record> {
        let mut records = sample_with_metadata();
        let row = |row: Option<&'static str>| AgendaChange { key: "\u{3}\0\u{7}key".into(), row: row.map(Bytes::from) };
        let received = Received { from: PartId(258), previous: MessageNumber(5), number: MessageNumber::new(1, 77, 2) };
        let rows = vec![row(Some(r#"{"to":"account/a"}"#)), row(None)];
        records[0].agenda = Some(Box::new(Agenda { received: Some(received), rows }));
        records
    }

    fn from_hex(text: &str) -> Bytes {
        let digits: Vec<u8> = text.bytes().filter(u8::is_ascii_hexdigit).collect();
        let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
        digits.chunks(2).map(byte).collect::<Vec<u8>>().into()
    }

    #[test]
    fn the_lifetime_of_a_key_is_a_part_of_its_record() {
        let mut records = sample();
        records[1].request.origin = KeyOrigin::ClientFor { micros: 600_000_000 };
        let batch = Batch::new(7, records);
        assert_eq!(Batch::decode(batch.bytes().clone()).unwrap(), batch);
    }

    #[test]
    fn a_batch_written_by_layout_version_1_reads_the_same() {
        let batch = Batch::decode(from_hex(SAMPLE_V1)).unwrap();
        assert_eq!(batch.decision_term(), 7);
        assert_eq!(batch.records(), sample());
        assert_eq!(Batch::new(7, sample()).bytes(), batch.bytes(), "and is still written the same");
    }

    #[test]
    fn a_batch_that_begins_an_incarnation_reads_the_same_and_is_still_written_the_same() {
        let batch = Batch::decode(from_hex(SAMPLE_V2)).unwrap();
        assert_eq!((batch.decision_term(), batch.incarnation(), batch.records().len()), (7, Some(258), 0));
        assert_eq!(Batch::of_incarnation(7, 258).bytes(), batch.bytes());
        assert_eq!(Batch::new(7, sample()).incarnation(), None);
    }

    #[test]
    fn a_batch_with_metadata_reads_the_same_and_is_still_written_the_same() {
        let batch = Batch::decode(from_hex(SAMPLE_V3)).unwrap();
        assert_eq!((batch.decision_term(), batch.incarnation()), (7, None));
        assert_eq!(batch.records(), sample_with_metadata());
        assert_eq!(Batch::new(7, sample_with_metadata()).bytes(), batch.bytes());
    }

    #[test]
    fn a_batch_with_an_agenda_reads_the_same_and_is_still_written_the_same() {
        let written = Batch::new(7, sample_with_agenda());
        assert_eq!(Batch::decode(written.bytes().clone()).unwrap(), written);
        assert_eq!(from_hex(SAMPLE_V4), *written.bytes(), "{}", hex(written.bytes()));
        assert_eq!(Batch::decode(from_hex(SAMPLE_V4)).unwrap().records(), sample_with_agenda());
    }

    fn sample_after_gap() -> Batch {
        let mut records = sample_with_agenda();
        records[0].request.origin = KeyOrigin::Internal;
        Batch::after_gap(7, Some(Gap { from_micros: 258, to_micros: 772 }), records)
    }

    #[test]
    fn a_batch_with_a_gap_reads_the_same_and_is_still_written_the_same() {
        let (written, stored) = (sample_after_gap(), from_hex(include_str!("samples/batch-v5.hex")));
        assert_eq!(stored, *written.bytes(), "{}", hex(written.bytes()));
        assert_eq!(Batch::decode(stored).unwrap(), written);
    }

    fn sample_with_keys_on_disk() -> Batch {
        let batch = sample_after_gap();
        Batch::with_keys(7, Keys::OnDisk, batch.gap(), batch.records().to_vec())
    }

    #[test]
    fn a_batch_with_keys_on_disk_reads_the_same_and_is_still_written_the_same() {
        let written = sample_with_keys_on_disk();
        let stored = from_hex(include_str!("samples/batch-v6.hex"));
        assert_eq!(stored, *written.bytes(), "{}", hex(written.bytes()));
        assert_eq!(Batch::decode(stored).unwrap(), written);
        assert_eq!(written.with_records(None, sample()).bytes()[0], 6);
    }

    fn sample_with_group() -> Batch {
        let batch = sample_with_keys_on_disk();
        let mut records = batch.records().to_vec();
        records[1].is_joined = true;
        batch.with_records(batch.gap(), records)
    }

    #[test]
    fn a_batch_with_a_group_reads_the_same_and_is_still_written_the_same() {
        let (written, stored) = (sample_with_group(), from_hex(include_str!("samples/batch-v8.hex")));
        assert_eq!(stored, *written.bytes(), "{}", hex(written.bytes()));
        assert_eq!(Batch::decode(stored).unwrap(), written);
        assert_eq!((written.groups().count(), sample_with_keys_on_disk().groups().count()), (1, 2));
    }

    #[test]
    fn an_ordered_batch_reads_the_same_and_stays_ordered() {
        let grouped = sample_with_group();
        let written = Batch::ordered(7, grouped.gap(), grouped.records().to_vec());
        let stored = from_hex(include_str!("samples/batch-v9.hex"));
        assert_eq!(stored, *written.bytes(), "{}", hex(written.bytes()));

        let read = Batch::decode(stored).unwrap();
        assert_eq!(read, written);
        assert!(read.with_records(None, sample()).is_ordered() && !grouped.is_ordered());
    }

    #[test]
    fn an_impossible_group_is_refused() {
        let [first, second] = sample_with_group().records().to_vec().try_into().unwrap();
        for records in [vec![second.clone()], vec![first, second.clone(), second]] {
            let refused = Batch::decode(Batch::with_keys(7, Keys::OnDisk, None, records).bytes().clone());
            assert!(matches!(refused, Err(Error::Field("a group"))), "{refused:?}");
        }
    }

    #[test]
    fn a_split_reads_the_same_and_is_still_written_the_same() {
        let (part, create) = (Part::new(6, 12, ShardId(7)).unwrap(), vec![ShardId(19), ShardId(43)]);
        let split = Split { time_micros: 1_767_225_600_000_001, part, count: 48, create };
        let batch = Batch::decode(from_hex(include_str!("samples/batch-v7.hex"))).unwrap();
        assert_eq!((batch.decision_term(), batch.split(), batch.records().len()), (7, Some(&split), 0));
        assert_eq!(Batch::of_split(7, split).bytes(), batch.bytes());
        assert_eq!(batch.with_records(None, Vec::new()), batch, "a redaction keeps it");
    }

    #[test]
    fn an_impossible_split_is_refused() {
        let part = Part::new(6, 12, ShardId(7)).unwrap();
        let cases: [(u16, &[u16]); 8] =
            [(12, &[]), (6, &[]), (36, &[19]), (24, &[7]), (24, &[13]), (24, &[31]), (48, &[19, 19]), (48, &[43, 19])];
        for (count, create) in cases {
            let split = Split { time_micros: 1, part, count, create: create.iter().copied().map(ShardId).collect() };
            let refused = Batch::decode(encode(&Fields::of_split(7, split)));
            assert!(matches!(refused, Err(Error::Field("a split"))), "{count} {create:?}: {refused:?}");
        }
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn a_record_whose_events_have_no_versions_left_is_refused() {
        let [mut record, _] = sample().try_into().unwrap();
        record.base_version = u64::MAX - 1;
        assert_eq!(
            Batch::decode(Batch::new(7, vec![record.clone()]).bytes().clone()).unwrap().records()[0].version(),
            u64::MAX
        );
        record.base_version = u64::MAX;
        let refused = Batch::decode(Batch::new(7, vec![record]).bytes().clone());
        assert!(matches!(refused, Err(Error::Field("a version"))), "{refused:?}");
    }

    #[test]
    fn every_flipped_bit_is_noticed() {
        let of_records = [sample(), sample_with_metadata(), sample_with_agenda()].map(|records| Batch::new(7, records));
        for batch in of_records.into_iter().chain([
            Batch::of_incarnation(7, 258),
            sample_after_gap(),
            sample_with_keys_on_disk(),
            sample_with_group(),
            Batch::ordered(7, None, sample()),
        ]) {
            let bytes = batch.bytes().to_vec();
            for bit in 0..bytes.len() * 8 {
                let mut damaged = bytes.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                assert!(Batch::decode(damaged.into()).is_err(), "bit {bit}");
            }
        }
    }

    #[test]
    fn every_cut_is_noticed() {
        let of_records = [sample(), sample_with_metadata(), sample_with_agenda()].map(|records| Batch::new(7, records));
        for batch in of_records.into_iter().chain([
            Batch::of_incarnation(7, 258),
            sample_after_gap(),
            sample_with_keys_on_disk(),
            sample_with_group(),
        ]) {
            let bytes = batch.bytes();
            for len in 0..bytes.len() {
                assert!(Batch::decode(bytes.slice(..len)).is_err(), "{len} bytes");
            }
        }
    }

    proptest! {
        #[test]
        fn hostile_bytes_never_panic(version in 1_u8..=9, body in proptest::collection::vec(any::<u8>(), 0..300)) {
            let mut bytes = vec![version];
            bytes.extend(crc32c::crc32c(&body).to_le_bytes());
            bytes.extend(body);
            let _ = Batch::decode(bytes.into());
        }
    }
}

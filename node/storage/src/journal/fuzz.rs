//! Fuzz entry points for journal files; see `loadtests/fuzz`. They panic when an invariant is violated.

use bytes::Bytes;

use berth_shared::ids::ShardId;

use super::Payload;
use super::end::End;
use super::import::layout as before;
use super::layout::{self, Header, RowKind, Rows};
use crate::checked_json;
use crate::record::Batch;

const SEQUENCE: u64 = 7;

/// Parses a log batch, a row of an earlier release's journal, a batch of records, and the small files beside the journal: as they
/// are, and with valid checksums.
pub fn record(data: &[u8]) {
    records(data);
    log_batch(data);
    legacy_row(data);
    small_files(data);
    let Some((layout_version, rest)) = data.split_first() else { return };
    let sealed = [&[*layout_version][..], &crc32c::crc32c(rest).to_le_bytes(), rest].concat();
    records(&sealed);
    // As the payload of a row, whose header has version, checksum, shard, term, index and kind.
    let mut whole = [&[1, 0, 0, 0, 0][..], &[3, 0], &[5; 16], &[1], &sealed[..]].concat();
    before::move_row(&mut whole, SEQUENCE);
    legacy_row(&whole);
    let mut whole = [&[*layout_version, 0, 0, 0, 0][..], rest].concat();
    before::move_row(&mut whole, SEQUENCE);
    legacy_row(&whole);
    let mut whole = [&[*layout_version, 0, 0, 0, 0][..], rest].concat();
    before::seal(&mut whole, &3_u16.to_le_bytes());
    if let Ok(metadata) = before::read_metadata(ShardId(3), &whole) {
        let again = before::write_metadata(ShardId(3), &metadata);
        let read = before::read_metadata(ShardId(3), &again);
        // Fields without their flag are not written, and the vote is committed only if there is one.
        assert_eq!(read.ok(), Some(metadata));
        assert!(before::read_metadata(ShardId(4), &again).is_err(), "it belongs to one shard");
    }
    log_rows(data);
}

fn small_files(data: &[u8]) {
    let sealed = [&crc32c::crc32c(data).to_le_bytes(), data].concat();
    assert_eq!(End::decode(&sealed).is_some(), data.len() == 16, "the record of the end has two numbers");
    let _ = (End::decode(data), checked_json::decode::<serde_json::Value>(data));

    let text = String::from_utf8_lossy(data);
    let file = checked_json::encode(&serde_json::json!({ "text": text })).expect("a text can be encoded");
    let read = |bytes: &[u8]| checked_json::decode::<serde_json::Value>(bytes).ok();
    assert!(read(&file).is_some_and(|value| value["text"] == *text));
    let cut = usize::from(data.first().copied().unwrap_or_default()) % file.len();
    assert_eq!(read(&file[..cut]), None, "a shortened file is refused");
    read(&[&file[..cut], data].concat());
}

/// Parses a batch as it is. Its checksums are hardly ever valid, so this is about lengths.
fn log_batch(data: &[u8]) {
    let Ok(batch) = layout::read_batch(data) else { return };
    let mut rows = Rows::new();
    for (_, row) in batch.rows() {
        // Copied verbatim, whatever its kind and flags.
        rows.push_raw(row);
    }
    assert_eq!(rows.seal(batch.header), data[..batch.len()], "a batch has one spelling");
}

/// Parses rows with valid checksums. For each, two bytes are the payload length, and 19 the rest of its header.
fn log_rows(mut data: &[u8]) {
    let mut rows = Rows::new();
    while let Some((header, rest)) = data.split_at_checked(21) {
        let payload = usize::from(u16::from_le_bytes([header[0], header[1]])).min(rest.len());
        let length = (payload as u32).to_le_bytes();
        rows.push_raw(&[&[0; 4], &length[..], &header[2..], &rest[..payload]].concat());
        data = &rest[payload..];
    }
    let header = Header { is_first: true, log: 5, number: 9, needed: 8, whole: (2, 9) };
    let bytes = rows.seal(header);
    let batch = layout::read_batch(&bytes).expect("a sealed batch is valid");
    assert_eq!((batch.header, batch.len()), (header, bytes.len()));
    for (_, row) in batch.rows() {
        log_row(row);
    }
}

fn log_row(row: &[u8]) {
    let Ok(header) = layout::read_row_header(row) else {
        assert!(layout::read_entry(row).is_err(), "without a header there is no entry");
        return;
    };
    let mut again = Rows::new();
    match header.kind {
        RowKind::State => match layout::read_state(row) {
            Ok(state) => again.push_state(header.shard, &state),
            Err(_) => return,
        },
        RowKind::Copy | RowKind::Entry => match layout::read_entry(row) {
            Ok((shard, entry)) => {
                assert_eq!((shard, entry.log_id), (header.shard, header.log_id));
                let mut plain = Rows::new();
                plain.push_entry(shard, &entry);
                let plain = plain.seal(Header { is_first: false, log: 0, number: 0, needed: 0, whole: (0, 0) });
                let plain = &plain[layout::HEADER_BYTES..];
                if header.kind == RowKind::Copy {
                    again.push_copy(plain)
                } else {
                    again.push_raw(plain)
                };
            }
            Err(_) => return,
        },
    }
    let again = again.seal(Header { is_first: false, log: 0, number: 0, needed: 0, whole: (0, 0) });
    assert_eq!(&again[layout::HEADER_BYTES..], row, "a row has one spelling");
}

fn legacy_row(data: &[u8]) {
    let header = before::read_header(SEQUENCE, data);
    let Ok((shard, entry)) = before::read_row(SEQUENCE, data) else { return };
    let header = header.expect("a row that can be read has a header");
    assert_eq!((header.shard, header.log_id), (shard, entry.log_id));
    if let Payload::Batch(batch) = &entry.payload {
        assert_eq!(&batch.bytes()[..], &data[data.len() - batch.bytes().len()..]);
    }
    let mut again = vec![0; before::row_len(&entry)];
    before::write_row(&mut again, SEQUENCE, shard, &entry);
    assert_eq!(again, data, "a row has one spelling");
    assert!(before::read_row(SEQUENCE + 1, data).is_err(), "it belongs under one key");
}

fn records(data: &[u8]) {
    let Ok(batch) = Batch::decode(Bytes::copy_from_slice(data)) else { return };
    if let Some(split) = batch.split() {
        assert_eq!(Batch::of_split(batch.decision_term(), split.clone()), batch, "a split has one spelling");
        assert_eq!(split.uppers().count(), split.create.len());
    }
    let again = match (batch.incarnation(), batch.records()) {
        (None, records) => batch.with_records(batch.gap(), records.to_vec()),
        (Some(incarnation), []) => Batch::of_incarnation(batch.decision_term(), incarnation),
        (Some(_), _) => return,
    };
    let read = Batch::decode(again.bytes().clone()).expect("what was written can be read");
    assert_eq!((read.decision_term(), read.records()), (batch.decision_term(), batch.records()));
    for record in batch.records() {
        let _ = (record.version(), record.deletes());
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_corpus_holds() {
        berth_testkit_base::replay("journal_record", super::record);
    }
}

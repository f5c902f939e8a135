//! Writes idempotency keys to the file's table `keys`. Blocking; part of a layer's transaction.
//!
//! The keys of a segment are adjacent, and a layer has them in order. A busy node holds whole segments in memory, so it writes most
//! of its keys as [runs](file::write_run).

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Error;
use super::file::{self, Written};
use super::keys::SegmentId;
use super::layout;
use super::place::Place;
use super::tables::Table;

type Opened<'t> = redb::Table<'t, file::Bytes, file::Bytes>;
/// A key without its prefix, and its fields; `None` if the row is removed.
type Row<'a> = (&'a Bytes, &'a Option<Bytes>);

pub(super) fn write(
    table: &mut Opened<'_>,
    written: &mut Written,
    place: Place,
    rows: &BTreeMap<Bytes, Option<Bytes>>,
) -> Result<(), Error> {
    let encode = |(key, row): &Row<'_>| {
        let key = place.key(Table::Key, key);
        let row = row.as_ref().map_or_default(|row| layout::encode_plain(Table::Key, &key, row));
        (key, row)
    };

    let rows: Vec<Row<'_>> = rows.iter().collect();
    for run in rows.chunk_by(|one, next| SegmentId::of_key(one.0) == SegmentId::of_key(next.0)) {
        let encoded: Vec<(Vec<u8>, Vec<u8>)> = run.iter().map(encode).collect();
        let run: Vec<(&[u8], &[u8])> = encoded.iter().map(|(key, row)| (key.as_slice(), row.as_slice())).collect();
        file::write_run(table, written, &run)?;
    }
    Ok(())
}

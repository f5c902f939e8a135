//! Writes idempotency keys to the file's table `keys`. Blocking; part of a layer's transaction.
//!
//! The keys of a segment are adjacent, and a layer has them in order. So if the file has no row between them, a cursor builds their
//! pages in one pass. That takes no search per row, and fills each page. A busy node holds whole segments in memory, and writes most of
//! its keys in this way.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use redb::ReadableTable;

use super::Error;
use super::background::touched;
use super::file::{self, Written};
use super::keys::SegmentId;
use super::layout;
use super::place::Place;
use super::tables::Table;

/// Fewer rows are not worth a cursor, which rebuilds the pages at both ends.
const RUN_ROWS_MIN: usize = 16;

type Opened<'t> = redb::Table<'t, file::Bytes, file::Bytes>;
/// A key without its prefix, and its fields; `None` if the row is removed.
type Row<'a> = (&'a Bytes, &'a Option<Bytes>);

pub(super) fn write(
    table: &mut Opened<'_>,
    written: &mut Written,
    place: Place,
    rows: &BTreeMap<Bytes, Option<Bytes>>,
) -> Result<(), Error> {
    let rows: Vec<Row<'_>> = rows.iter().collect();
    for run in rows.chunk_by(|one, next| SegmentId::of_key(one.0) == SegmentId::of_key(next.0)) {
        let [first, last] = [0, run.len() - 1].map(|at| place.key(Table::Key, run[at].0));
        let encoded = run.iter().map(|(key, row)| {
            let key = place.key(Table::Key, key);
            (row.as_ref().map(|row| layout::encode_plain(Table::Key, &key, row)), key)
        });
        if run.len() >= RUN_ROWS_MIN && table.range::<&[u8]>(first.as_slice()..=last.as_slice())?.next().is_none() {
            let mut cursor = table.lower_bound_mut(Bound::Included(first.as_slice()))?;
            for (row, key) in encoded.filter_map(|(row, key)| Some((row?, key))) {
                cursor.insert_before(key.as_slice(), row.as_slice()).map_err(redb::Error::from)?;
                touched::note(Table::Key.name(), &key, Some(row.len()));
                written.rows += 1;
                written.bytes += (key.len() + row.len()) as u64;
            }
            cursor.close()?;
            continue;
        }
        for (row, key) in encoded {
            match row {
                Some(row) => file::insert(table, written, &key, &row)?,
                None => file::remove(table, written, &key)?,
            }
        }
    }
    Ok(())
}

//! Keeps the heads of deleted entities apart, so that a listing does not read them. Blocking; callers decide when.
//!
//! Such a head is a row of the table `deleted`, with the key and the bytes that it would have in
//! `entities`. Each entity has its head in one of the two, and a snapshot sends both as `entities`.
//!
//! The files of releases before 0.3.0 have deleted heads in `entities`. A listing that meets one has the flusher move it, together
//! with those that follow it. That needs no pass over the whole file, and no record of what is done.

use redb::{Database, Durability, ReadableTable};

use super::Error;
use super::file::{self, Bytes, Written};
use super::layout::{self, EntityHead};
use super::snapshots::chunk::FileRow;
use super::tables::Table;

/// Rows that one transaction reads.
const READ_ROWS_MAX: usize = 4096;
/// Bytes of pages that moving a byte of a row may change, if the rows around it stay.
const PAGE_BYTES_PER_BYTE: usize = 2;

/// Heads in the table `entities`, of which some are deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mixed {
    /// The start of the whole keys of one kind.
    pub(super) of_kind: Vec<u8>,
    /// The whole key of the first head.
    pub(super) from: Vec<u8>,
}

/// Reads the head with this whole key from the tables `entities` and `deleted`.
pub(super) fn head<T: ReadableTable<Bytes, Bytes>>(tables: [&T; 2], key: &[u8]) -> Result<Option<EntityHead>, Error> {
    for table in tables {
        if let Some(row) = table.get(key)? {
            return decode(key, row.value()).map(Some);
        }
    }
    Ok(None)
}

/// Directs the deleted heads among a snapshot's rows to their table.
pub(super) fn sort(rows: &mut [FileRow]) {
    for row in rows.iter_mut().filter(|row| row.kind == Table::Entity) {
        if decode(&row.key, &row.row).is_ok_and(|head| head.deleted) {
            row.kind = Table::Deleted;
        }
    }
}

/// Moves some deleted heads, in one transaction without an fsync that changes about `bytes_max`. Returns the key with which to
/// continue; `None` at the end of the kind, or if none was deleted.
pub(super) fn move_apart(database: &Database, mixed: &Mixed, bytes_max: usize) -> Result<Option<Vec<u8>>, Error> {
    let transaction = file::begin_write(database, Durability::None)?;
    let (mut found, mut next, mut bytes) = (Vec::new(), None, 0);
    {
        let open = |table: Table| transaction.open_table(table.definition()).map_err(redb::Error::from);
        let (mut entities, mut deleted) = (open(Table::Entity)?, open(Table::Deleted)?);
        for (read, row) in entities.range(mixed.from.as_slice()..)?.enumerate() {
            let (key, row) = row?;
            let (key, row) = (key.value(), row.value());
            if !key.starts_with(&mixed.of_kind) {
                break;
            }
            if read == READ_ROWS_MAX || bytes >= bytes_max {
                next = Some(key.to_vec());
                break;
            }
            bytes += PAGE_BYTES_PER_BYTE * (key.len() + row.len());
            if decode(key, row)?.deleted {
                found.push((key.to_vec(), row.to_vec()));
            }
        }
        let written = &mut Written::default();
        for (key, row) in &found {
            file::remove(&mut entities, written, key)?;
            file::insert(&mut deleted, written, key, row)?;
        }
    }
    transaction.commit().map_err(redb::Error::from)?;
    Ok(next.filter(|_| !found.is_empty()))
}

fn decode(key: &[u8], row: &[u8]) -> Result<EntityHead, Error> {
    layout::decode_entity(key, row).map_err(|error| Error::damaged(Table::Entity.name(), key, error))
}

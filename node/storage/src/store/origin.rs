//! Marks a store's file with the id of its cluster, so that a node never serves the data of another one. Blocking.
//!
//! The table `origin` has one row: the key `cluster`, and the id in 16 bytes, little-endian. It belongs to no shard, so each new file
//! gets it when it is opened. Release 0.3.0 and earlier ignore the table, and their files lack it.

use redb::{ReadTransaction, TableDefinition, WriteTransaction};

use berth_shared::ids::ClusterId;

use super::Error;
use super::tables::Definition;

const TABLE: Definition = TableDefinition::new("origin");
const KEY: &[u8] = b"cluster";

/// Fails if the file has the mark of another cluster.
pub(super) fn check(reading: &ReadTransaction, ours: ClusterId) -> Result<(), Error> {
    let table = match reading.open_table(TABLE) {
        Err(redb::TableError::TableDoesNotExist(_)) => return Ok(()),
        opened => opened.map_err(redb::Error::from)?,
    };
    let found = table.get(KEY)?.and_then(|row| row.value().first_chunk().copied());
    match found.map(|bytes| ClusterId(u128::from_le_bytes(bytes))) {
        Some(found) if found != ours => {
            Err(Error::OtherCluster { found: found.to_string().into(), ours: ours.to_string().into() })
        }
        _ => Ok(()),
    }
}

pub(super) fn mark(writing: &WriteTransaction, ours: ClusterId) -> Result<(), Error> {
    writing.open_table(TABLE).map_err(redb::Error::from)?.insert(KEY, &ours.0.to_le_bytes()[..])?;
    Ok(())
}

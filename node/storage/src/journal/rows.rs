//! Entries as the rows of the log, for the archive.

use berth_shared::ids::ShardId;

use super::Entry;
use super::layout::{self, HEADER_BYTES, Rows};

/// Reason why rows are not valid.
#[derive(Debug, thiserror::Error)]
#[error("a row is not valid: {0}")]
pub struct Error(#[from] layout::Error);

pub fn write(shard: ShardId, entries: &[Entry]) -> Vec<u8> {
    let mut rows = Rows::new();
    for entry in entries {
        rows.push_entry(shard, entry);
    }
    rows.into_bytes().split_off(HEADER_BYTES)
}

/// Verifies and parses rows.
pub fn read(mut rows: &[u8]) -> Result<Vec<(ShardId, Entry)>, Error> {
    let mut entries = Vec::new();
    while !rows.is_empty() {
        let (row, rest) = rows.split_at(layout::row_len_at(rows)?);
        entries.push(layout::read_entry(row)?);
        rows = rest;
    }
    Ok(entries)
}

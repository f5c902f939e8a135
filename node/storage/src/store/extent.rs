//! Estimates the bytes of a walk over a shard or over the whole store, without reading them first. It only serves to show progress.
//!
//! The engine knows the number of rows in each table. Keys are hashed to shards, so a shard has about its share of them, unless a
//! family is very large. The rows that a table has left are taken to be as large as those that the walk has seen of it.

use redb::{ReadableTable, ReadableTableMetadata};

use berth_shared::ids::{SYSTEM_SHARD, ShardId};
use berth_shared::progress::Count;

use super::file::Reading;
use super::tables::Table;
use super::{Error, Store};

/// Assumed for a table of which no row was seen.
const ROW_BYTES_GUESS: u64 = 64;
/// Rows that are read from each end of a table, for their sizes.
const SAMPLED_ROWS: usize = 8;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Extent {
    /// By the number of the table.
    tables: [Tally; Table::ALL.len() + 1],
    last: Option<Table>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    rows_expected: u64,
    sampled_row_bytes: Option<u64>,
    rows: u64,
    bytes: u64,
}

impl Store {
    /// The progress of the file's rewrite, if one runs.
    pub fn rewrites(&self) -> Vec<Count> {
        self.shared.counters.rewrites.counts()
    }

    /// The shard's share of the keys of all shards in the store.
    pub(super) fn share_of(&self, shard: ShardId) -> f64 {
        let width = |shard: ShardId| match self.shard_head(shard).and_then(|head| head.part) {
            _ if shard == SYSTEM_SHARD => 0.0,
            Some(part) => f64::from(part.founded()) / f64::from(part.count()),
            None => 1.0,
        };
        let all: f64 = self.shards().into_iter().map(width).sum();
        if all > 0.0 { width(shard) / all } else { 0.0 }
    }
}

impl Extent {
    /// For a walk over all tables, one after the other.
    pub(super) fn of_store(reading: &Reading) -> Result<Self, Error> {
        let mut extent = Self::default();
        for table in Table::ALL {
            let opened = reading.open_table(table.definition()).map_err(redb::Error::from)?;
            let (mut rows, mut bytes) = (0, 0);
            for row in opened.iter()?.take(SAMPLED_ROWS).chain(opened.iter()?.rev().take(SAMPLED_ROWS)) {
                let (key, row) = row?;
                (rows, bytes) = (rows + 1, bytes + (key.value().len() + row.value().len()) as u64);
            }
            let tally = &mut extent.tables[*table as usize];
            (tally.rows_expected, tally.sampled_row_bytes) = (opened.len()?, bytes.checked_div(rows));
        }
        Ok(extent)
    }

    /// For a walk over a `share` of the rows of these tables, each with the table as which its rows count.
    #[expect(clippy::cast_sign_loss, reason = "a share is not negative")]
    pub(super) fn of_share<'a, T: ReadableTableMetadata + 'a>(
        tables: impl Iterator<Item = (Table, &'a T)>,
        share: f64,
    ) -> Self {
        let mut extent = Self::default();
        for (table, opened) in tables {
            extent.tables[table as usize].rows_expected += (opened.len().unwrap_or(0) as f64 * share) as u64;
        }
        extent
    }

    pub(super) fn count(&mut self, table: Table, bytes: usize) {
        let tally = &mut self.tables[table as usize];
        (tally.rows, tally.bytes, self.last) = (tally.rows + 1, tally.bytes + bytes as u64, Some(table));
    }

    /// The bytes so far, and those of the whole walk. The latter are unknown while the walk is in a table with clearly more rows than
    /// expected.
    pub(super) fn bytes(&self) -> (u64, Option<u64>) {
        let done = self.tables.iter().map(|tally| tally.bytes).sum();
        let Some(last) = self.last else { return (done, None) };
        let Tally { rows, rows_expected, .. } = self.tables[last as usize];

        // A snapshot walks the tables of entities side by side.
        let unfinished = if last <= Table::Events { Table::Entity } else { last };
        let left: u64 = self.tables[unfinished as usize..].iter().map(Tally::bytes_left).sum();
        (done, (rows <= rows_expected + rows_expected / 16).then_some(done + left))
    }
}

impl Tally {
    fn bytes_left(&self) -> u64 {
        let row_bytes = self.bytes.checked_div(self.rows).or(self.sampled_row_bytes).unwrap_or(ROW_BYTES_GUESS);
        self.rows_expected.saturating_sub(self.rows) * row_bytes
    }
}

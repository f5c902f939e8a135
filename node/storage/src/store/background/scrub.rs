//! Verifies the whole file in slices. Blocking; callers decide when. Damage is reported like that which any read meets.
//!
//! A pass first goes through the file by offset. It drops each slice from the system's cache, and verifies the pages that the engine
//! may have in its own. It then reads all rows, which fetches the other pages in use from the disk.

use redb::ReadableTable;
use serde::{Deserialize, Serialize};

use crate::store::file::File;
use crate::store::tables::Table;
use crate::store::{Error, Store, layout};

/// Bytes of the file in one slice. Linux caches pieces of up to this size, and drops only whole ones.
const FILE_SLICE_BYTES: u64 = 2 << 20;
/// Bytes of rows read in one transaction; a single row may be larger. A long one would keep freed pages from being used again.
const ROW_SLICE_BYTES: usize = 256 << 10;

/// The beginning of the next slice. It stays valid across restarts and copies of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ScrubPosition {
    Offset(u64),
    Row { table: u8, key: Vec<u8> },
}

impl Default for ScrubPosition {
    fn default() -> Self {
        Self::Offset(0)
    }
}

impl Store {
    /// Verifies one slice. Returns the position of the next; `None` at the end of the pass. Blocks.
    pub fn scrub(&self, from: &ScrubPosition) -> Result<Option<ScrubPosition>, Error> {
        match from {
            ScrubPosition::Offset(offset) => self.shared.with_file(|file| self.scrub_pages(file, *offset)).map(Some),
            ScrubPosition::Row { table, key } => self.scrub_rows(*table, key),
        }
    }

    fn scrub_pages(&self, file: &File, offset: u64) -> Result<ScrubPosition, Error> {
        if offset >= file.size.bytes() {
            return Ok(ScrubPosition::Row { table: 0, key: Vec::new() });
        }
        let slice = offset..offset + FILE_SLICE_BYTES;
        file.disk.uncache(&self.shared.config.file_name, slice.clone());
        file.sums().verify_cached(&slice).map_err(|error| Error::Disk(error.into()))?;
        // What is read in bulk is cached in large pieces, which make small writes slow.
        file.disk.uncache(&self.shared.config.file_name, slice.clone());
        Ok(ScrubPosition::Offset(slice.end))
    }

    fn scrub_rows(&self, first_table: u8, first_key: &[u8]) -> Result<Option<ScrubPosition>, Error> {
        let (reading, mut bytes) = (self.shared.begin_read()?, 0);
        for table in Table::ALL.iter().copied().filter(|table| *table as u8 >= first_table) {
            let from = if table as u8 == first_table { first_key } else { &[] };
            // A deleted head keeps the checksum that it had among the others.
            let sealed_as = if table == Table::Deleted { Table::Entity } else { table };
            for row in reading.open_table(table.definition()).map_err(redb::Error::from)?.range(from..)? {
                let (key, row) = row?;
                let (key, row) = (key.value(), row.value());
                if bytes >= ROW_SLICE_BYTES {
                    return Ok(Some(ScrubPosition::Row { table: table as u8, key: key.to_vec() }));
                }
                bytes += key.len() + row.len();
                reading.checked(
                    layout::open(sealed_as, key, row).map_err(|error| Error::damaged(table.name(), key, error)),
                )?;
            }
        }
        Ok(None)
    }
}

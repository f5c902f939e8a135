//! Reads the shards' heads from the synced bytes of a store, by the layout that `berth_node::store` documents. The storage engine
//! opens them as it would after a power cut; what it writes meanwhile stays in memory.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use anyhow::{Context, anyhow};
use berth_node::disk::SimulatedDisk;
use berth_shared::ids::{LogId, ShardId};
use bytes::Buf;
use parking_lot::Mutex;
use redb::{BackendError, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition, TableError};

pub(crate) const FILE: &str = "store.redb";
const LAYOUT_WITH_PART: u8 = 3;
const SHARDS: TableDefinition<'static, &[u8], &[u8]> = TableDefinition::new("shards");

/// The position of a shard in the last checkpoint.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Head {
    pub(super) applied: Option<LogId>,
    /// The last entry of the snapshot that its content started with, or the split that created it.
    pub(super) installed: Option<LogId>,
    /// The count of its part, once it has split or if a split has created it.
    pub(super) count: Option<u16>,
}

/// The synced bytes of the store's file, under the writes of the engine that reads them.
#[derive(Debug)]
struct Synced {
    disk: SimulatedDisk,
    len: Mutex<u64>,
    writes: Mutex<Vec<(usize, Vec<u8>)>>,
    /// The start and the end of each read of synced bytes.
    reads: Arc<Mutex<BTreeMap<usize, usize>>>,
}

/// The durable heads; none if the disk has no store.
pub(super) fn heads(disk: &SimulatedDisk) -> Result<BTreeMap<ShardId, Head>, String> {
    without_panic(|| read(disk))
}

/// The header and the pages of the last checkpoint, which are those that the engine reads to verify it. Fails if one is damaged.
pub(crate) fn used_pages(disk: &SimulatedDisk) -> Result<Vec<Range<usize>>, String> {
    without_panic(|| {
        let synced = Synced::new(disk).context("it is missing")?;
        let reads = synced.reads.clone();
        let _database = redb::Builder::new().set_check_integrity_on_open(true).create_with_backend(synced)?;
        Ok(reads.lock().iter().map(|(start, end)| *start..*end).collect())
    })
}

fn without_panic<T>(read: impl FnOnce() -> anyhow::Result<T>) -> Result<T, String> {
    // The engine panics over pages of different checkpoints, which a disk that loses synced writes may leave.
    let read = catch_unwind(AssertUnwindSafe(read));
    let read = read.unwrap_or_else(|_| Err(anyhow!("its pages do not belong together")));
    read.map_err(|error| format!("the synced store cannot be read: {error:#}"))
}

fn read(disk: &SimulatedDisk) -> anyhow::Result<BTreeMap<ShardId, Head>> {
    let mut heads = BTreeMap::new();
    let Some(synced) = Synced::new(disk) else { return Ok(heads) };
    let database = redb::Builder::new().create_with_backend(synced)?;
    let table = match database.begin_read()?.open_table(SHARDS) {
        Err(TableError::TableDoesNotExist(_)) => return Ok(heads),
        table => table?,
    };
    for row in table.iter()? {
        let (key, row) = row?;
        heads.insert(ShardId(key.value().try_get_u16()?), head(row.value())?);
    }
    Ok(heads)
}

fn head(mut row: &[u8]) -> anyhow::Result<Head> {
    let skip = |row: &mut &[u8], bytes: usize| row.split_off(..bytes).map(drop).context("a head is too short");
    let (layout, _checksum) = (row.try_get_u8()?, row.try_get_u32_le()?);
    let applied = log_id(&mut row)?;
    log_id(&mut row)?;
    let membership_bytes = row.try_get_u32_le()? as usize;
    // Membership, time, content hash, incarnation and generation.
    skip(&mut row, membership_bytes + 8 + 16 + 4 + 4)?;
    let hash_marks = usize::from(row.try_get_u8()?);
    skip(&mut row, hash_marks * (8 + 16))?;
    let installed = log_id(&mut row)?;
    // A part begins with the number of shards at the founding.
    let count = if layout >= LAYOUT_WITH_PART { Some((row.try_get_u16_le()?, row.try_get_u16_le()?).1) } else { None };
    Ok(Head { applied, installed, count })
}

fn log_id(row: &mut &[u8]) -> anyhow::Result<Option<LogId>> {
    let (is_set, term, index) = (row.try_get_u8()? == 1, row.try_get_u64_le()?, row.try_get_u64_le()?);
    Ok(is_set.then_some(LogId { term, index }))
}

impl Synced {
    fn new(disk: &SimulatedDisk) -> Option<Self> {
        let len = Mutex::new(disk.read_synced(FILE, <[u8]>::len)? as u64);
        Some(Self { disk: disk.clone(), len, writes: Mutex::default(), reads: Arc::default() })
    }
}

impl StorageBackend for Synced {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(*self.len.lock())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let offset = offset as usize;
        if self.writes.lock().iter().all(|(start, _)| *start != offset) {
            self.reads.lock().insert(offset, offset + out.len());
        }
        let mut copy = |start: usize, bytes: &[u8]| {
            let (from, to) = (start.max(offset), (start + bytes.len()).min(offset + out.len()));
            if from < to {
                out[from - offset..to - offset].copy_from_slice(&bytes[from - start..to - start]);
            }
        };
        self.disk.read_synced(FILE, |bytes| copy(0, bytes)).ok_or(io::Error::from(io::ErrorKind::NotFound))?;
        self.writes.lock().iter().for_each(|(start, bytes)| copy(*start, bytes));
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        *self.len.lock() = len;
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.writes.lock().push((offset as usize, data.to_vec()));
        Ok(())
    }
}

//! Generations in the file: writes the rows of staged ones, makes one the content of its shard, and clears those that no head
//! names. Blocking; callers decide when.

use std::collections::{BTreeMap, BTreeSet};

use redb::{Database, Durability, ReadTransaction, ReadableTable};

use berth_shared::ids::ShardId;

use super::Error;
use super::file::{self, Written};
use super::layout;
use super::model::ShardHead;
use super::place::Place;
use super::snapshots::chunk::FileRow;
use super::tables::Table;

/// Rows and bytes cleared in one transaction; a single row may be larger.
const CLEARED_ROWS_MAX: usize = 1024;
const CLEARED_BYTES_MAX: usize = 1 << 20;

/// New heads of shards.
pub(super) type Heads = BTreeMap<ShardId, ShardHead>;

/// Writes rows in one transaction, without an fsync. They are invisible until a head names their generation.
pub(super) fn stage(database: &Database, rows: &[FileRow]) -> Result<Written, Error> {
    let transaction = file::begin_write(database, Durability::None)?;
    let mut written = Written::default();
    for kind in Table::of_generations() {
        let mut table = transaction.open_table(kind.definition()).map_err(redb::Error::from)?;
        let of_table = rows.iter().filter(|row| row.kind == kind);
        let run: Vec<(&[u8], &[u8])> = of_table.map(|row| (row.key.as_slice(), row.row.as_slice())).collect();
        file::write_run(&mut table, &mut written, &run)?;
    }
    transaction.commit().map_err(redb::Error::from)?;
    Ok(written)
}

/// Makes everything written so far durable, together with `heads`, the new heads of their shards, and the stamp of the record
/// of erasures.
pub(super) fn sync(database: &Database, heads: &Heads, erasures_stamp: u64) -> Result<(), Error> {
    let transaction = file::begin_write(database, Durability::Immediate)?;
    super::origin::raise_erasures_stamp(&transaction, erasures_stamp)?;

    if !heads.is_empty() {
        let mut table = transaction.open_table(Table::Shard.definition()).map_err(redb::Error::from)?;
        for (shard, head) in heads {
            let key = layout::shard_key(*shard);
            file::insert(&mut table, &mut Written::default(), &key, &layout::encode_shard(&key, head))?;
        }
    }

    // A durable commit also makes all earlier ones durable, which had no fsync.
    transaction.commit().map_err(redb::Error::from)?;
    Ok(())
}

/// Generations with rows in the file that no head names.
pub(super) fn orphans(
    transaction: &ReadTransaction,
    heads: &BTreeMap<ShardId, ShardHead>,
) -> Result<BTreeSet<(ShardId, u32)>, Error> {
    let mut found = BTreeSet::new();
    for kind in Table::of_generations() {
        let table = transaction.open_table(kind.definition()).map_err(redb::Error::from)?;
        let mut from = Vec::new();
        // One lookup per generation, not one per row.
        while let Some(row) = table.range(from.as_slice()..)?.next() {
            let (key, _) = row?;
            let generation = layout::generation_of_key(key.value());
            let (shard, generation) = generation.map_err(|error| Error::damaged(kind.name(), key.value(), error))?;
            found.insert((shard, generation));
            from = layout::end_of_generation(layout::generation_key(shard, generation)).to_vec();
        }
    }

    for prefix in heads.iter().flat_map(|(shard, head)| Place::of(*shard, head).prefixes()) {
        found.remove(&(prefix.shard, prefix.generation));
    }
    Ok(found)
}

/// Progress of one clearing step.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cleared {
    pub(super) bytes: usize,
    /// True if nothing of the generation is left.
    pub(super) is_all: bool,
}

/// Deletes some rows of a generation in one transaction, without an fsync.
pub(super) fn clear(database: &Database, shard: ShardId, generation: u32) -> Result<Cleared, Error> {
    let transaction = file::begin_write(database, Durability::None)?;
    let first = layout::generation_key(shard, generation);
    let end = layout::end_of_generation(first);

    let (mut rows, mut bytes, mut is_all) = (0, 0, true);
    for kind in Table::of_generations() {
        let mut table = transaction.open_table(kind.definition()).map_err(redb::Error::from)?;
        let mut keys = Vec::new();
        for row in table.range(first.as_slice()..end.as_slice())? {
            if rows >= CLEARED_ROWS_MAX || bytes >= CLEARED_BYTES_MAX {
                is_all = false;
                break;
            }
            let (key, row) = row?;
            rows += 1;
            bytes += key.value().len() + row.value().len();
            keys.push(key.value().to_vec());
        }

        for key in keys {
            file::remove(&mut table, &mut Written::default(), &key)?;
        }
    }
    transaction.commit().map_err(redb::Error::from)?;
    Ok(Cleared { bytes, is_all })
}

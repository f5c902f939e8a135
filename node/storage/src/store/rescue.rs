//! Copies the readable shards of a damaged store to a new one, before the store is opened. Blocking. It never changes or deletes the
//! damaged file.
//!
//! Shards that share a prefix are copied together, in one transaction. So the new store has a shard whole or not at all.

use redb::ReadableTable;
use std::collections::BTreeSet;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use redb::{Builder, Database, Durability, ReadTransaction, ReadableDatabase, WriteTransaction};

use berth_shared::ids::{LogId, ShardId};
use berth_shared::planted::{self, Bug};

use super::background::vacuum;
use super::file::{self, File};
use super::gate::GateSwitch;
use super::generation::Heads;
use super::overlay::Overlay;
use super::place::Place;
use super::sums::Summed;
use super::tables::Table;
use super::{Config, Error, layout, name_of_sums, origin};
use crate::disk::Disk;
use crate::kept;

/// The engine's cache for each file. It also bounds the copied bytes that the disk does not count yet.
const CACHE_BYTES: usize = 1 << 20;
/// Bytes copied between two looks at the free space.
const LOOK_AFTER_BYTES: usize = 256 << 10;
/// Attempts to read the same data, because a read may fail only once.
const ATTEMPTS: usize = 2;

/// Replaces the store by one with its readable shards, and [keeps](crate::kept) the old file. A crash between the two renamings
/// leaves no store. [`rescue_again`] then fills an empty one. Returns the shards that did not fit on the disk.
pub fn rescue(disk: &dyn Disk, config: &Config) -> Result<BTreeSet<ShardId>, Error> {
    let (name, next) = (&config.file_name, vacuum::name_of_next(&config.file_name));
    disk.remove(&next).and_then(|()| disk.remove(&name_of_sums(&next))).map_err(failed)?;
    let too_large = copy(disk, name, &next, config, &|_, _| true)?;
    let kept = kept::next_prefix(disk).map_err(failed)? + name;
    let replace = || {
        disk.rename(name, &kept)?;
        if disk.holds(&name_of_sums(name))? {
            disk.rename(&name_of_sums(name), &name_of_sums(&kept))?;
        }
        disk.rename(&next, name)?;
        disk.rename(&name_of_sums(&next), &name_of_sums(name))
    };
    replace().map(|()| too_large).map_err(failed)
}

/// Copies the shards that the store lacks from the kept files, which may be readable by now, or fit on a larger disk. `is_continued`
/// tells whether a shard's log continues after an entry. Returns the shards that did not fit.
pub fn rescue_again(
    disk: &dyn Disk,
    config: &Config,
    is_continued: &dyn Fn(ShardId, LogId) -> bool,
) -> Result<BTreeSet<ShardId>, Error> {
    let (name, kept) = (&config.file_name, kept::files(disk).map_err(failed)?);
    let mut too_large = BTreeSet::new();
    for kept in kept.iter().rev().filter(|kept| kept.ends_with(name)) {
        let holds = |name: &str| disk.holds(name).map_err(failed);
        if !holds(name)? && holds(&name_of_sums(name))? && !holds(&name_of_sums(kept))? {
            // A crash has separated the file from its checksums.
            disk.rename(&name_of_sums(name), &name_of_sums(kept)).map_err(failed)?;
        }
        too_large.extend(copy(disk, kept, name, config, is_continued)?);
    }
    Ok(too_large)
}

/// Verifies every page in use and every row of a file.
pub(super) fn examine(disk: &dyn Disk, name: &str) -> Result<(), Error> {
    without_panic(|| {
        let database = open_verified(disk, name)?;
        let reading = database.begin_read().map_err(redb::Error::from)?;
        Table::ALL.iter().try_for_each(|table| visit_rows(&reading, *table, &[], &[u8::MAX; 7], &mut |_, _| Ok(())))
    })
}

fn copy(
    disk: &dyn Disk,
    from: &str,
    to: &str,
    config: &Config,
    is_continued: &dyn Fn(ShardId, LogId) -> bool,
) -> Result<BTreeSet<ShardId>, Error> {
    let config = Config { cache_bytes: CACHE_BYTES, ..config.clone() };
    let (target, _) = File::open(disk, to, &config, GateSwitch::default())?;
    let mut source = Source { disk, name: from, database: None };
    if let Some(cluster) = config.cluster {
        // A mark on a damaged page must not cost the shards.
        source.read(&mut |reading| origin::check(reading, cluster))?;
    }
    let mut too_large = BTreeSet::new();
    let heads = source.read(&mut file::shard_heads)?.unwrap_or_default();
    let present = file::shard_heads(&*target.begin_read()?)?;
    let mut families: Vec<_> = heads.keys().map(|shard| vacuum::family_of(*shard, &heads)).collect();
    families.sort();
    families.dedup();
    // The system shard has the highest id. It comes first, because it is small, and the room may run out.
    for family in families.into_iter().rev() {
        let members = || heads.iter().filter(|(shard, _)| family.contains(shard));
        if family.iter().any(|shard| present.contains_key(shard))
            || members().any(|(shard, head)| head.applied.is_some_and(|applied| !is_continued(*shard, applied)))
        {
            continue;
        }
        let heads = members().map(|(shard, head)| (*shard, head.clone())).collect();
        let shards: Vec<u16> = family.iter().map(|shard| shard.0).collect();
        match source.read(&mut |reading| copy_family(reading, &target, &heads, config.reserve_bytes)) {
            Ok(Some(())) => {}
            Ok(None) => tracing::error!(?shards, file = from, "shards are not copied from a damaged store"),
            Err(Error::NoRoom) => {
                tracing::error!(?shards, file = from, "the copy of these shards does not fit on the disk");
                too_large.extend(family);
            }
            Err(error) => return Err(error),
        }
    }
    // This fails if an error above was one of the new file.
    file::begin_write(&target.database, Durability::Immediate)?.commit().map_err(redb::Error::from)?;
    target.database.close().map_err(redb::Error::from)?;
    Ok(too_large)
}

fn copy_family(reading: &ReadTransaction, target: &File, heads: &Heads, reserve_bytes: u64) -> Result<(), Error> {
    let writing = file::begin_write(&target.database, Durability::Immediate)?;
    let check_room = || {
        let space = target.disk.space().map_err(failed)?;
        let needed = space.reserve(reserve_bytes) / 2 + 2 * CACHE_BYTES as u64;
        if space.free < needed { Err(Error::NoRoom) } else { Ok(()) }
    };
    let copied = copy_rows(reading, &writing, heads, &check_room);
    if !planted::is(Bug::RescueKeepsPartialShard) {
        copied?;
    }
    Ok(writing.commit().map_err(redb::Error::from)?)
}

fn copy_rows(
    reading: &ReadTransaction,
    writing: &WriteTransaction,
    heads: &Heads,
    check_room: &dyn Fn() -> Result<(), Error>,
) -> Result<(), Error> {
    let open = |table: Table| writing.open_table(table.definition()).map_err(redb::Error::from);
    for (shard, head) in heads {
        let key = layout::shard_key(*shard);
        open(Table::Shard)?.insert(&key[..], &layout::encode_shard(&key, head)[..])?;
    }
    let prefixes: BTreeSet<_> = heads.iter().flat_map(|(shard, head)| Place::of(*shard, head).prefixes()).collect();
    let mut unchecked_bytes = LOOK_AFTER_BYTES;
    for table in Table::of_generations() {
        let mut to = open(table)?;
        let mut insert = |key: &[u8], row: &[u8]| {
            unchecked_bytes += key.len() + row.len();
            if unchecked_bytes >= LOOK_AFTER_BYTES {
                check_room()?;
                unchecked_bytes = 0;
            }
            to.insert(key, row)?;
            Ok(())
        };
        for prefix in &prefixes {
            visit_rows(reading, table, &prefix.key(&[]), &prefix.end(), &mut insert)?;
        }
    }
    Ok(())
}

type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), Error>;

/// Verifies and visits the rows from the key `from` up to, but not including, `to`.
fn visit_rows(reading: &ReadTransaction, table: Table, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), Error> {
    let opened = match reading.open_table(table.definition()) {
        // The file is of an earlier release.
        Err(redb::TableError::TableDoesNotExist(_)) => return Ok(()),
        opened => opened.map_err(redb::Error::from)?,
    };
    let sealed_as = if table == Table::Deleted { Table::Entity } else { table };
    for row in opened.range(from..to)? {
        let (key, row) = row?;
        let (key, row) = (key.value(), row.value());
        layout::open(sealed_as, key, row).map_err(|error| Error::damaged(table.name(), key, error))?;
        visit(key, row)?;
    }
    Ok(())
}

/// A damaged file. It is opened again after each error, because the engine then refuses all further reads.
struct Source<'a> {
    disk: &'a dyn Disk,
    name: &'a str,
    database: Option<Database>,
}

impl Source<'_> {
    /// `None` if `work` meets damage.
    fn read<T>(&mut self, work: &mut dyn FnMut(&ReadTransaction) -> Result<T, Error>) -> Result<Option<T>, Error> {
        for _ in 0..ATTEMPTS {
            let attempt = || {
                let database = self.database.take().map_or_else(|| self.open(), Ok)?;
                let done = work(&database.begin_read().map_err(redb::Error::from)?)?;
                self.database = Some(database);
                Ok(done)
            };
            match without_panic(attempt) {
                Ok(done) => return Ok(Some(done)),
                Err(error) if error.is_damage() => {
                    tracing::warn!(file = self.name, "cannot copy a part of a damaged store: {error}");
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Without checksums of its pages, the file can be trusted only as a whole.
    fn open(&self) -> Result<Database, Error> {
        let backend = self.disk.open(self.name).map_err(failed)?;
        match Summed::as_stored(self.disk, self.name, backend) {
            Some(summed) => open(Overlay::new(summed).map_err(failed)?, false),
            None => open_verified(self.disk, self.name),
        }
    }
}

impl Drop for Source<'_> {
    /// Closing reads further pages.
    fn drop(&mut self) {
        let closed = without_panic(|| Ok(self.database.take().map(Database::close)));
        if !matches!(closed, Ok(None | Some(Ok(())))) {
            tracing::debug!(file = self.name, "a damaged store did not close cleanly");
        }
    }
}

fn open_verified(disk: &dyn Disk, name: &str) -> Result<Database, Error> {
    open(disk.open(name).and_then(Overlay::new).map_err(failed)?, true)
}

fn open(backend: Overlay, checks: bool) -> Result<Database, Error> {
    let mut builder = Builder::new();
    builder.set_cache_size(CACHE_BYTES).set_check_integrity_on_open(checks);
    Ok(builder.create_with_backend(backend).map_err(redb::Error::from)?)
}

/// The storage engine panics over pages that are sound, and of different checkpoints.
pub(super) fn without_panic<T>(work: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    let mixed = || io::Error::new(io::ErrorKind::InvalidData, "its pages do not belong together");
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err(failed(mixed())))
}

fn failed(error: io::Error) -> Error {
    Error::Disk(Arc::new(error))
}

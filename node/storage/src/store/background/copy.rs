//! Copies the store's content to a new file beside the other work, and puts that in its place. Blocking; [`super::vacuum`] decides when.
//!
//! Rows are copied in slices, in the order of their tables and keys. Each slice reads the file as it is then. After every transaction,
//! the rows that it has [touched](super::touched) are copied again if the slices have passed them. So up to the last slice both files
//! have the same rows at all times, and no change has to wait in memory. Rows that were written further ahead lengthen the next slice,
//! so the copy ends however busy the store is.
//!
//! Once all rows are in both files, the next checkpoint makes the new one durable instead of the old one, and renames it. Until then the
//! old file is the store, whatever happens. A power cut between the renaming of the file and that of its checksums leaves checksums
//! of another file, which are void.
//!
//! A copy never takes the disk's reserve: it is given up as soon as it comes near.

use redb::ReadableTable;
use std::io;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use redb::{Durability, ReadableTableMetadata, WriteTransaction};

use berth_shared::progress::{Meter, Unit, Work};

use super::touched::{self, Touched};
use super::vacuum::name_of_next;
use crate::disk::Disk;
use crate::store::extent::Extent;
use crate::store::file::{self, File, Reading};
use crate::store::sums::Sums;
use crate::store::tables::Table;
use crate::store::{Error, Shared, generation, name_of_sums};

/// Bounds of the bytes by which a slice gains on the writes; a single row may be larger. Slices double from the one to the other, so
/// that even the small files of a simulation change while they are copied.
const SLICE_BYTES_MIN: usize = 1 << 10;
const SLICE_BYTES_MAX: usize = 1 << 20;
/// A smaller row counts as this many bytes, which bounds the time of a slice.
const ROW_BYTES_MIN: usize = 256;
/// Bytes after which the new file is synced. The journal's syncs may have to wait for that, so it must be short.
const UNSYNCED_BYTES_MAX: usize = 16 << 20;

/// A table and a key in it.
type Position = (Table, Vec<u8>);

/// The copy that is being made, if any.
#[derive(Debug, Default)]
pub(in crate::store) struct Slot(Option<Copy>);

#[derive(Debug)]
struct Copy {
    file: File,
    sums: Arc<Sums>,
    /// Invariant: the copy has exactly the store's rows before this position, except for heads that a checkpoint has written. `None`
    /// once it has all rows.
    next: Option<Position>,
    slice_bytes: usize,
    /// Bytes of the rows that were written at or after `next` since the last slice.
    owed_bytes: usize,
    unsynced_bytes: usize,
    extent: Extent,
    meter: Meter,
}

pub(in crate::store) fn given_up() -> Error {
    Error::Stopped("the copy was given up".into())
}

impl Shared {
    /// The free space that the disk lacks for so many bytes of a copy.
    pub(in crate::store) fn lacking_bytes(&self, bytes: u64) -> Result<u64, Error> {
        let space = self.disk()?.space().map_err(|error| Error::Disk(Arc::new(error)))?;
        Ok((bytes + self.kept_bytes(space)).saturating_sub(space.free))
    }

    /// Fails unless the disk has room for the pages of `copy` that may be in the engine's cache only, and for `bytes` more.
    fn check_room(&self, copy: &Copy, bytes: usize) -> Result<(), Error> {
        let cached = copy.file.size.bytes().min(self.config.cache_bytes as u64);
        if self.lacking_bytes(cached + 2 * bytes as u64)? == 0 {
            return Ok(());
        }
        let message = "a copy would take the space that store.reserve keeps free";
        Err(Error::Disk(Arc::new(io::Error::new(io::ErrorKind::StorageFull, message))))
    }

    pub(in crate::store) fn begin_copy(&self) -> Result<(), Error> {
        let disk = self.disk()?;
        let name = name_of_next(&self.config.file_name);
        self.remove_copy()?;
        let (extent, meter) = (Extent::of_store(&self.begin_read()?)?, self.counters.rewrites.begin());
        let (file, sums) = File::open(&*disk, &name, &self.config, self.gate.clone())?;
        let next = Some((Table::ALL[0], Vec::new()));
        self.copy.lock().0 = Some(Copy {
            file,
            sums,
            next,
            slice_bytes: SLICE_BYTES_MIN,
            owed_bytes: 0,
            unsynced_bytes: 0,
            extent,
            meter,
        });
        Ok(())
    }

    pub(in crate::store) fn disk(&self) -> Result<Arc<dyn Disk>, Error> {
        self.with_file(|file| Ok(file.disk.clone()))
    }

    /// Removes what a copy has left, of this process or an earlier one.
    pub(in crate::store) fn remove_copy(&self) -> Result<(), Error> {
        let name = name_of_next(&self.config.file_name);
        let disk = self.disk()?;
        let removed = disk.remove(&name).and_then(|()| disk.remove(&name_of_sums(&name)));
        removed.map_err(|error| Error::Disk(Arc::new(error)))
    }

    /// Changes the file by `work`, and the copy likewise.
    pub(in crate::store) fn change<T>(
        &self,
        work: impl FnOnce(&redb::Database) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut slot = self.copy.lock();
        // First, so that the file itself gets the room that is left.
        if let Some(Err(error)) = slot.0.as_ref().map(|copy| self.check_room(copy, 0)) {
            slot.fail(self, &error);
        }
        let Some(copy) = &mut slot.0 else { return self.with_database(work) };
        let (done, touched) = touched::during(|| self.with_database(work));
        let done = done?;
        if let Err(error) = self.begin_read().and_then(|reading| copy.follow(&reading, touched)) {
            slot.fail(self, &error);
        }
        Ok(done)
    }

    /// Copies the next rows. Returns true once all are there.
    pub(in crate::store) fn copy_slice(&self) -> Result<bool, Error> {
        let mut slot = self.copy.lock();
        let copy = slot.0.as_mut().ok_or_else(given_up)?;
        let Some(from) = &copy.next else { return Ok(true) };
        let bytes = copy.slice_bytes + copy.owed_bytes;
        self.check_room(copy, SLICE_BYTES_MAX + copy.owed_bytes)?;
        let is_synced = copy.unsynced_bytes + bytes >= UNSYNCED_BYTES_MAX;
        let durability = if is_synced { Durability::Immediate } else { Durability::None };
        let transaction = file::begin_write(&copy.file.database, durability)?;
        let next = append_rows(&self.begin_read()?, &transaction, from, bytes, &mut copy.extent)?;
        transaction.commit().map_err(redb::Error::from)?;
        (copy.next, copy.owed_bytes) = (next, 0);
        copy.slice_bytes = SLICE_BYTES_MAX.min(2 * copy.slice_bytes);
        copy.unsynced_bytes = if is_synced { 0 } else { copy.unsynced_bytes + bytes };
        let (done, total) = copy.extent.bytes();
        copy.meter.set(Work::Rewrite.count(Unit::Bytes, done, total));
        Ok(copy.next.is_none())
    }

    /// Makes everything written so far durable, together with `heads`, the new heads of their shards. If a copy is whole, it
    /// takes the place of the file.
    pub(in crate::store) fn sync(&self, heads: &generation::Heads) -> Result<(), Error> {
        self.retired.lock().retain(File::is_read);
        self.save_erasures()?;
        let stamp = self.erasures.lock().stamp;
        let mut slot = self.copy.lock();
        if let Some(copy) = slot.0.as_ref().filter(|copy| copy.next.is_none()) {
            match self.begin_read().and_then(|reading| copy.finish(&reading, heads, stamp)) {
                Ok(()) => return self.replace(&mut slot),
                Err(error) => slot.fail(self, &error),
            }
        }
        self.with_file(|file| {
            file.read_ages.lock().begin_checkpoint();
            generation::sync(&file.database, heads, stamp)
        })?;
        self.shrink_if_wanted(stamp)?;
        self.measure_allocation();
        Ok(())
    }

    /// An error leaves it open which file has the name, so the store must stop.
    fn replace(&self, slot: &mut Slot) -> Result<(), Error> {
        let Some(Copy { file, sums, .. }) = slot.0.take() else { return Ok(()) };
        let (name, next) = (&self.config.file_name, name_of_next(&self.config.file_name));
        let renamed = file.disk.rename(&next, name);
        let renamed = renamed.and_then(|()| file.disk.rename(&name_of_sums(&next), &name_of_sums(name)));
        renamed.map_err(|error| Error::Disk(Arc::new(error)))?;
        sums.report_to(self.config.fatal.clone());
        let (before, after) = (self.file_size.lock().bytes(), file.size.bytes());
        *self.file_size.lock() = file.size.clone();
        let old = self.database.write().replace(file);
        self.retired.lock().extend(old);
        self.counters.vacuums.fetch_add(1, Ordering::Relaxed);
        *self.usage.lock() = None;
        tracing::info!(before, after, "a copy has replaced the store's file");
        Ok(())
    }
}

impl Slot {
    pub(in crate::store) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    fn fail(&mut self, shared: &Shared, error: &Error) {
        tracing::warn!(%error, "gives up the copy of the store's file");
        self.give_up(shared);
    }

    pub(in crate::store) fn give_up(&mut self, shared: &Shared) {
        if self.0.take().is_some()
            && let Err(error) = shared.remove_copy()
        {
            tracing::warn!(%error, "cannot remove the copy of the store's file");
        }
    }
}

impl Copy {
    /// Brings the rows up to date that a transaction has touched. `reading` sees its result.
    fn follow(&mut self, reading: &Reading, touched: Vec<Touched>) -> Result<(), Error> {
        let is_passed =
            |row: &Touched| self.next.as_ref().is_none_or(|(table, key)| (row.table, &row.key) < (*table, key));
        let (mut passed, ahead): (Vec<_>, Vec<_>) = touched.into_iter().partition(is_passed);
        let bytes_of =
            |rows: &[Touched]| -> usize { rows.iter().filter_map(|row| Some(weigh(&row.key, row.row_bytes?))).sum() };
        self.owed_bytes += bytes_of(&ahead);
        self.unsynced_bytes += bytes_of(&passed);
        if passed.is_empty() {
            return Ok(());
        }
        passed.sort_unstable();
        let transaction = file::begin_write(&self.file.database, Durability::None)?;
        for rows in passed.chunk_by(|one, next| one.table == next.table) {
            let definition = rows[0].table.definition();
            let from = reading.open_table(definition).map_err(redb::Error::from)?;
            let mut to = transaction.open_table(definition).map_err(redb::Error::from)?;
            for key in rows.iter().map(|row| row.key.as_slice()) {
                match from.get(key)? {
                    Some(row) => to.insert(key, row.value())?,
                    None => to.remove(key)?,
                };
            }
        }
        Ok(transaction.commit().map_err(redb::Error::from)?)
    }

    /// Makes a whole copy durable, with these new heads.
    fn finish(&self, reading: &Reading, heads: &generation::Heads, erasures_stamp: u64) -> Result<(), Error> {
        let copied = self.file.begin_read()?;
        // The engine knows these numbers without counting. They reveal code that changes rows without noting them.
        for table in Table::of_generations() {
            let rows = |of: &Reading| -> Result<u64, redb::Error> { Ok(of.open_table(table.definition())?.len()?) };
            let is_equal = rows(reading)? == rows(&copied)?;
            debug_assert!(is_equal, "the copy has missed a change of {table:?}");
            if !is_equal {
                return Err(Error::Stopped(
                    format!("the copy has missed a change of the table {}", table.name()).into(),
                ));
            }
        }
        drop(copied);
        // Earlier checkpoints have written heads to the old file only.
        let mut all = file::shard_heads(reading)?;
        all.extend(heads.iter().map(|(shard, head)| (*shard, head.clone())));
        generation::sync(&self.file.database, &all, erasures_stamp)
    }
}

fn weigh(key: &[u8], row_bytes: usize) -> usize {
    ROW_BYTES_MIN.max(key.len() + row_bytes)
}

/// Copies about `bytes_left` of rows, which follow all rows of the copy. Returns the position of the next one; `None` if none is left.
fn append_rows(
    reading: &Reading,
    transaction: &WriteTransaction,
    (first_table, first_key): &Position,
    mut bytes_left: usize,
    extent: &mut Extent,
) -> Result<Option<Position>, Error> {
    for table in Table::ALL.iter().filter(|table| *table >= first_table) {
        let start = if table == first_table { first_key.as_slice() } else { &[] };
        let from = reading.open_table(table.definition()).map_err(redb::Error::from)?;
        let mut to = transaction.open_table(table.definition()).map_err(redb::Error::from)?;
        // A cursor takes no search per row, and fills each page.
        let mut cursor = to.lower_bound_mut(Bound::Included(start))?;
        for row in from.range(start..)? {
            let (key, row) = row?;
            if bytes_left == 0 {
                cursor.close()?;
                return Ok(Some((*table, key.value().to_vec())));
            }
            cursor.insert_before(key.value(), row.value()).map_err(redb::Error::from)?;
            extent.count(*table, key.value().len() + row.value().len());
            bytes_left = bytes_left.saturating_sub(weigh(key.value(), row.value().len()));
        }
        cursor.close()?;
    }
    Ok(None)
}

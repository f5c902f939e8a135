//! Gives free space back to the file system. The storage engine reuses free pages, but a single used one near the end keeps the
//! file as long as it ever was. So once most of a file is free, its content is copied to a new one, which takes its place.
//!
//! The copy is made beside the other work, one shard after the other. Changes of shards that are still to come are in the old
//! file by then; those of the shard that is being copied are kept and repeated; those of the others go to both files. Once all
//! shards are in both, the next checkpoint makes the new file durable instead of the old one, and renames it. Until then the old
//! file is the store, whatever happens. A power cut between the renaming of the file and that of its checksums leaves checksums
//! of another file, which are void.
//!
//! Shards that share a prefix write each other's pages, so they are copied together, as one *family*. A split changes the families,
//! so a copy that is not whole by then is given up.
//!
//! A copy never takes the disk's reserve: it begins only if it fits, and is given up as soon as it comes near. After each
//! failure the pause before the next attempt doubles.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use redb::{Durability, ReadTransaction, WriteTransaction};

use berth_shared::ids::ShardId;

use super::change::Change;
use super::file::{self, File, Reading, Written};
use super::sums::Sums;
use super::tables::Table;
use super::usage::Usage;
use super::{Config, Error, Shared, generation, layout, name_of_sums, place};
use crate::disk::Disk;

/// Rows and bytes copied in one transaction; a single row may be larger.
const SLICE_ROWS_MAX: usize = 4096;
const SLICE_BYTES_MAX: usize = 1 << 20;
/// Slices after which the new file is synced, so that the engine may forget which of its pages are not.
const SYNCED_SLICES: usize = 64;
/// Limit on the changes that one shard may have while it is copied. Beyond it, the copy is given up.
const LATER_BYTES_MAX: usize = 64 << 20;
/// Doublings of the pause after failed copies: from a minute to about four hours.
const BACKOFF_DOUBLINGS_MAX: u32 = 8;
/// A count of pages that leads to no copy is followed by a pause of this many times its duration.
const PAUSE_PER_COUNT: u32 = 100;

/// Shards that are connected by shared prefixes.
type Family = BTreeSet<ShardId>;

/// The last row that was copied: the number of its table in [`Table::ALL`], and its key. The key is empty before a table's first row.
type Position = (usize, Vec<u8>);

/// The copy that is being made, if any.
#[derive(Debug, Default)]
pub(super) struct Slot(Option<Copy>);

#[derive(Debug)]
struct Copy {
    file: File,
    sums: Arc<Sums>,
    /// Shards with the same rows in both files.
    copied: BTreeSet<ShardId>,
    /// The shards that are being copied, and their changes since that began.
    copying: Option<(Family, Vec<Change>)>,
    later_bytes: usize,
    slices: usize,
    /// Every shard is copied, also those that are not there yet.
    is_whole: bool,
}

/// Name of the new file until it takes the place of `name`.
pub(super) fn name_of_next(name: &str) -> String {
    format!("next.{name}")
}

/// Looks every now and then whether most of the file is free, and then copies it.
pub(super) async fn run(shared: Arc<Shared>) {
    let (spawner, interval) = (shared.seams.spawner, shared.config.vacuum_interval);
    let (mut last_bytes, mut failures) = (0, 0);
    loop {
        spawner.sleep(interval).await;
        let looking = shared.clone();
        // An idle store has no checkpoint that would close a replaced file, and so free its space.
        let tidy = move || {
            looking.retired.lock().retain(File::is_read);
            looking.expire_preparations();
        };
        spawner.blocking(tidy).await;
        match attempt(&shared, last_bytes).await {
            Ok(false) => {}
            Ok(true) => (last_bytes, failures) = (shared.file_size.lock().bytes(), 0),
            Err(error) => {
                let giving_up = shared.clone();
                spawner.blocking(move || giving_up.copy.lock().give_up(&giving_up)).await;
                failures = BACKOFF_DOUBLINGS_MAX.min(failures + 1);
                let pause = interval.saturating_mul(1 << failures);
                tracing::warn!(%error, ?pause, "cannot give the free space of the store's file back; it is tried again");
                spawner.sleep(pause).await;
            }
        }
    }
}

/// Copies the file if most of it is free, it is much longer than after the last copy, and the disk has room. Returns whether
/// the copy has taken its place.
async fn attempt(shared: &Arc<Shared>, last_bytes: u64) -> Result<bool, Error> {
    let Config { vacuum_bytes_min, vacuum_factor, vacuum_interval, .. } = shared.config;
    let (spawner, clock) = (shared.seams.spawner, &shared.seams.clock);
    let bytes = shared.file_size.lock().bytes();
    if bytes < vacuum_bytes_min || bytes < last_bytes * vacuum_factor.min(2) {
        shared.counters.vacuum_lacks_bytes.store(0, Ordering::Relaxed);
        return Ok(false);
    }
    let is_due = async |content: u64| {
        let (looking, is_mostly_free) = (shared.clone(), bytes >= content * vacuum_factor);
        // The pages of the copy may be less full than these.
        let lacking = if is_mostly_free {
            spawner.blocking(move || looking.lacking_bytes(content + content / 2)).await?
        } else {
            0
        };
        if shared.counters.vacuum_lacks_bytes.swap(lacking, Ordering::Relaxed) == 0 && lacking > 0 {
            tracing::warn!(
                bytes,
                content,
                lacking,
                "most of the store's file is free, but a copy of its content does not fit above store.reserve: make room on the \
                 disk, or start the node once with a lower store.reserve. New rows reuse the free pages meanwhile"
            );
        }
        Ok::<_, Error>(is_mostly_free && lacking == 0)
    };
    let usage = *shared.usage.lock();
    if let Some(estimate) = usage.map(|usage| usage.page_bytes_now(shared))
        && !is_due(estimate).await?
    {
        return Ok(false);
    }
    let (began, counting) = (clock.now(), shared.clone());
    let content = spawner.blocking(move || Usage::count(&counting)).await?.page_bytes;
    if !is_due(content).await? {
        spawner.sleep(clock.now().since(began) * PAUSE_PER_COUNT).await;
        return Ok(false);
    }
    tracing::info!(bytes, content, "most of the store's file is free; its content is copied to a new one");
    let (vacuums, beginning) = (shared.counters.vacuums.load(Ordering::Relaxed), shared.clone());
    spawner.blocking(move || beginning.begin_copy()).await?;
    copy(shared).await?;
    // The next checkpoint puts the copy in place, unless it is given up before.
    loop {
        spawner.sleep(vacuum_interval.min(shared.config.checkpoint_interval)).await;
        let looking = shared.clone();
        if spawner.blocking(move || looking.copy.lock().0.is_none()).await {
            let is_replaced = shared.counters.vacuums.load(Ordering::Relaxed) > vacuums;
            return if is_replaced { Ok(true) } else { Err(given_up()) };
        }
    }
}

fn given_up() -> Error {
    Error::Stopped("the copy was given up".into())
}

/// Copies everything.
async fn copy(shared: &Arc<Shared>) -> Result<(), Error> {
    let spawner = shared.seams.spawner;
    loop {
        let looking = shared.clone();
        let shards = spawner.blocking(move || looking.shards_to_copy()).await?;
        if shards.is_empty() {
            break;
        }
        for shard in shards {
            let beginning = shared.clone();
            let Some(mut reading) = spawner.blocking(move || beginning.copy_family(shard)).await? else { continue };
            let mut after = (0, Vec::new());
            loop {
                let (clock, work) = (&shared.seams.clock, shared.clone());
                let began = clock.now();
                let copied = spawner.blocking(move || work.copy_slice(&reading, after).map(|next| (reading, next)));
                let (again, next) = copied.await?;
                let Some(next) = next else { break };
                (reading, after) = (again, next);
                // At least as much time is left to others.
                spawner.sleep(clock.now().since(began).max(Duration::from_millis(1))).await;
            }
        }
    }
    let now = shared.seams.clock.now();
    shared.queue.lock().wrote(0, now);
    shared.work.notify_one();
    Ok(())
}

impl Shared {
    /// The free space that the disk lacks for so many bytes of a copy.
    fn lacking_bytes(&self, bytes: u64) -> Result<u64, Error> {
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

    fn begin_copy(&self) -> Result<(), Error> {
        let disk = self.disk()?;
        let name = name_of_next(&self.config.file_name);
        self.remove_copy()?;
        let (file, sums) = File::open(&*disk, &name, &self.config, self.gate.clone())?;
        let copy =
            Copy { file, sums, copied: BTreeSet::new(), copying: None, later_bytes: 0, slices: 0, is_whole: false };
        self.copy.lock().0 = Some(copy);
        Ok(())
    }

    pub(super) fn disk(&self) -> Result<Arc<dyn Disk>, Error> {
        self.with_file(|file| Ok(file.disk.clone()))
    }

    /// Removes what a copy has left, of this process or an earlier one.
    pub(super) fn remove_copy(&self) -> Result<(), Error> {
        let name = name_of_next(&self.config.file_name);
        let disk = self.disk()?;
        let removed = disk.remove(&name).and_then(|()| disk.remove(&name_of_sums(&name)));
        removed.map_err(|error| Error::Disk(Arc::new(error)))
    }

    /// Changes the file by `change`, which `work` does, and the copy likewise.
    pub(super) fn change<T>(
        &self,
        change: Change,
        work: impl FnOnce(&redb::Database) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut copy = self.copy.lock();
        // First, so that the file itself gets the room that is left.
        if let Some(Err(error)) = copy.0.as_ref().map(|copy| self.check_room(copy, 0)) {
            copy.fail(self, &error);
        }
        let done = self.with_database(work)?;
        if let Err(error) = copy.repeat(change) {
            copy.fail(self, &error);
        }
        Ok(done)
    }

    /// Shards with rows that are not copied yet. If there are none, all later changes go to both files.
    fn shards_to_copy(&self) -> Result<BTreeSet<ShardId>, Error> {
        let mut slot = self.copy.lock();
        let mut shards = shards_of(&*self.begin_read()?)?;
        let copy = slot.copy()?;
        shards.retain(|shard| !copy.copied.contains(shard));
        copy.is_whole = shards.is_empty();
        Ok(shards)
    }

    /// Begins to copy the family of `shard`. `None` if that is copied already.
    fn copy_family(&self, shard: ShardId) -> Result<Option<Reading>, Error> {
        let mut slot = self.copy.lock();
        let copy = slot.copy()?;
        if copy.copied.contains(&shard) {
            return Ok(None);
        }
        let reading = self.begin_read()?;
        let family = family_of(shard, &file::shard_heads(&reading)?);
        (copy.copying, copy.later_bytes) = (Some((family, Vec::new())), 0);
        Ok(Some(reading))
    }

    /// Copies the next rows of the family. `None` once all are there.
    fn copy_slice(&self, reading: &Reading, after: Position) -> Result<Option<Position>, Error> {
        let mut slot = self.copy.lock();
        let copy = slot.copy()?;
        self.check_room(copy, SLICE_BYTES_MAX + copy.later_bytes)?;
        copy.slices += 1;
        let is_synced = copy.slices.is_multiple_of(SYNCED_SLICES);
        let durability = if is_synced { Durability::Immediate } else { Durability::None };
        let transaction = file::begin_write(&copy.file.database, durability)?;
        let (family, _) = copy.copying.as_ref().ok_or_else(given_up)?;
        let next = copy_rows(reading, &transaction, family, after)?;
        transaction.commit().map_err(redb::Error::from)?;
        if next.is_none()
            && let Some((family, later)) = copy.copying.take()
        {
            for change in later {
                change.repeat(&copy.file, &|shard| family.contains(&shard))?;
            }
            copy.copied.extend(family);
        }
        Ok(next)
    }

    /// Makes everything written so far durable, together with `heads`, the new heads of their shards. If a copy is whole, it
    /// takes the place of the file.
    pub(super) fn sync(&self, heads: &generation::Heads) -> Result<(), Error> {
        self.retired.lock().retain(File::is_read);
        let mut slot = self.copy.lock();
        if slot.0.as_ref().is_some_and(|copy| copy.is_whole) {
            match self.sync_copy(&slot, heads) {
                Ok(()) => return self.replace(&mut slot),
                Err(error) => slot.fail(self, &error),
            }
        }
        self.with_database(|database| generation::sync(database, heads))
    }

    fn sync_copy(&self, slot: &Slot, heads: &generation::Heads) -> Result<(), Error> {
        let Some(copy) = &slot.0 else { return Ok(()) };
        // Earlier checkpoints have written heads to the old file only.
        let mut all = file::shard_heads(&*self.begin_read()?)?;
        all.extend(heads.iter().map(|(shard, head)| (*shard, head.clone())));
        generation::sync(&copy.file.database, &all)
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
        *self.written_size.lock() = file.written.clone();
        let old = self.database.write().replace(file);
        self.retired.lock().extend(old);
        self.counters.vacuums.fetch_add(1, Ordering::Relaxed);
        tracing::info!(before, after, "the store's file has given free space back");
        Ok(())
    }
}

impl Slot {
    fn copy(&mut self) -> Result<&mut Copy, Error> {
        self.0.as_mut().ok_or_else(given_up)
    }

    fn repeat(&mut self, change: Change) -> Result<(), Error> {
        let Some(copy) = &mut self.0 else { return Ok(()) };
        if matches!(change, Change::Split(_)) && !copy.is_whole {
            return Err(Error::Stopped("a shard has split while the file was copied".into()));
        }
        change.repeat(&copy.file, &|shard| copy.is_whole || copy.copied.contains(&shard))?;
        if let Some((family, later)) = &mut copy.copying
            && family.iter().any(|shard| change.concerns(*shard))
        {
            copy.later_bytes += change.bytes();
            if copy.later_bytes > LATER_BYTES_MAX {
                return Err(Error::Stopped("a shard changes faster than it is copied".into()));
            }
            later.push(change);
        }
        Ok(())
    }

    fn fail(&mut self, shared: &Shared, error: &Error) {
        tracing::warn!(%error, "gives up the copy of the store's file");
        self.give_up(shared);
    }

    pub(super) fn give_up(&mut self, shared: &Shared) {
        if self.0.take().is_some()
            && let Err(error) = shared.remove_copy()
        {
            tracing::warn!(%error, "cannot remove the copy of the store's file");
        }
    }
}

/// Copies one slice of a family's rows. Returns the position of the last one; `None` if no row is left.
fn copy_rows(
    reading: &Reading,
    transaction: &WriteTransaction,
    family: &Family,
    (first_table, mut last): Position,
) -> Result<Option<Position>, Error> {
    let mut written = Written::default();
    for (number, table) in Table::ALL.iter().enumerate().skip(first_table) {
        let from = reading.open_table(table.definition()).map_err(redb::Error::from)?;
        let mut to = transaction.open_table(table.definition()).map_err(redb::Error::from)?;
        for prefix in family.iter().map(|shard| layout::shard_key(*shard)) {
            let start = prefix.to_vec().max(place::next_key(&last));
            for row in from.range::<&[u8]>(start.as_slice()..)? {
                let (key, row) = row?;
                if !key.value().starts_with(&prefix) {
                    break;
                }
                file::insert(&mut to, &mut written, key.value(), row.value())?;
                if written.rows as usize >= SLICE_ROWS_MAX || written.bytes as usize >= SLICE_BYTES_MAX {
                    return Ok(Some((number, key.value().to_vec())));
                }
            }
        }
        last.clear();
    }
    Ok(None)
}

pub(super) fn family_of(shard: ShardId, heads: &generation::Heads) -> Family {
    let links = || heads.iter().filter_map(|(shard, head)| Some([*shard, head.shared?.shard]));
    let mut family = Family::from([shard]);
    while let Some(link) = links().find(|[one, other]| family.contains(one) != family.contains(other)) {
        family.extend(link);
    }
    family
}

fn shards_of(transaction: &ReadTransaction) -> Result<BTreeSet<ShardId>, Error> {
    let mut shards = BTreeSet::new();
    for kind in Table::ALL {
        let table = transaction.open_table(kind.definition()).map_err(redb::Error::from)?;
        let mut from = Some(ShardId(0));
        while let Some(first) = from {
            let Some(row) = table.range::<&[u8]>(layout::shard_key(first).as_slice()..)?.next() else { break };
            let (key, _) = row?;
            let prefix = key.value().get(..2).unwrap_or_default();
            let damaged = |error| Error::damaged(kind.name(), key.value(), error);
            let shard = layout::shard_of_key(prefix).map_err(damaged)?;
            shards.insert(shard);
            from = shard.0.checked_add(1).map(ShardId);
        }
    }
    Ok(shards)
}

//! Tracks since when a node's files may have erased data. [`super::vacuum`] takes it out of the store's file, and [`crate::wiping`] out of
//! the journal's.
//!
//! Data that the node drops counts as erased too: a snapshot does not tell which erasures it includes, and a replica that has moved away
//! never hears of later ones. So do [kept files](crate::kept), which may be older than any erasure that the node remembers.
//!
//! Rows that were given away have a backlog of their own in the store, which waits for
//! [`Config::dropped_rows_wait`](crate::store::Config). So a node has its room and its disk's time for the moves that follow.
//!
//! The times are saved in a small [JSON file](crate::checked_json), before the checkpoint that makes an erasure durable. After a crash
//! before that, the journal repeats the erasure. Only the oldest time is kept, so further erasures write nothing. Without a valid file,
//! any of the others may have erased data.
//!
//! Each version of the file has a higher *stamp*, which checkpoints [note in the store](crate::store::origin). A file with a lower one than the
//! store's is an older copy, and counts as missing.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::disk::Disk;
use crate::record::AgendaChange;
use crate::store::{Changes, Error, Shared, Store, StoredEvent};
use crate::{checked_json, kept};

pub const FILE: &str = "erasures.json";

/// Dropped data is most likely not erased. So a lack of room to clean it is no obstacle until half of the promised day is over.
const DROPPED_BLOCKED_AFTER: Duration = Duration::from_hours(12);

/// The erased data that a node's files may still have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ErasureStatus {
    /// Time since the node learned of the oldest such erasure; `None` if there is none.
    pub age: Option<Duration>,
    /// Free space that the disk lacks for rewriting the files. It is 0 at first if they only have dropped data.
    pub lacking_bytes: u64,
    /// True if it may be in damaged files that a repair keeps.
    pub is_in_kept_files: bool,
    /// True if it may be in foreign files, which an operator must remove.
    pub is_in_foreign_files: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub(in crate::store) struct Erasures {
    pub(in crate::store) store: Backlog,
    /// Rows that have left the store without being erased here.
    pub(in crate::store) dropped: Backlog,
    journal: Backlog,
    /// For damaged and foreign files together.
    kept_micros: Option<u64>,
    /// True if the files may have more than dropped data: an erasure that was applied here, or one of which the record is lost.
    has_erasure: bool,
    has_damaged_files: bool,
    has_foreign_files: bool,
    /// The stamp of the last record that was written, or should have been; 0 if there is none.
    pub(in crate::store) stamp: u64,
}

/// The erasures that some files still have. They leave in *rounds*, each of which covers those from before its beginning. Times are in
/// microseconds since 1970.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Backlog {
    /// The oldest erasure that the present round covers.
    round_micros: Option<u64>,
    /// The oldest one since that round began.
    later_micros: Option<u64>,
    /// Free space that the disk lacks for the round.
    pub(crate) lacking_bytes: u64,
}

/// The content of [`FILE`]: the oldest erasure in each sort of file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::store) struct Record {
    store_micros: Option<u64>,
    journal_micros: Option<u64>,
    kept_micros: Option<u64>,
    /// False in the files of clusters before version 20, whose nodes could erase without updating this file.
    is_complete: bool,
    /// The time of writing, or more if the clock has gone back.
    #[serde(default)]
    stamp: u64,
    /// True if `store_micros` is only about dropped rows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    store_may_wait: bool,
    /// True if all times are only about dropped data, including what snapshots have replaced.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_only_dropped: bool,
}

impl Store {
    pub fn erasure_status(&self) -> ErasureStatus {
        let (erasures, now) = (*self.shared.erasures.lock(), self.shared.seams.clock.wall_micros());
        let age = erasures.oldest_micros().map(|oldest| Duration::from_micros(now.abs_diff(oldest)));
        let is_due = erasures.has_erasure || age >= Some(DROPPED_BLOCKED_AFTER);
        ErasureStatus {
            age,
            lacking_bytes: if is_due { erasures.store.lacking_bytes.max(erasures.journal.lacking_bytes) } else { 0 },
            is_in_kept_files: erasures.has_damaged_files,
            is_in_foreign_files: erasures.has_foreign_files,
        }
    }

    pub(crate) fn with_journal_erasures<T>(&self, work: impl FnOnce(&mut Backlog) -> T) -> T {
        work(&mut self.shared.erasures.lock().journal)
    }

    /// Looks for kept files, and for room to wipe the journal, and saves what has changed. Blocks.
    pub(crate) fn review_erasures(&self) -> Result<(), Error> {
        let shared = &self.shared;
        let (disk, space, now) = (shared.disk()?, shared.space(), shared.seams.clock.wall_micros());
        let has_damaged = !kept::files(&*disk).map_err(failed)?.is_empty();
        let has_foreign = kept::has_foreign_files(&*disk).map_err(failed)?;
        let lacking = (2 * disk.segment_bytes() + shared.kept_bytes(space)).saturating_sub(space.free);
        {
            let mut erasures = shared.erasures.lock();
            (erasures.has_damaged_files, erasures.has_foreign_files) = (has_damaged, has_foreign);
            erasures.kept_micros = (has_damaged || has_foreign).then_some(erasures.oldest_micros().unwrap_or(now));
            erasures.journal.lacking_bytes = if erasures.journal.is_pending() { lacking } else { 0 };
        }
        shared.save_erasures()
    }
}

impl Shared {
    pub(in crate::store) fn note_erasures(&self, changes: &Changes) {
        let mut beginnings = changes.entities.iter().filter_map(|change| change.beginning.as_ref());
        if beginnings.any(StoredEvent::is_erasure) || changes.agenda.iter().any(AgendaChange::ends_erasure) {
            self.note_in_all_files(true);
        }
    }

    /// Notes that so many bytes of rows were removed because no replica here holds them any more.
    pub(in crate::store) fn note_dropped_rows(&self, bytes: usize) {
        if bytes > 0 && self.config.tracks_erasures {
            let now = self.seams.clock.wall_micros();
            let mut erasures = self.erasures.lock();
            erasures.dropped.later_micros.get_or_insert(now);
            erasures.journal.later_micros.get_or_insert(now);
        }
    }

    /// Notes that a replica is deleted or replaced. Its log may have entries even if the store has no row of it.
    pub(in crate::store) fn note_dropped_log(&self) {
        if self.config.tracks_erasures {
            let now = self.seams.clock.wall_micros();
            self.erasures.lock().journal.later_micros.get_or_insert(now);
        }
    }

    /// Notes that a snapshot replaces a replica's data.
    pub(in crate::store) fn note_replaced(&self) {
        self.note_in_all_files(false);
    }

    fn note_in_all_files(&self, is_erasure: bool) {
        if self.config.tracks_erasures {
            let now = self.seams.clock.wall_micros();
            let mut erasures = self.erasures.lock();
            erasures.has_erasure |= is_erasure;
            erasures.store.later_micros.get_or_insert(now);
            erasures.journal.later_micros.get_or_insert(now);
        }
    }

    /// `stamp_min` is the stamp in the store. Blocks.
    pub(in crate::store) fn load_erasures(&self, disk: &dyn Disk, stamp_min: u64) {
        if !self.config.tracks_erasures {
            return;
        }
        let mut saved =
            Record::read(disk).inspect_err(|error| tracing::warn!(%error, "cannot read {FILE}")).ok().flatten();
        if saved.take_if(|saved| saved.stamp < stamp_min).is_some() {
            tracing::warn!("{FILE} is older than the store, so all files are cleaned of erased data");
        }
        let Record { store_micros, journal_micros, kept_micros, is_complete, stamp, store_may_wait, is_only_dropped } =
            saved.unwrap_or_default();
        let since = |later_micros| Backlog { later_micros, ..Backlog::default() };
        *self.erasures.lock() = Erasures {
            store: since(store_micros.filter(|_| !store_may_wait)),
            dropped: since(store_micros.filter(|_| store_may_wait)),
            journal: since(journal_micros),
            kept_micros,
            has_erasure: !is_only_dropped && store_micros.or(journal_micros).is_some(),
            stamp: stamp.max(stamp_min),
            ..Erasures::default()
        };
        *self.saved_erasures.lock() = saved;
        let is_new = self.queue.lock().is_new();
        if !is_complete && !is_new {
            self.note_in_all_files(true);
        }
    }

    /// Writes the file if it is out of date, or else removes it; the next call then tries again. An error means that the file may hide
    /// an erasure, which therefore must not become durable. Blocks.
    pub(in crate::store) fn save_erasures(&self) -> Result<(), Error> {
        if !self.config.tracks_erasures || self.gate.is_shut() {
            return Ok(());
        }
        let mut saved = self.saved_erasures.lock();
        let (Erasures { store, dropped, journal, kept_micros, has_erasure, stamp, .. }, is_pending) = {
            let mut erasures = self.erasures.lock();
            let is_pending = erasures.are_in_store() || erasures.journal.is_pending();
            erasures.has_erasure &= is_pending;
            (*erasures, is_pending)
        };
        let mut record = Record {
            store_micros: store.oldest_micros().into_iter().chain(dropped.oldest_micros()).min(),
            journal_micros: journal.oldest_micros(),
            kept_micros,
            is_complete: true,
            stamp,
            store_may_wait: dropped.is_pending() && !store.is_pending(),
            is_only_dropped: is_pending && !has_erasure,
        };
        if *saved == Some(record) {
            return Ok(());
        }
        let Ok(disk) = self.disk() else { return Ok(()) };
        record.stamp = self.seams.clock.wall_micros().max(stamp.saturating_add(1));
        let written = record.write(&*disk).inspect_err(|error| tracing::warn!(%error, "cannot write {FILE}"));
        *saved = written.is_ok().then_some(record);
        // Not before the write, or a crash could leave the store ahead of a file that nobody has replaced.
        self.erasures.lock().stamp = record.stamp;
        if written.is_err() && (record.store_micros.is_some() || journal.is_pending()) {
            // After a crash, an outdated file would hide erasures. A missing one has all files cleaned.
            disk.remove(FILE).map_err(failed)?;
        }
        Ok(())
    }
}

impl Erasures {
    fn oldest_micros(&self) -> Option<u64> {
        [self.store, self.dropped, self.journal].iter().filter_map(Backlog::oldest_micros).chain(self.kept_micros).min()
    }

    /// True while the store has dropped rows that are younger than `wait`, and nothing else that is to be cleaned.
    pub(in crate::store) fn waits(&self, now_micros: u64, wait: Duration) -> bool {
        let is_young = |oldest: u64| Duration::from_micros(now_micros.abs_diff(oldest)) < wait;
        !self.store.is_pending() && self.dropped.oldest_micros().is_some_and(is_young)
    }

    pub(in crate::store) fn are_in_store(&self) -> bool {
        self.store.is_pending() || self.dropped.is_pending()
    }

    pub(in crate::store) fn begin_store_round(&mut self) {
        self.store.begin_round();
        self.dropped.begin_round();
    }

    pub(in crate::store) fn finish_store_round(&mut self) {
        self.store.finish_round();
        self.dropped.finish_round();
    }
}

impl Backlog {
    pub(crate) fn oldest_micros(&self) -> Option<u64> {
        self.round_micros.or(self.later_micros)
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.oldest_micros().is_some()
    }

    /// The new round also covers one that has not finished.
    pub(crate) fn begin_round(&mut self) {
        (self.round_micros, self.later_micros) = (self.oldest_micros(), None);
    }

    pub(crate) fn finish_round(&mut self) {
        (self.round_micros, self.lacking_bytes) = (None, 0);
    }
}

impl Record {
    fn read(disk: &dyn Disk) -> io::Result<Option<Self>> {
        Ok(disk.read_small(FILE)?.map(|bytes| checked_json::decode(&bytes)).transpose()?)
    }

    fn write(&self, disk: &dyn Disk) -> io::Result<()> {
        disk.write_small(FILE, &checked_json::encode(self)?)
    }
}

fn failed(error: io::Error) -> Error {
    Error::Disk(Arc::new(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stored sample.
    const SAMPLE: &str = r#"{
  "checksum": "86f02730",
  "store_micros": null,
  "journal_micros": 7,
  "kept_micros": 5,
  "is_complete": true,
  "stamp": 9
}"#;

    #[test]
    fn a_record_has_these_bytes() {
        let record =
            Record { journal_micros: Some(7), kept_micros: Some(5), is_complete: true, stamp: 9, ..Record::default() };
        assert_eq!(checked_json::encode(&record).unwrap(), SAMPLE.as_bytes());
        assert_eq!(checked_json::decode::<Record>(SAMPLE.as_bytes()).unwrap(), record);
    }
}

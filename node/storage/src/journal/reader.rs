//! Reads entries, recent ones from memory and older ones from the log's files, while batches are written and segments reused.

use std::io;
use std::ops::Range;

use berth_shared::ids::{LogIndex, ShardId};

use super::state::RowPlace;
use super::{Entry, Error, Journal, layout};
use crate::disk::PlainFile;

impl Journal {
    /// Reads the entries of `range` that the log has, without a gap.
    pub async fn entries(&self, shard: ShardId, range: Range<LogIndex>) -> io::Result<Vec<Entry>> {
        self.entries_within(shard, range, u64::MAX).await
    }

    /// Reads the first entries of `range`: at most `bytes_max`, but at least one if the log has any of them.
    pub async fn entries_within(
        &self,
        shard: ShardId,
        range: Range<LogIndex>,
        bytes_max: u64,
    ) -> io::Result<Vec<Entry>> {
        let mut missed: Vec<RowPlace> = Vec::new();
        loop {
            let plan = self.shared.state.lock().plan_read(shard, range.clone(), bytes_max);
            if plan.on_disk.is_empty() {
                return Ok(plan.in_memory);
            }
            if plan.on_disk == missed {
                let what = format!("a row of shard {shard} in {range:?} is not what was written");
                self.report_damage(&what);
                let damaged = Error::Damaged { file: self.shared.file.clone(), what };
                return Err(io::Error::new(io::ErrorKind::InvalidData, damaged));
            }
            if let Some(mut entries) = self.read(shard, plan.on_disk.clone()).await? {
                entries.extend(plan.in_memory);
                return Ok(entries);
            }
            // A row was copied or removed between plan and read, and its segment reused: plan again.
            missed = plan.on_disk;
        }
    }

    /// `None` if a row is no longer at its position.
    pub(super) async fn read(&self, shard: ShardId, places: Vec<RowPlace>) -> io::Result<Option<Vec<Entry>>> {
        let closed = || io::Error::other("the journal is closed");
        let _permit = self.shared.readers.acquire().await.map_err(|_| closed())?;
        let files = self.shared.files.lock().clone();
        if files.is_empty() {
            return Err(closed());
        }
        let read = self.shared.seams.spawner.blocking(move || read_rows(&files, shard, &places)).await;
        read.inspect_err(|error| self.report_damage(&error.to_string()))
    }
}

fn read_rows(files: &[PlainFile], shard: ShardId, places: &[RowPlace]) -> io::Result<Option<Vec<Entry>>> {
    let mut entries = Vec::with_capacity(places.len());
    let mut row = Vec::new();
    for place in places {
        row.resize(place.bytes as usize, 0);
        files[place.file as usize].read_at(u64::from(place.offset), &mut row)?;
        match layout::read_entry(&row) {
            Ok((of, entry)) if of == shard && entry.log_id == place.log_id => entries.push(entry),
            _ => return Ok(None),
        }
    }
    Ok(Some(entries))
}

//! Keeps two histories of a shard out of one timeline. They come about when nodes start from older copies of their disks: the shard
//! then writes other entries under indexes that are archived already.

use berth_node_shard::table::Replica;

use super::{Failed, Parts, Writer};
use crate::planted::{self, Bug};
use crate::positions::{EntryMark, Position};
use crate::timelines::Note;

/// A timeline that turns out to be rolled back within this time is passed over. A later one is left to the operator.
const EARLY_MICROS_MAX: u64 = 300 * 1_000_000;

impl Writer {
    /// Fails if the archive has entries up to `position` that the shard lacks. Returns false if this node cannot tell.
    pub(super) async fn can_continue(&self, hosted: &Replica, position: Position) -> Result<bool, Failed> {
        let (shard, Parts { lag, shard_table, .. }) = (hosted.shard.id(), &self.parts);
        if self.has_archived_entries(hosted, position).await? {
            return Ok(true);
        }
        // A former owner may just be behind its successor.
        let Some(term) = hosted.group.term() else {
            self.progress.release(shard);
            return Ok(false);
        };
        if !hosted.group.confirm(term).await {
            return Ok(false);
        }
        if self.has_archived_entries(hosted, position).await? {
            return Ok(true);
        }
        lag.set_fork(Some(Failed::Forked(shard).to_string()));
        let is_same = |end: &Position| (end.incarnation, end.index) == (position.incarnation, position.index);
        if let Some(cut) = self.history().await?.last_cut()
            && cut.ends.get(&shard.0).is_some_and(is_same)
            && !planted::is(Bug::KeepRolledBackTimeline)
        {
            // The whole timeline is given up, because the other shards belong to the same history as this one.
            let is_early = self.parts.seams.clock.wall_micros() < cut.micros.saturating_add(EARLY_MICROS_MAX);
            let note = if is_early { Note::RolledBack } else { Note::RolledBackLate };
            note.put(&self.location.cluster_folder(), self.timeline).await?;
            return Err(Failed::Forked(shard));
        }
        if !position.is_forked && position.incarnation == hosted.shard.machine().head().incarnation {
            // The log will grow past that position and be purged, and then nothing else would show the fork.
            self.progress.set(shard, Some(Position { is_forked: true, ..position }));
            self.put_positions(self.progress.stored(shard_table.founded())).await?;
        }
        Err(Failed::Forked(shard))
    }

    async fn has_archived_entries(&self, hosted: &Replica, position: Position) -> Result<bool, Failed> {
        let head = hosted.shard.machine().head().clone();
        if position.incarnation != head.incarnation {
            // A recovery begins a new history, which gets a base of its own.
            return Ok(position.incarnation < head.incarnation);
        }
        if position.is_forked || position.index > head.applied.map_or(0, |applied| applied.index) {
            return Ok(false);
        }
        let Some(last) = position.last_entry else { return Ok(true) };
        let entries =
            self.parts.journal.entries_within(hosted.shard.id(), last.index..last.index + 1, u64::MAX).await?;
        Ok(entries.iter().all(|entry| EntryMark::of(entry) == last))
    }
}

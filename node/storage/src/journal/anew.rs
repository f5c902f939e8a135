//! Replaces a journal that cannot be used by an empty one, whose logs continue after the store's checkpoints. Blocking.
//!
//! The node no longer knows what it has voted for and acknowledged. So each replica gets an id that its group has never seen: it
//! answers no message for the former member, and has no vote until an owner has added it like any new replica. Its store has only
//! committed entries, so it can catch up from there.

use std::collections::BTreeMap;
use std::io;

use berth_shared::ids::{LogId, ReplicaId, ShardId};
use berth_shared::seam::Random;

use super::layout::{Deletion, ShardState};
use super::log::Log;
use super::{Config, Entry, Vote, end};
use crate::disk::Disk;
use crate::kept;

/// A new journal begins with a small segment unless so many usual ones fit. The old files go only once it works.
const SEGMENTS_FITTING_MIN: u64 = 4;
const SMALL_SEGMENT_BYTES: u64 = 256 << 10;
/// Bytes of segments per byte of the entries in them, at most.
const FILE_BYTES_PER_BYTE: u64 = 4;

/// The room that a new journal needs for these entries, beyond its first segment.
pub fn room_for(remains: &BTreeMap<ShardId, Vec<Entry>>) -> u64 {
    FILE_BYTES_PER_BYTE * remains.values().flatten().map(|entry| entry.memory_bytes() as u64).sum::<u64>()
}

/// True if a journal with the usual name has files of this name.
pub fn is_file(name: &str) -> bool {
    name == end::FILE || name.strip_prefix("log.").is_some_and(|number| number.parse::<u32>().is_ok())
}

/// Sets the journal's files aside, and creates a new one. `applied` has the last entry of each shard in the store. The caller
/// appends the `remains` of the old journal next.
pub fn begin_anew(
    disk: &dyn Disk,
    applied: &BTreeMap<ShardId, LogId>,
    remains: &BTreeMap<ShardId, Vec<Entry>>,
    random: &dyn Random,
) -> io::Result<()> {
    let (prefix, mut names) = (kept::next_prefix(disk)?, disk.names()?);
    names.retain(|name| is_file(name));
    // The first segment goes first. After a crash, the rest must not pass for a whole journal.
    names.sort_by_key(|name| name == end::FILE);
    for name in names {
        disk.rename(&name, &format!("{prefix}{name}"))?;
    }
    let state = |applied: LogId, last: LogId| ShardState {
        replica: Some(ReplicaId(random.next_u64())),
        vote: Some(Vote { term: last.term, replica: ReplicaId::default(), committed: false }),
        committed: Some(applied),
        purged: Some(applied),
        // Until its first new entry, the replica counts as one that has lost some.
        floor: Some(LogId { index: last.index + 1, ..last }),
        deletion: Deletion::None,
        first: applied.index + 1,
        end: applied.index + 1,
    };
    let last = |shard: &ShardId| Some(remains.get(shard)?.last()?.log_id);
    let states =
        applied.iter().map(|(shard, applied)| (*shard, state(*applied, last(shard).unwrap_or(*applied)))).collect();
    let usual = disk.segment_bytes();
    let is_tight = disk.space().is_ok_and(|space| space.free < SEGMENTS_FITTING_MIN * usual + room_for(remains));
    let bytes = if is_tight { usual.min(SMALL_SEGMENT_BYTES) } else { usual };
    Log::create_with(disk.share(), &Config::default().name, random.next_u64(), states, bytes).map(drop)
}

#[cfg(test)]
mod tests {
    use berth_shared::seam::Seams;

    use super::*;
    use crate::disk::SimulatedDisk;
    use crate::journal::{Journal, Payload};

    #[tokio::test(start_paused = true)]
    async fn a_journal_without_room_begins_small_and_grows() {
        let (seams, shard, id) = (Seams::simulated(1), ShardId(0), |index| LogId { term: 1, index });
        let mut disk = SimulatedDisk::with_segments(1 << 20);
        disk.set_capacity(Some(300 << 10));
        begin_anew(&disk, &BTreeMap::from([(shard, id(0))]), &BTreeMap::new(), &*seams.random).unwrap();
        for index in 1..=20 {
            disk = disk.power_cut(index);
            let journal = Journal::open_alone(&disk, Config::default(), seams.clone()).await.unwrap();
            assert_eq!(journal.log_state(shard).last, Some(id(index - 1)));
            let entry = Entry { log_id: id(index), payload: Payload::Membership(vec![7; 100_000].into()) };
            journal.append(shard, vec![entry], Box::new(drop)).await.unwrap();
            journal.flushed().await.unwrap();
        }
        assert_eq!(["log.0", "log.1", "log.2"].map(|name| disk.file_bytes(name) >> 10), [256, 512, 1024]);
    }
}

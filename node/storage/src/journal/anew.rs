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
    Log::create(disk.share(), &Config::default().name, random.next_u64(), states).map(drop)
}

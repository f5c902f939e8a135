//! Decides which replicas a repair replays, so that it does not fill the disk while the damaged files are still there. Pure.
//!
//! A replica that is left out stays dormant. Other nodes rebuild it, or else a start with more room replays it.

use std::collections::BTreeSet;

use berth_shared::ids::ShardId;

use crate::disk::Space;

/// Room for an empty store or journal, and for the small files. No repair begins with less, and no replay takes it.
pub(super) const FREE_BYTES_MIN: u64 = 1 << 20;
/// The store's pages may be half empty.
const STORE_BYTES_PER_BYTE: u64 = 2;

#[derive(Debug)]
pub(super) struct Room {
    bytes: u64,
    pub(super) left_out: BTreeSet<ShardId>,
}

impl Room {
    /// `space` is `None` if there is no limit. A quarter of the reserve stays free for the entries that arrive next.
    pub(super) fn new(space: Option<Space>, reserve: u64) -> Self {
        let spare = |space: Space| space.free.saturating_sub(space.reserve(reserve) / 4 + FREE_BYTES_MIN);
        Self { bytes: space.map_or(u64::MAX, spare), left_out: BTreeSet::new() }
    }

    /// Sets room aside for so many bytes of a shard's entries. If they do not fit, leaves the shard out and returns false.
    pub(super) fn take(&mut self, shard: ShardId, entry_bytes: u64) -> bool {
        match self.bytes.checked_sub(STORE_BYTES_PER_BYTE * entry_bytes) {
            Some(left) => self.bytes = left,
            None => _ = self.left_out.insert(shard),
        }
        !self.left_out.contains(&shard)
    }
}

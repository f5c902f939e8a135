//! Tells the store's background work how much it may write, by the free space on the disk. Blocking; changes nothing.
//!
//! The engine copies every page that it changes, and reuses the old one only after a checkpoint, and after every earlier read has
//! ended. So even a removal needs room. The less there is, the smaller are its steps, and the sooner a checkpoint follows.
//!
//! Commands are refused at the reserve, so all work that takes room stops above it:
//!
//! | work | stops at |
//! | --- | --- |
//! | a snapshot that adds a replica to a node with data | [`Shared::kept_bytes`] and the [headroom](Space::headroom) |
//! | other received snapshots, restores, copies of the file or the journal | [`Shared::kept_bytes`] |
//! | the preparation of a split, and jobs that add rows | [`Purpose::Growth`] |
//! | a snapshot that is read, for a node or for the archive | half of the room: see [`crate::store::long_reads`] |
//!
//! Only work that frees room uses the reserve: removals, and a snapshot that replaces old data on a disk that is already low.

use std::io;
use std::sync::Arc;

use crate::disk::Space;
use crate::store::{Error, Shared, Store};

/// Bounds of the bytes of rows that one step of a removal reads or changes.
const STEP_BYTES_MIN: u64 = 4096;
const STEP_BYTES_MAX: u64 = 1 << 20;
/// A step takes at most this fraction of the free space, unless it is the smallest.
const STEPS_PER_FREE_SPACE: u64 = 32;
/// Even the smallest step and its checkpoint may need this much.
pub(super) const FREE_BYTES_MIN: u64 = 128 << 10;

/// The purpose of background work, which decides how much of the reserve it may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// It adds rows, and stops before commands would be refused.
    Growth,
    /// It frees room in the end, and may use most of the reserve.
    Removal,
}

/// The room that a node has for the replicas of others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaRoom {
    pub stored_bytes: u64,
    pub spare_bytes: u64,
}

/// The room for the next step of a removal.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct Allowance {
    pub(in crate::store) step_bytes: usize,
    pub(in crate::store) free_bytes: u64,
}

impl Store {
    /// Fails if the disk is too full for work of this purpose. Blocks.
    pub fn check_room(&self, purpose: Purpose) -> Result<(), Error> {
        self.shared.check_room_for(purpose)
    }

    /// True if less than the reserve is left. Blocks.
    pub fn is_nearly_full(&self) -> bool {
        let space = self.shared.space();
        self.shared.room_for_rows(space) < space.reserve(self.shared.config.reserve_bytes)
    }

    /// Estimates the bytes that the content takes in the file, and those of further replicas that the node would take. Blocks.
    pub fn room_for_replicas(&self) -> ReplicaRoom {
        let shared = &self.shared;
        let stored_bytes = shared.allocated_bytes().saturating_sub(shared.reusable_bytes());
        ReplicaRoom { stored_bytes, spare_bytes: shared.spare_bytes().saturating_sub(shared.headroom_bytes()) }
    }
}

impl Shared {
    pub(in crate::store) fn check_room_for(&self, purpose: Purpose) -> Result<(), Error> {
        let (space, reserve) = (self.space(), self.config.reserve_bytes);
        let has_room = match purpose {
            Purpose::Growth => self.room_for_rows(space) >= space.kept_by_work(reserve),
            Purpose::Removal => space.allows_removals(reserve),
        };
        if has_room {
            return Ok(());
        }
        let message = "the disk is nearly full; free some space or enlarge the disk";
        Err(Error::Disk(Arc::new(io::Error::new(io::ErrorKind::StorageFull, message))))
    }

    fn room_for_rows(&self, space: Space) -> u64 {
        // Earlier steps may be in memory only, and can be larger than a small disk's reserve.
        let pending_bytes = self.queue.lock().pending_bytes(&self.config);
        space.with_reusable(self.reusable_bytes()).free.saturating_sub(pending_bytes)
    }

    pub(in crate::store) fn headroom_bytes(&self) -> u64 {
        self.space().headroom(self.allocated_bytes())
    }

    /// The bytes that snapshots may take, in the file's free pages or beyond them.
    pub(in crate::store) fn spare_bytes(&self) -> u64 {
        let space = self.space();
        space.with_reusable(self.reusable_bytes()).free.saturating_sub(self.kept_bytes(space))
    }

    /// The bytes that a snapshot may take if it leaves only a third of the reserve. Free pages do not count below a quarter,
    /// because the engine may prefer new ones.
    pub(in crate::store) fn replacing_bytes(&self) -> u64 {
        let space = self.space();
        let reserve = space.reserve(self.config.reserve_bytes);
        if space.free < reserve / 4 {
            return 0;
        }
        let kept_bytes = reserve / 3 + 2 * self.queue.lock().pending_bytes(&self.config);
        space.with_reusable(self.reusable_bytes()).free.saturating_sub(kept_bytes)
    }

    /// Snapshots and copies of the file also leave room for the changes that are on their way into the file.
    pub(in crate::store) fn kept_bytes(&self, space: Space) -> u64 {
        space.kept_by_work(self.config.reserve_bytes) + 2 * self.queue.lock().pending_bytes(&self.config)
    }

    /// `None` if removals must wait: nothing fits, or a long read would let them use up the reserve.
    pub(in crate::store) fn allowance(&self) -> Option<Allowance> {
        let space = self.space();
        self.end_costly_reads(space);
        let is_read = self.with_file(|file| Ok(file.read_ages.lock().has_long_read())).unwrap_or(false);
        // The pages that a read keeps never return to the disk, so more than the least room must be left when it ends.
        let needed = if is_read {
            (space.reserve(self.config.reserve_bytes) / 2).max(4 * FREE_BYTES_MIN)
        } else {
            FREE_BYTES_MIN
        };
        let step_bytes = (space.free / STEPS_PER_FREE_SPACE).clamp(STEP_BYTES_MIN, STEP_BYTES_MAX) as usize;
        (space.free >= needed).then_some(Allowance { step_bytes, free_bytes: space.free })
    }

    /// Tells the queue how many changes it may hold, and returns the free bytes. Holding and long reads end well before the reserve.
    pub(in crate::store) fn look_at_disk(&self) -> u64 {
        let space = self.space();
        self.end_costly_reads(space);
        let spare_bytes = space.free.saturating_sub(2 * space.reserve(self.config.reserve_bytes));
        self.queue.lock().note_spare_bytes(spare_bytes, self.seams.clock.now());
        space.free
    }

    /// A file system that does not tell its space holds nothing up.
    pub(in crate::store) fn space(&self) -> Space {
        let space = self.disk().ok().and_then(|disk| disk.space().ok());
        space.unwrap_or(Space { free: u64::MAX, total: u64::MAX })
    }
}

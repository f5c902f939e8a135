//! Says which writes the disks of a shard's nodes have room for. The node judges that; nothing here looks at a disk.

use std::sync::atomic::Ordering;

use crate::Shard;

impl Shard {
    /// True if the disks are too full for commands and timers.
    pub fn lacks_room(&self) -> bool {
        self.state.lacks_room.load(Ordering::Relaxed)
    }

    pub fn set_lacks_room(&self, lacks_room: bool) {
        self.state.lacks_room.store(lacks_room, Ordering::Relaxed);
    }

    /// True if they are too full even for deletions, erasures and the messages that are under way.
    pub fn is_full(&self) -> bool {
        self.state.is_full.load(Ordering::Relaxed)
    }

    pub fn set_full(&self, is_full: bool) {
        self.state.is_full.store(is_full, Ordering::Relaxed);
    }

    /// True if the other voters with room are a majority, so that any lack of room is this node's alone.
    pub fn others_have_room(&self) -> bool {
        self.state.others_have_room.load(Ordering::Relaxed)
    }

    pub fn set_others_have_room(&self, have_room: bool) {
        self.state.others_have_room.store(have_room, Ordering::Relaxed);
    }
}

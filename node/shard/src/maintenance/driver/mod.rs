//! The driver runs all passes over entities. A [`Job`] supplies one step, and the driver does the rest: it keeps the
//! cursor, checks the room on the disks, rests between steps, repeats those that fail, and reports what each pass waits
//! for. It knows nothing of any job's work.

mod job;
mod pass;
mod queue;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use berth_shared::ids::ShardId;
use berth_shared::seam::BootInstant;
use parking_lot::Mutex;

use crate::Shard;
use crate::state::time::{SharedTrust, Trust};
pub use job::{AgreedClock, Job, Name, Next, Pace, Room, Wait};
pub use pass::{Pass, Stepped};
pub use queue::Queue;

/// A pass that has waited for this long is stalled.
const STALL_TIME: Duration = Duration::from_secs(60);

/// The driver of one node. It holds no shard.
#[derive(Clone, Debug)]
pub struct Driver {
    trust: Arc<SharedTrust>,
    disk_is_low: Arc<AtomicBool>,
    board: Arc<Mutex<Board>>,
}

/// A pass that is under way.
#[derive(Clone, Debug)]
pub struct Progress {
    pub job: Name,
    pub shard: ShardId,
    /// Empty if the pass covers all kinds.
    pub kind: String,
    /// Its latest obstacle, and the time of the first one since it has advanced.
    pub waits: Option<(Wait, BootInstant)>,
}

#[derive(Debug, Default)]
struct Board {
    /// By number. A pass removes its entry when it is dropped.
    passes: BTreeMap<u64, Progress>,
    last_number: u64,
    steps: BTreeMap<Name, u64>,
    /// The passes of a replica that have the same pace rest together, so that one does not fill the pauses of another.
    rests: BTreeMap<(ShardId, Pace), BootInstant>,
}

impl Driver {
    /// `trust` is that in the clock of the shards, and `disk_is_low` concerns this node's own disk.
    pub fn new(trust: Arc<SharedTrust>, disk_is_low: Arc<AtomicBool>) -> Self {
        Self { trust, disk_is_low, board: Arc::default() }
    }

    /// A driver for shards without a node, which trusts their clock.
    pub fn standalone() -> Self {
        Self::new(Arc::new(SharedTrust::new(Trust::Checked)), Arc::default())
    }

    /// Prepares a pass of `job` over the entities of `kind`, which is empty if the pass covers all kinds.
    pub fn pass<J: Job>(&self, shard: &Arc<Shard>, name: Name, kind: &str, job: J) -> Pass<J> {
        let mut board = self.board.lock();
        board.last_number += 1;
        let number = board.last_number;
        board.passes.insert(number, Progress { job: name, shard: shard.id(), kind: kind.to_owned(), waits: None });
        drop(board);

        Pass::new(self.clone(), (number, name, kind.to_owned()), shard.clone(), job)
    }

    pub fn passes(&self) -> Vec<Progress> {
        self.board.lock().passes.values().cloned().collect()
    }

    /// The steps that a job has completed on this node.
    pub fn steps(&self, job: Name) -> u64 {
        self.board.lock().steps.get(&job).copied().unwrap_or_default()
    }
}

impl Progress {
    /// The obstacle of a pass that is stalled.
    pub fn stalled_by(&self, now: BootInstant) -> Option<&Wait> {
        self.waits.as_ref().filter(|(_, since)| now.since(*since) >= STALL_TIME).map(|(wait, _)| wait)
    }
}

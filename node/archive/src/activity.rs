//! Tells whether any shard of the cluster takes writes. While one does, the owners of idle shards store their positions in every
//! round too, so that a restore finds a recent time that all shards have reached.
//! It also tells the writer of repairs, after which a shard needs a new base.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use berth_shared::ids::{NodeId, ShardId};
use berth_shared::seam::BootInstant;

/// Time for the news of a write to reach all nodes.
const GOSSIP_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub struct Activity(Mutex<Writers>);

#[derive(Debug, Default)]
struct Writers {
    /// This node counts as writing until then.
    until: Option<BootInstant>,
    others_write: bool,
    other_owners: Vec<NodeId>,
    /// For each repaired shard, the time before which its bases may be wrong.
    repaired_micros: BTreeMap<ShardId, u64>,
}

impl Activity {
    /// True if the shards of this node have had new entries within the last rounds.
    pub fn writes(&self, now: BootInstant) -> bool {
        self.0.lock().until.is_some_and(|until| now < until)
    }

    /// Takes what gossip says about the other nodes that own shards.
    pub fn heard(&self, others_write: bool, other_owners: Vec<NodeId>) {
        let mut known = self.0.lock();
        (known.others_write, known.other_owners) = (others_write, other_owners);
    }

    /// Asks for a base of the shard from after this time, because earlier ones may be of a replica with wrong events.
    pub fn distrust_bases(&self, shard: ShardId, before_micros: u64) {
        self.0.lock().repaired_micros.insert(shard, before_micros);
    }

    pub(super) fn repaired_micros(&self) -> BTreeMap<ShardId, u64> {
        self.0.lock().repaired_micros.clone()
    }

    /// Notes entries that the archive lacks. Every node must get a whole round after the round that archives them.
    pub(super) fn wrote(&self, now: BootInstant, interval: Duration) {
        self.0.lock().until = Some(now + 2 * interval + GOSSIP_MAX);
    }

    pub(super) fn others_write(&self) -> bool {
        self.0.lock().others_write
    }

    pub(super) fn other_owners(&self) -> Vec<NodeId> {
        self.0.lock().other_owners.clone()
    }
}

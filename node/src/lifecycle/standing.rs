//! What decides the state that a node announces: its links to the cluster, and how far it has come on its way in or out.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use berth_shared::ids::ShardId;
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::{BootInstant, Seams};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::succession::Votes;
use crate::cluster::identity::Identity;
use crate::cluster::reconcile::OlderCopies;
use crate::cluster::regions::KnownRegions;
use crate::deployments::ability::Ability;
use crate::health::conditions::Conditions;
use crate::health::conflicts::Conflicts;
use crate::health::disk_faults::DiskFaults;
use crate::health::notices::Notices;
use crate::health::shortage;
use crate::links::Links;
use crate::raft::Groups;
use crate::service::owners::Owners;

#[derive(Debug)]
pub(crate) struct Standing {
    /// As of joining the cluster. `StoredIdentity` has later changes.
    pub(crate) identity: Identity,
    pub(crate) links: Links,
    pub(crate) owners: Arc<Owners>,
    pub(crate) groups: Groups,
    pub(crate) regions: KnownRegions,
    pub(crate) conflicts: Arc<Conflicts>,
    pub(crate) conditions: Arc<Conditions>,
    pub(crate) older_copies: Arc<OlderCopies>,
    pub(crate) faults: Arc<DiskFaults>,
    pub(crate) ability: Arc<Ability>,
    pub(crate) notices: Arc<Notices>,
    pub(crate) new_halves: NewHalves,
    /// True if this node's disk is nearly full.
    pub(crate) disk_is_low: Arc<AtomicBool>,
    pub(crate) shortage: Arc<Mutex<shortage::Finding>>,
    /// True once the node has all its replicas. It is false after every start, and again when a plan drops the node.
    pub(crate) is_integrated: AtomicBool,
    /// Set once the node is to drain, and never reset.
    pub(crate) leaves: AtomicBool,
    pub(crate) votes: Mutex<Votes>,
    /// The number of other nodes that have failed during this node's removal.
    pub(crate) failed_in_removal: Mutex<usize>,
    /// Set once the node hands over its shards before a stop, and never reset.
    pub(crate) stops: AtomicBool,
    /// Wakes the announcer, so that a change is published at once.
    pub(crate) facts_changed: Arc<Notify>,
}

/// Time that a new half has to start and find its owner.
const HALF_STARTS_WITHIN: TimeLimit = TimeLimit::from_secs(5).plus_trips(6);

/// Remembers when this node first noticed each shard that a split has created. Such a half does not count for readiness at first,
/// or a node would never be ready while many shards split one after another.
#[derive(Debug)]
pub(crate) struct NewHalves {
    /// `None` for a half that the node had at its start, which must catch up like any replica. Bounded by the number of shards.
    noticed: Mutex<BTreeMap<ShardId, Option<BootInstant>>>,
    seams: Seams,
}

impl NewHalves {
    pub(crate) fn new(seams: Seams) -> Self {
        Self { noticed: Mutex::default(), seams }
    }

    pub(super) fn is_starting(&self, shard: ShardId) -> bool {
        let now = self.seams.clock.now();
        let noticed = *self.noticed.lock().entry(shard).or_insert(Some(now));
        noticed.is_some_and(|noticed| now.since(noticed) < self.seams.time(HALF_STARTS_WITHIN))
    }

    /// Notes the replicas that were on the disk at the start.
    pub(crate) fn note_stored(&self, shards: &[ShardId]) {
        self.noticed.lock().extend(shards.iter().map(|shard| (*shard, None)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_half_that_is_new_here_gets_time_to_start() {
        let seams = Seams::simulated(1);
        let halves = NewHalves::new(seams.clone());
        halves.note_stored(&[ShardId(6)]);
        assert!(!halves.is_starting(ShardId(6)) && halves.is_starting(ShardId(7)));
        seams.spawner.sleep(HALF_STARTS_WITHIN.local()).await;
        assert!(!halves.is_starting(ShardId(7)) && halves.is_starting(ShardId(8)));
    }
}

//! Decides when a gateway has started, which happens once for each cluster that it follows. Until then it is not ready.
//!
//! It waits for two things, and each wait is bounded, so that a damaged cluster can still get new gateways:
//! - Every shard has an owner.
//! - Every node knows the cluster's version. A new cluster commits that a moment after its first elections, and refuses creations
//!   and all other newer features until then.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use berth_shared::cluster_version::{ClusterVersion, VersionReport};
use berth_shared::seam::BootInstant;
use futures_util::future::join_all;

use super::line::Line;
use super::{Change, Connections, Snapshot};

/// Time without a further owner after which the known ones suffice.
const OWNERS_WAIT_MAX: Duration = Duration::from_secs(10);
/// Likewise for the version. A cluster that was slow to elect its planner takes 10 s more to commit it.
const VERSION_WAIT_MAX: Duration = Duration::from_secs(30);
/// Time after which nodes are asked for their version. Most new clusters have announced theirs by then.
const ASK_AFTER: Duration = Duration::from_secs(1);

/// The part of a [`Snapshot`] that says whether the gateway has started.
#[derive(Clone, Debug, Default)]
pub(super) struct Startup {
    is_over: bool,
    /// The addresses of the nodes whose cluster version has no histories: that of a new cluster, or one of an old release.
    /// Bounded by the snapshot's clients.
    behind: Arc<BTreeSet<String>>,
}

/// Measures for how long a gateway that has not started has learnt of no further owner.
#[derive(Debug, Default)]
pub(super) struct Patience {
    /// The number of replacements of the cluster, the number of owners, and since when both have held.
    progress: Option<(u64, usize, BootInstant)>,
}

impl Snapshot {
    pub(super) fn has_started(&self) -> bool {
        self.startup.is_over
    }

    /// Ends the start if there is nothing left to wait for.
    pub(super) fn judge_startup(&mut self) {
        self.startup.is_over = self.startup.is_over || (self.table.is_complete() && self.nodes_behind().is_empty());
    }

    /// Notes whether the node at `from` knows a recent cluster version. Returns whether that is news for the start.
    pub(super) fn hear_version(&mut self, from: &str, is_recent: bool) -> bool {
        if self.startup.is_over || self.startup.behind.contains(from) != is_recent {
            return false;
        }

        let behind = Arc::make_mut(&mut self.startup.behind);
        behind.retain(|address| address != from && self.clients.contains_key(address));
        if !is_recent {
            behind.insert(from.to_owned());
        }
        true
    }

    fn nodes_behind(&self) -> Vec<Line> {
        let clients = self.startup.behind.iter().filter_map(|address| self.clients.get(address));
        clients.filter(|client| client.peer().is_some()).map(Line::direct).collect()
    }
}

impl Patience {
    /// Ends the start of `connections` if further waiting is pointless. Call it regularly.
    pub(super) async fn look(&mut self, connections: &Connections) {
        let snapshot = connections.snapshot.load_full();
        let Some(waited) = self.waited(&snapshot, connections.seams.clock.now()) else { return };
        if waited < if snapshot.table.is_complete() { ASK_AFTER } else { OWNERS_WAIT_MAX } {
            return;
        }

        if waited < VERSION_WAIT_MAX {
            let behind = snapshot.nodes_behind();
            let asked = behind.iter().map(|line| connections.version_of(line));
            if join_all(asked).await.iter().any(|report| report.as_ref().is_none_or(awaits_version)) {
                return;
            }
        }

        if !snapshot.table.is_complete() {
            tracing::warn!("some shard has no known owner; the gateway serves the others");
        }
        connections.change(|newest| {
            if newest.succession.count != snapshot.succession.count {
                return Change::Nothing;
            }
            newest.startup.is_over = true;
            Change::Other
        });
    }

    /// `None` if the gateway has started, or knows no owner at all.
    fn waited(&mut self, snapshot: &Snapshot, now: BootInstant) -> Option<Duration> {
        if snapshot.has_started() {
            return None;
        }

        let (replacements, owners) = (snapshot.succession.count, snapshot.table.owners().count());
        let unchanged = self.progress.filter(|before| (before.0, before.1) == (replacements, owners));
        let (.., since) = *self.progress.insert(unchanged.unwrap_or((replacements, owners, now)));
        (owners > 0).then(|| now.since(since))
    }
}

/// True if the node's cluster has never committed a version, and nothing that the node knows of holds it back.
fn awaits_version(report: &VersionReport) -> bool {
    report.committed == ClusterVersion::FIRST && report.supported_by_all() > ClusterVersion::FIRST
}

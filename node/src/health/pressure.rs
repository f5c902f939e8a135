//! Tells an autoscaler whether the cluster can spare a node. It only reports; nothing in Berth acts on these gauges.
//!
//! Kubernetes keeps the number of pods times the mean of `berth_node_pressure`, and leaves stopping pods out of that mean. So every
//! node reports the unrest of the whole cluster, and it reports exactly 1, because more would add nodes.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use berth_shared::seam::Seams;

use crate::cluster::planner::decide::Seen;
use crate::cluster::planner::growth;
use crate::disk::{Disk, Space};
use crate::journal::Journal;
use crate::lifecycle::standing::Standing;
use crate::links::Links;
use crate::metrics::Metrics;
use crate::store::Store;

/// The share of its room that a node's data fills at a pressure of 1. The rest is for the replicas of a node that is lost.
const SHARE_TARGET: f64 = 0.7;

/// A node's files, and the disk that they are on.
#[derive(Clone)]
pub(crate) struct Files {
    pub(crate) disk: Weak<dyn Disk>,
    pub(crate) store: Store,
    pub(crate) journal: Journal,
    /// The setting `store.reserve`.
    pub(crate) reserve: u64,
}

/// Registers the gauges. They are read on scrape.
pub(crate) fn observe(metrics: &Metrics, standing: &Arc<Standing>, files: Files, seams: Seams) {
    let (of, help) = (files.clone(), "Size of the store's file and the journal's files together.");
    metrics.page.observed_gauge("berth_node_data_bytes", help, &[], move || of.bytes() as f64);
    let standing = Arc::downgrade(standing);
    let read = move || {
        let can_spare = standing.upgrade().is_some_and(|standing| can_spare_a_node(&standing.links, &seams));
        let of_disk = files.share().map_or(1.0, |share| share / SHARE_TARGET);
        if can_spare { of_disk } else { of_disk.max(1.0) }
    };
    let help =
        "For autoscalers: 1 when the node's data fills 70 % of its room, and at least 1 while no node may leave.";
    metrics.page.observed_gauge("berth_node_pressure", help, &[], read);
}

/// True if the cluster is calm, and every shard has all its replicas.
fn can_spare_a_node(links: &Links, seams: &Seams) -> bool {
    let Some(plan) = links.plans.newest() else { return false };
    let members = links.gossip.members().borrow().clone();
    let connected: BTreeSet<_> = links.peers.connected().into_iter().collect();
    let seen = Seen { now: seams.clock.now(), plan: &plan, members: &members, connected: &connected };
    plan.members().len() >= usize::from(plan.replicas) && growth::unrest(seen).is_none()
}

impl Files {
    fn bytes(&self) -> u64 {
        self.store.statistics().file_bytes + self.journal.file_bytes()
    }

    /// `None` if the disk does not answer.
    fn share(&self) -> Option<f64> {
        let space = self.disk.upgrade()?.space().ok()?;
        Some(share(self.bytes(), self.store.statistics().reusable_bytes, space, self.reserve))
    }
}

/// The share of its room that the data fills. The room is the data and what it may still take, and not the whole disk: fewer
/// nodes are fine on a large disk that others have mostly filled.
fn share(file_bytes: u64, reusable_bytes: u64, space: Space, reserve: u64) -> f64 {
    let free = space.with_reusable(reusable_bytes).free;
    let used = file_bytes.saturating_sub(free - space.free).max(1) as f64;
    used / (used + free.saturating_sub(space.reserve(reserve)) as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_share_counts_own_data_and_usable_room() {
        let percent = |files, reusable, free| {
            (100.0 * share(files, reusable, Space { free, total: 100_000 }, 100)).round() as i32
        };
        assert_eq!(percent(700, 0, 400), 70);
        assert_eq!(percent(10, 0, 1090), 1, "others have filled the disk");
        assert_eq!(percent(700, 200, 400), 50, "free pages are room");
        assert_eq!([percent(700, 0, 100), percent(0, 0, 0)], [100, 100]);
    }
}

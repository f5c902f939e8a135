//! Stops a gateway whose configured nodes belong to different clusters, unless most of them belong to its own. Each gateway
//! follows the first cluster that answers, so gateways with equal settings would otherwise write to different histories.
//!
//! A silent node counts for the gateway's cluster if it was last seen there, or if the members list it. So a restart does
//! not cost the majority.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use berth_shared::ids::ClusterId;
use berth_shared::net::seeds::{Current, StandsFor};
use berth_shared::protocol::peer::Client;
use berth_shared::seam::BootInstant;
use berth_shared::views::finding::{Code, Finding};

use super::{Connections, Snapshot};

/// The cause for clients and probes, which get no addresses.
pub(crate) const MIXED_CLUSTERS: &str = "this gateway's configured nodes belong to different clusters";

/// A node of another cluster no longer counts after this time of silence, so stopping it is a remedy.
const FOREIGN_FOR: Duration = Duration::from_secs(10);
/// Limit on the addresses that the finding names.
const NAMED_MAX: usize = 5;

#[derive(Debug, Default)]
pub(super) struct Census {
    cluster: Option<ClusterId>,
    /// By address. Bounded by the addresses of the seeds.
    sides: BTreeMap<String, Side>,
    /// The seeds of which no address has a known side. A name may have addresses at which no node listens.
    unknown: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    Ours,
    Foreign { seen_at: BootInstant },
}

impl Connections {
    /// Says why the gateway does not serve. If its own cluster is gone, other findings say that.
    pub(crate) fn mixed_clusters(&self) -> Option<Finding> {
        let text = self.census.lock().objection()?;
        self.snapshot.load().reaches_cluster().then(|| Code::ClustersMixed.finding(text))
    }

    /// Counts the configured nodes anew. The caller holds the lock for changes.
    pub(super) fn take_census(&self, snapshot: &Snapshot) {
        let seeds = self.seeds.lock().current();
        let mut census = self.census.lock();
        census.count(&seeds, snapshot, self.seams.clock.now());

        let objection = census.objection();
        let was_mixed = self.is_mixed.swap(objection.is_some(), Ordering::Relaxed);
        if let Some(objection) = objection.filter(|_| !was_mixed && snapshot.reaches_cluster()) {
            tracing::error!("{objection}");
        }
    }
}

impl Census {
    fn count(&mut self, seeds: &Current, snapshot: &Snapshot, now: BootInstant) {
        let before = std::mem::replace(self, Self { cluster: snapshot.cluster, ..Self::default() });
        let Some(ours) = snapshot.cluster else { return };
        let members: BTreeSet<&String> = snapshot.members.addresses().collect();

        let still_holds = |side: &Side| match side {
            _ if before.cluster != Some(ours) => false,
            Side::Ours => true,
            Side::Foreign { seen_at } => now.since(*seen_at) < FOREIGN_FOR,
        };
        let side_of = |address: &String| {
            let seen = snapshot.clients.get(address).and_then(|client| side(client, ours, now));
            let remembered = before.sides.get(address).copied().filter(still_holds);
            seen.or(remembered).or_else(|| members.contains(address).then_some(Side::Ours))
        };

        for seed in seeds.seeds() {
            let addresses = match &seed.stands_for {
                StandsFor::Addresses(addresses) if !snapshot.clients.contains_key(&seed.configured) => {
                    addresses.as_slice()
                }
                _ => std::slice::from_ref(&seed.configured),
            };
            self.sides.extend(addresses.iter().filter_map(|address| Some((address.clone(), side_of(address)?))));
            self.unknown += usize::from(!addresses.iter().any(|address| self.sides.contains_key(address)));
        }
    }

    /// The reason not to serve, if there is one.
    fn objection(&self) -> Option<String> {
        let foreign = self.sides.iter().filter(|(_, side)| **side != Side::Ours);
        let foreign: Vec<&str> = foreign.map(|(address, _)| address.as_str()).collect();
        let (ours, all) = (self.sides.len() - foreign.len(), self.sides.len() + self.unknown);
        let cluster = self.cluster.filter(|_| !foreign.is_empty() && 2 * ours <= all)?;

        Some(format!(
            "{MIXED_CLUSTERS}, so it serves no requests. Its cluster {cluster} has only {ours} of {all}, and another \
             cluster answers at {}. Check cluster.seeds on the nodes, and the gateway's setting nodes. Stop the nodes of \
             the wrong cluster, and restart the gateways that have followed it",
            foreign[..foreign.len().min(NAMED_MAX)].join(", ")
        ))
    }
}

/// `None` if the node is silent, or is still looking for its cluster.
fn side(client: &Client, ours: ClusterId, now: BootInstant) -> Option<Side> {
    let theirs = client.peer().and_then(|peer| peer.cluster);
    if client.is_refused_for_cluster() || theirs.is_some_and(|theirs| !ours.fits(theirs)) {
        return Some(Side::Foreign { seen_at: now });
    }
    (theirs == Some(ours)).then_some(Side::Ours)
}

//! Decides how long this node keeps the index rows of earlier releases; see [`Superseded`].

use std::sync::Arc;
use std::time::Duration;

use berth_shared::cluster_version::{ClusterVersion, Committed};
use berth_shared::seam::Seams;

use crate::cluster::membership::Gossip;
use crate::shard::derived::{Definitions, Superseded};

/// Time between two looks at the other nodes. The first leaves them time to learn the version, and to announce their builds.
const LOOK_INTERVAL: Duration = Duration::from_secs(60);

/// To be called before any replica is opened.
pub(crate) fn begin(definitions: &Definitions, committed: &Committed) {
    let is_early = !committed.allows(ClusterVersion::COLLATIONS);
    definitions.set_superseded(if is_early { Superseded::Built } else { Superseded::Kept });
}

/// A gateway merges the answers of all owners in one order. So every node keeps these rows while any may lack the new ones.
pub(crate) async fn retire(definitions: Arc<Definitions>, committed: Committed, gossip: Arc<dyn Gossip>, seams: Seams) {
    committed.exceeds(ClusterVersion(ClusterVersion::COLLATIONS.0 - 1)).await;
    definitions.set_superseded(Superseded::Kept);
    loop {
        seams.spawner.sleep(LOOK_INTERVAL).await;
        if !gossip.members().borrow().iter().any(|member| member.facts.is_building) {
            return definitions.set_superseded(Superseded::Removed);
        }
    }
}

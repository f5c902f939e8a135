//! Removes old plans from the local replica of the system shard. Each is stored whole, and shifts make new ones for ever.

use std::sync::Arc;
use std::time::Duration;

use berth_node_entity::Entity;
use berth_node_shard::Shard;
use berth_shared::cluster_version::{ClusterVersion, Committed};
use berth_shared::seam::Seams;

use super::Cluster;

const INTERVAL: Duration = Duration::from_secs(900);

/// Runs until dropped. Older programs read the first plan when they start, so nothing is removed while one may return.
pub async fn remove_old_plans(shard: Arc<Shard>, version: Committed, seams: Seams) {
    loop {
        seams.spawner.sleep(INTERVAL).await;
        if version.allows(ClusterVersion::SHIFTS)
            && let Err(error) = shard.trim_histories(Cluster::KIND, Cluster::RETENTION, String::new()).await
        {
            // Such as while a snapshot is installed.
            tracing::info!(%error, "old plans are removed later");
        }
    }
}

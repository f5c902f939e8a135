//! Keeps the node's [`crate::cluster::incarnations`] current from gossip, and stores them.

use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_shared::seam::Seams;

use crate::cluster::incarnations::Incarnations;
use crate::disk::Disk;
use crate::links::Links;
use crate::shard::kinds::Program;

/// Least time between two passes over gossip, and between two writes of the file.
const PAUSE: Duration = Duration::from_millis(100);
/// Pause after the file could not be written.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Notes the terms in which nodes say that they own shards, until gossip ends.
pub(crate) async fn follow(links: Links, incarnations: Arc<Incarnations>, seams: Seams) {
    let mut members = links.gossip.members();
    loop {
        let heard = members.borrow_and_update().clone();
        incarnations.hear(&heard);
        seams.spawner.sleep(PAUSE).await;
        if members.changed().await.is_err() {
            return;
        }
    }
}

/// Stores each change, and tells the node's shards of it, until dropped.
pub(crate) async fn store(incarnations: Arc<Incarnations>, program: Arc<Program>, disk: Weak<dyn Disk>, seams: Seams) {
    loop {
        incarnations.changed.notified().await;
        program.note_recoveries(incarnations.recoveries());

        let (stored, disk) = (incarnations.clone(), disk.clone());
        let store = move || disk.upgrade().map_or(Ok(()), |disk| stored.store(&*disk));
        if let Err(error) = seams.spawner.blocking(store).await {
            tracing::warn!(%error, "cannot store the incarnations of shards; it is tried again");
            incarnations.changed.notify_one();
            seams.spawner.sleep(RETRY_PAUSE).await;
        }
        seams.spawner.sleep(PAUSE).await;
    }
}

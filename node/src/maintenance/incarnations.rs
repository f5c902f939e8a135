//! Keeps the node's [`crate::cluster::incarnations`] current from gossip, stores them, and asks other nodes for theirs before a
//! recovery.

use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_shared::cluster_version::ClusterVersion;
use berth_shared::ids::{NodeId, ShardId, Term};
use berth_shared::peer::{self, Class};
use berth_shared::seam::Seams;
use futures_util::future::join_all;

use crate::cluster::incarnations::Incarnations;
use crate::disk::Disk;
use crate::links::Links;
use crate::transport::wire::NodeRequest;

/// Least time between two passes over gossip, and between two writes of the file.
const PAUSE: Duration = Duration::from_millis(100);
/// Pause after the file could not be written.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// Time limit for a node's answer.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Notes the terms in which nodes say that they own shards, until gossip ends.
pub(crate) async fn follow(links: Links, incarnations: Arc<Incarnations>, seams: Seams) {
    let mut members = links.gossip.members();
    loop {
        let heard = members.borrow_and_update().clone();
        for (shard, term) in heard.iter().flat_map(|member| &member.facts.led) {
            incarnations.note(*shard, *term);
        }
        seams.spawner.sleep(PAUSE).await;
        if members.changed().await.is_err() {
            return;
        }
    }
}

/// Stores each change, until dropped.
pub(crate) async fn store(incarnations: Arc<Incarnations>, disk: Weak<dyn Disk>, seams: Seams) {
    loop {
        incarnations.changed.notified().await;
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

/// Returns a term of the latest incarnation of `shard` that any connected node knows. A recovery must begin a later one, even
/// from a replica that has missed the recovery before, or those nodes would refuse its messages.
pub(crate) async fn latest(links: &Links, incarnations: &Incarnations, shard: ShardId, seams: &Seams) -> Term {
    let ask = async |node: NodeId| {
        links.peers.version(node).filter(|version| *version > ClusterVersion::FIRST)?;
        let payload = peer::encode(&NodeRequest::Incarnation { shard }).ok()?;
        let answer = links.peers.call(node, Class::Control, payload, seams.clock.now() + ANSWER_MAX).await.ok()?;
        peer::decode::<Term>(&answer).ok()
    };
    let answers = join_all(links.peers.connected().into_iter().map(ask)).await;
    answers.into_iter().flatten().fold(incarnations.latest(shard), Term::max)
}

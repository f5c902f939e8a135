//! Reminds the cluster of splits that it has forgotten.
//!
//! A cluster that is recovered from a node that had missed a doubling has fewer shards than the gateway's map, which would route
//! keys to the lost halves for ever. So while a shard of a map that has split lacks an owner, the gateway asks for the map's
//! count. That changes nothing in a cluster that has it. Otherwise the shards split again, and the new halves replace the lost ones.

use std::sync::Weak;
use std::time::Duration;

use berth_shared::part::Part;
use berth_shared::protocol::peer::Client;
use berth_shared::seam::Seams;
use berth_shared::views::split_view::{Answer, Ask, Outcome, SplitRequest};

use super::line::Line;
use super::{Connections, Snapshot};

/// Interval between checks. A request follows the second one in a row that finds a shard without an owner.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);

/// Checks the map until the connections are dropped.
pub(super) async fn remind(connections: Weak<Connections>, seams: Seams) {
    let mut has_lacked = false;
    loop {
        seams.spawner.sleep(LOOK_INTERVAL).await;
        let Some(connections) = connections.upgrade() else { return };
        // The count and the node come from one snapshot, so a successor never hears the count of the cluster before it.
        let snapshot = connections.snapshot.load_full();
        let count = count_in_doubt(&snapshot);
        let Some(count) = count.filter(|_| has_lacked) else {
            has_lacked = count.is_some();
            continue;
        };
        let is_ours = |client: &&Client| client.peer().is_some_and(|peer| peer.cluster == snapshot.cluster);
        let clients: Vec<&Client> = snapshot.clients.values().filter(is_ours).collect();
        let Some(place) = seams.random.next_u64().checked_rem(clients.len() as u64) else { continue };
        let ask = Ask::Split { request: SplitRequest { to: count.into(), confirm: true }, is_forwarded: false };
        let line = Line::direct(clients[place as usize]);
        if let Some(Answer::Split(Ok(view))) = connections.ask_splits(&line, ask, LOOK_INTERVAL).await
            && view.outcome == Outcome::Started
        {
            tracing::warn!(
                from = view.from,
                to = view.to,
                "the cluster had lost splits in a recovery, and repeats them"
            );
        }
    }
}

/// The count of a map that has split, if one of its shards has no connected owner.
fn count_in_doubt(snapshot: &Snapshot) -> Option<u16> {
    let map = snapshot.table.map().filter(|map| map.count() > map.founded() && snapshot.cluster.is_some())?;
    let is_owned = |part: Part| {
        let Some(owner) = map.owner(part.shard()) else { return false };
        // A new node may have taken over the address.
        snapshot.line(&owner.address).is_some_and(|line| line.node() == Some(owner.node))
    };
    (!map.parts().into_iter().all(is_owned)).then(|| map.count())
}

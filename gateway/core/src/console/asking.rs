//! Sends the console's requests to nodes, and explains a missing answer to people.

use std::collections::BTreeSet;

use berth_shared::cluster_version::ClusterVersion;
use berth_shared::protocol::message::Request;
use berth_shared::protocol::peer;
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::BootInstant;
use bytes::Bytes;

use crate::nodes::{Connections, Nodes};

/// Time limit for the nodes' lists and numbers.
pub(super) const SURVEY_TIME: TimeLimit = TimeLimit::from_secs(2).plus_trips(3);

pub(super) const NO_ANSWER: &str = "the node did not answer in time";
pub(super) const TOO_OLD: &str = "the node runs an older release, which cannot report this; update it";

/// The addresses of the nodes that own shards.
pub(super) fn owners(nodes: &Connections) -> BTreeSet<String> {
    nodes.table().owners().map(|owner| owner.address.clone()).collect()
}

/// Returns the node's encoded answer to a request that nodes know `since` this version.
pub(super) async fn ask(
    nodes: &Connections,
    address: &str,
    request: &Request<'_>,
    since: ClusterVersion,
    deadline: BootInstant,
) -> Result<Bytes, &'static str> {
    if nodes.version(address).ok_or("the node is not connected")? < since {
        return Err(TOO_OLD);
    }
    let payload = peer::encode(request).map_err(|_| NO_ANSWER)?;
    nodes.call(address, payload, deadline, std::future::pending()).await.map_err(|_| NO_ANSWER)
}

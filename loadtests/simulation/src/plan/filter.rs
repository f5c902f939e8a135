//! Selects frames between pods that arrive late or never, while all others on their connection pass. Pure.

use std::fmt;
use std::time::Duration;

use berth_node::transport::wire::NodeRequest;
use berth_shared::ids::ShardId;
use berth_shared::protocol::message::Request;
use berth_shared::protocol::peer;
use bytes::Bytes;

use crate::frames::{self, PUSH, REQUEST, REQUEST_HEADER_BYTES, variant_name};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter {
    /// The host or role at which the frames arrive.
    pub to: String,
    /// `None` for any sender.
    pub from: Option<String>,
    pub traffic: Traffic,
    /// It ends earlier if the faults are healed.
    pub lasts: Duration,
    /// False if the frames arrive when the filter ends.
    pub is_lost: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    /// All requests within the group of one shard: entries, votes and snapshots.
    Raft(ShardId),
    /// Requests of nodes or gateways, by the beginning of their variant's name.
    Named(&'static str),
    /// News of owners for a gateway.
    Pushes,
}

impl Filter {
    /// Restricts the filter to one sending host or role.
    #[must_use]
    pub fn from(self, host: &str) -> Self {
        Self { from: Some(host.to_owned()), ..self }
    }

    /// True for a whole frame from the host `sender` that the filter stops.
    pub fn stops(&self, sender: &str, frame: &[u8]) -> bool {
        if self.from.as_ref().is_some_and(|from| from != sender) {
            return false;
        }
        let (kind, is_node) = (frames::kind(frame), sender.starts_with("node"));
        let payload = || Bytes::copy_from_slice(frame.get(REQUEST_HEADER_BYTES..).unwrap_or_default());
        match self.traffic {
            Traffic::Pushes => kind == Some(PUSH),
            _ if kind != Some(REQUEST) => false,
            Traffic::Raft(wanted) => {
                is_node && matches!(peer::decode(&payload()), Ok(NodeRequest::Raft { shard, .. }) if shard == wanted)
            }
            Traffic::Named(name) if is_node => {
                peer::decode(&payload()).is_ok_and(|request: NodeRequest<'_>| is_named(&request, name))
            }
            Traffic::Named(name) => match peer::decode(&payload()) {
                Ok(Request::As { request, .. } | Request::Sheddable { request, .. }) => {
                    let request = match peer::decode(request) {
                        Ok(Request::Linked { request, .. }) => request,
                        _ => request,
                    };
                    peer::decode(request).is_ok_and(|request: Request<'_>| is_named(&request, name))
                }
                request => request.is_ok_and(|request| is_named(&request, name)),
            },
        }
    }
}

fn is_named(request: &dyn fmt::Debug, name: &str) -> bool {
    variant_name(request).starts_with(name)
}

#[cfg(test)]
mod tests {
    use berth_shared::ids::ReplicaId;

    use super::*;
    use crate::plan::directed::withhold;

    fn frame(request: &impl serde::Serialize) -> Vec<u8> {
        [&[0, 0, 0, 0, REQUEST][..], &[0; 12], &peer::encode(request).unwrap()].concat()
    }

    #[test]
    fn only_the_selected_frames_are_stopped() {
        let raft = frame(&NodeRequest::Raft { to: ReplicaId(1), shard: ShardId(3), message: b"" });
        let stops = |traffic, sender, frame: &[u8]| withhold("node-1", traffic, 1).stops(sender, frame);
        assert!(stops(Traffic::Raft(ShardId(3)), "node-2", &raft));
        assert!(!stops(Traffic::Raft(ShardId(2)), "node-2", &raft) && !stops(Traffic::Pushes, "node-2", &raft));
        assert!(stops(Traffic::Named("Ra"), "node-2", &raft) && !stops(Traffic::Named("Deliver"), "node-2", &raft));
        assert!(stops(Traffic::Named("Owners"), "gateway-1", &frame(&Request::Owners)));
        assert!(!withhold("node-1", Traffic::Named("Raft"), 1).from("node-3").stops("node-2", &raft));
    }
}

//! Fuzz entry points for messages between nodes; see `loadtests/fuzz`. They panic when an invariant is violated.

use berth_shared::protocol::peer;
use bytes::Bytes;

use super::SimulatedRuntime;
use super::message::{Answer, Request, Vote};
use berth_node_transport::wire::NodeRequest;

/// Parses a request between nodes with the group message in it, and the group message alone.
pub fn message(data: &[u8]) {
    if let Ok(request) = peer::decode::<NodeRequest<'_>>(data) {
        let again = peer::encode(&request).expect("what was read can be said");
        assert_eq!(peer::decode::<NodeRequest<'_>>(&again).ok(), Some(request.clone()));
        if let NodeRequest::Raft { message, .. } = request {
            group(message);
        }
    }
    group(data);
    if let Ok(answer) = peer::decode::<Answer>(data) {
        let again = peer::encode(&answer).expect("what was read can be said");
        assert_eq!(peer::decode::<Answer>(&again).ok(), Some(answer));
    }
    let _ = super::decode_membership(data);
}

fn group(data: &[u8]) {
    let message = Bytes::copy_from_slice(data);
    let Ok(request) = peer::decode::<Request<'_>>(&message) else { return };
    let again = peer::encode(&request).expect("what was read can be said");
    assert_eq!(peer::decode::<Request<'_>>(&again).ok(), Some(request.clone()));
    match &request {
        Request::Append(append) => {
            if let Ok(entries) = append.to_raft::<SimulatedRuntime>(&message) {
                assert_eq!(entries.entries.len(), append.entries.len());
            }
        }
        Request::Vote(campaign) | Request::PreVote(campaign) => {
            let _ = campaign.to_raft::<SimulatedRuntime>(Vote { committed: true, ..campaign.vote });
        }
        _ => {}
    }
    let _ = request.term();
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_corpus_holds() {
        berth_testkit_base::replay("raft_message", super::message);
    }
}

//! Answers bootstrap requests of other nodes, before and after this node has joined a cluster. Proposals go to the task that
//! owns the node's identity.

use std::sync::Arc;

use berth_shared::ids::NodeId;
use berth_shared::problem::Code;
use berth_shared::protocol::message::Response;
use berth_shared::protocol::peer::{self, Handler, Incoming, Reply, Role};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::{Ask, InitRecord, Settings, Status};
use crate::identity::Identity;
use berth_node_shard::executor::command::refusal;
use berth_node_transport::wire::NodeRequest;

/// Limit on waiting proposals. Further ones are answered with the status, which shows that they were not accepted.
const PROPOSALS_MAX: usize = 64;

/// Clones are cheap and answer alike.
#[derive(Clone, Debug)]
pub struct Answerer {
    /// Never ahead of the disk.
    status: Arc<Mutex<Status>>,
    /// Closed once the node has joined.
    proposals: mpsc::Sender<Proposal>,
    /// The setting `cluster.shards`.
    configured_shards: Option<u16>,
}

/// Request to accept a record.
#[derive(Debug)]
pub(super) struct Proposal {
    pub(super) record: InitRecord,
    pub(super) force: bool,
    pub(super) from: Option<NodeId>,
    pub(super) reply: Reply,
}

impl Answerer {
    pub(super) fn new(identity: &Identity, settings: Settings) -> (Self, mpsc::Receiver<Proposal>) {
        let (proposals, received) = mpsc::channel(PROPOSALS_MAX);
        let Identity { node, address, cluster, accepted, .. } = identity.clone();
        let status = Status { node, address, cluster, accepted, settings };
        let answerer = Self { status: Arc::new(Mutex::new(status)), proposals, configured_shards: settings.shards };
        answerer.publish(identity);
        (answerer, received)
    }

    /// The number of shards that this node reports. Once it has joined a cluster, that is the cluster's number, or `None` if
    /// neither the identity, nor a setting, nor another node has given it.
    pub fn shards(&self) -> Option<u16> {
        self.status.lock().settings.shards
    }

    /// Reports this number of shards from here on, unless the node is configured for one.
    pub fn report_shards(&self, shards: Option<u16>) {
        self.status.lock().settings.shards = self.configured_shards.or(shards);
    }

    /// Answers a request of node `from`, at once or when it is decided. Does not block.
    pub fn answer(&self, ask: Ask, from: Option<NodeId>, reply: Reply) {
        match ask {
            Ask::Status => self.send_status(reply),
            Ask::Propose { record, force } => {
                let proposal = Proposal { record, force, from, reply };
                if let Err(error) = self.proposals.try_send(proposal) {
                    self.send_status(error.into_inner().reply);
                }
            }
        }
    }

    pub(super) fn send_status(&self, reply: Reply) {
        let encoded = peer::encode(&*self.status.lock());
        match encoded {
            Ok(status) => reply.send(status),
            Err(error) => tracing::error!(%error, "cannot encode this node's status"),
        }
    }

    /// Publishes `identity`, which must be on disk, as the answer from here on.
    pub(super) fn publish(&self, identity: &Identity) {
        let mut status = self.status.lock();
        status.accepted.clone_from(&identity.accepted);
        status.cluster = identity.cluster;
        if identity.cluster.is_some() {
            status.settings.shards = identity.shards().or(self.configured_shards);
        }
    }
}

/// Request handler of a node without a cluster. Serves bootstrap only.
#[derive(Debug)]
pub(super) struct Service(pub(super) Answerer);

impl Handler for Service {
    fn handle(&self, incoming: Incoming) {
        let Incoming { payload, peer, reply, .. } = incoming;
        if peer.role == Role::Gateway {
            return refuse(reply);
        }
        match peer::decode::<NodeRequest<'_>>(&payload) {
            Ok(NodeRequest::Bootstrap(ask)) => self.0.answer(ask, peer.node, reply),
            // Not answered. Such a node has joined already, and will retry.
            Ok(_) => {}
            Err(error) => tracing::warn!(%error, "cannot decode a node's request"),
        }
    }
}

fn refuse(reply: Reply) {
    let refusal = refusal(Code::Unavailable, "the node is not part of a cluster yet");
    match peer::encode(&Response::Refused(refusal)) {
        Ok(payload) => reply.send(payload),
        Err(error) => tracing::error!(%error, "cannot encode an answer"),
    }
}

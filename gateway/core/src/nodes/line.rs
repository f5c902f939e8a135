//! The way to one node: the gateway's own connection, or a detour through a relay. Callers get the same results from both.

use std::future::Future;

use berth_shared::cluster_version::ClusterVersion;
use berth_shared::ids::NodeId;
use berth_shared::protocol::peer::{CallError, Client, NotSent};
use berth_shared::protocol::relay;
use berth_shared::seam::BootInstant;
use bytes::Bytes;

#[derive(Clone, Debug)]
pub(super) struct Line {
    /// The connection to the node, or to its relay.
    pub(super) client: Client,
    pub(super) detour: Option<Detour>,
}

/// A node that the gateway cannot connect to, and the relay through which it has answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Detour {
    pub(super) address: String,
    pub(super) node: NodeId,
    /// The committed version, which stands in for that of a connection.
    pub(super) version: ClusterVersion,
    /// The address of the relay.
    pub(super) relay: String,
    /// Since when the node is reached through any relay.
    pub(super) since: BootInstant,
}

impl Line {
    pub(super) fn direct(client: &Client) -> Self {
        Self { client: client.clone(), detour: None }
    }

    pub(super) fn address(&self) -> &str {
        self.detour.as_ref().map_or(self.client.address(), |detour| detour.address.as_str())
    }

    /// The node's id, while it can be reached.
    pub(super) fn node(&self) -> Option<NodeId> {
        let peer = self.client.peer()?;
        self.detour.as_ref().map(|detour| detour.node).or(peer.node)
    }

    /// The newest version that the node may be sent, while it can be reached.
    pub(super) fn version(&self) -> Option<ClusterVersion> {
        let connected = self.client.peer()?.versions.supported();
        Some(self.detour.as_ref().map_or(connected, |detour| detour.version.min(connected)))
    }

    pub(super) async fn call(&self, payload: Bytes, deadline: BootInstant) -> Result<Bytes, CallError> {
        self.call_unless(payload, false, deadline, std::future::pending()).await
    }

    /// Like [`Client::call_unless`]. A relay keeps a request that `is_poll` apart from the others.
    pub(super) async fn call_unless(
        &self,
        payload: Bytes,
        is_poll: bool,
        deadline: BootInstant,
        given_up: impl Future<Output = ()>,
    ) -> Result<Bytes, CallError> {
        let payload = match &self.detour {
            Some(detour) => {
                relay::wrap(&detour.address, is_poll, &payload).ok_or(CallError::NotSent(NotSent::TooLong))?
            }
            None => payload,
        };

        let frame = self.client.call_unless(payload, deadline, given_up).await?;
        if self.detour.is_some() { relay::open(&frame).map(|relayed| relayed.answer) } else { Ok(frame) }
    }
}

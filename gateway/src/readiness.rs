//! Readiness of the gateway, for the admin port and gRPC's health service: clients can be authenticated, every shard has a known
//! owner, nodes are connected, and no shutdown has begun.

use std::sync::Arc;

use berth_shared::auth::Guard;
use tokio::sync::watch;

#[derive(Clone, Debug)]
pub(crate) struct Readiness {
    /// Guard of the public port.
    guard: Arc<Guard>,
    routable: watch::Receiver<bool>,
    leaving: tokio_util::sync::CancellationToken,
}

impl Readiness {
    pub(crate) fn new(guard: Arc<Guard>, routable: watch::Receiver<bool>) -> Self {
        Self { guard, routable, leaving: tokio_util::sync::CancellationToken::new() }
    }

    /// The reason why the gateway is not ready, if it is not.
    pub(crate) fn obstacle(&self) -> Option<&'static str> {
        if self.guard.is_locked() {
            return Some("no credential can be accepted, because no API key or signing key is known");
        }
        (!self.is_routable()).then_some("some shard has no known owner, or no node is connected")
    }

    /// Returns whether requests can be routed, and no shutdown has begun.
    pub(crate) fn is_routable(&self) -> bool {
        *self.routable.borrow() && !self.leaving.is_cancelled()
    }

    /// Waits until requests can be routed; false when the gateway has ended instead.
    pub(crate) async fn routable(&self) -> bool {
        self.routable.clone().wait_for(|routable| *routable).await.is_ok()
    }

    /// Waits for a possible change of [`Self::is_routable`]. Returns false once no change can follow.
    pub(crate) async fn changed(&mut self) -> bool {
        if self.leaving.is_cancelled() {
            return false;
        }
        tokio::select! {
            biased;
            () = self.leaving.cancelled() => true,
            changed = self.routable.changed() => changed.is_ok(),
        }
    }

    pub(crate) fn leave(&self) {
        self.leaving.cancel();
    }
}

//! Readiness of the gateway, for both ports and gRPC's health service: clients can be authenticated, the gateway has started (see
//! `nodes/startup.rs`), a node is connected, and no shutdown has begun. Load never affects it.

use std::sync::Arc;

use berth_shared::auth::{Guard, KeyState};
use tokio::sync::watch;

use crate::nodes::{MIXED_CLUSTERS, Routing};

#[derive(Clone, Debug)]
pub(crate) struct Readiness {
    /// Guard of the public port.
    guard: Arc<Guard>,
    routable: watch::Receiver<Routing>,
    leaving: tokio_util::sync::CancellationToken,
    /// True while the program that embeds the gateway waits for its kinds to be deployed.
    lacks_kinds: watch::Sender<bool>,
    kinds_seen: watch::Receiver<bool>,
}

impl Readiness {
    pub(crate) fn new(guard: Arc<Guard>, routable: watch::Receiver<Routing>, lacks_kinds: bool) -> Self {
        let (leaving, lacks_kinds) = (tokio_util::sync::CancellationToken::new(), watch::Sender::new(lacks_kinds));
        Self { guard, routable, leaving, kinds_seen: lacks_kinds.subscribe(), lacks_kinds }
    }

    /// The reason why the gateway is not ready, if it is not.
    pub(crate) fn obstacle(&self) -> Option<&'static str> {
        match self.guard.key_state() {
            KeyState::Fetching => return Some("the keys that verify tokens are being fetched"),
            KeyState::Misdirected => {
                return Some("an issuer's keys are not at the address that auth.jwt names; the log has the answer");
            }
            KeyState::Known if self.guard.is_locked() => {
                return Some("no credential can be accepted, because no API key or signing key is known");
            }
            // An outage of a provider takes no gateway out of service, even if it has no other credentials. Its clients then get a
            // 503 that names the cause, and that they retry.
            KeyState::Known | KeyState::Unreachable => {}
        }
        if self.guard.standings().any(|standing| standing.conflict().is_some()) {
            return Some("the cluster's users come from another issuer than auth.jwt names; the log says what to do");
        }
        if *self.lacks_kinds.borrow() {
            return Some("the folder of --kinds is not served yet, or has a mistake");
        }
        if *self.routable.borrow() == Routing::MixedClusters {
            return Some(MIXED_CLUSTERS);
        }
        (!self.is_routable())
            .then_some("no node is connected, the cluster is still starting, or this gateway is shutting down")
    }

    /// Returns whether requests can be routed, and no shutdown has begun.
    pub(crate) fn is_routable(&self) -> bool {
        *self.routable.borrow() == Routing::Possible && !self.leaving.is_cancelled()
    }

    /// Waits until requests can be routed; false when the gateway has ended instead.
    pub(crate) async fn routable(&self) -> bool {
        self.routable.clone().wait_for(|routing| *routing == Routing::Possible).await.is_ok()
    }

    /// Waits for a possible change of [`Self::obstacle`]. Returns false once no change can follow.
    pub(crate) async fn changed(&mut self) -> bool {
        if self.leaving.is_cancelled() {
            return false;
        }
        tokio::select! {
            biased;
            () = self.leaving.cancelled() => true,
            changed = self.routable.changed() => changed.is_ok(),
            _ = self.kinds_seen.changed() => true,
        }
    }

    pub(crate) fn set_lacks_kinds(&self, lacks_kinds: bool) {
        self.lacks_kinds.send_replace(lacks_kinds);
    }

    pub(crate) fn leave(&self) {
        self.leaving.cancel();
    }
}

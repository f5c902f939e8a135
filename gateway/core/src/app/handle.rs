//! What a program can do with the gateway that it has started. It serves no request itself.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_shared::net::http_port;
use berth_shared::seam::Seams;
use berth_shared::views::deployment_view::{DeploymentView, Mistake, Refusal};
use berth_shared::views::release_view::Proposal;
use futures_util::future::BoxFuture;

use crate::admin::clock;
use crate::deployments::Deployments;
use crate::local_nodes::{self, LocalNodes};
use crate::nodes::Connections;
use crate::operations::streams::Streams;
use crate::readiness::Readiness;

/// A running gateway. Dropping it ends it without waiting for requests in flight.
#[derive(Debug)]
pub struct Handle {
    pub(super) public: http_port::Handle,
    pub(super) admin: http_port::Handle,
    pub(super) console: String,
    pub(super) docs: String,
    pub(super) mcp: Option<String>,
    pub(super) readiness: Readiness,
    pub(super) awaits_kinds: Arc<AtomicBool>,
    pub(super) streams: Streams,
    pub(super) deployments: Arc<Deployments>,
    pub(super) clock: clock::Movable,
    pub(super) local_nodes: (local_nodes::Link, Weak<Connections>),
    pub(super) seams: Seams,
    pub(super) leave_delay: Duration,
}

impl Handle {
    /// `host:port` of the public port.
    pub fn public_address(&self) -> &str {
        self.public.address()
    }

    /// `host:port` of the admin port.
    pub fn admin_address(&self) -> &str {
        self.admin.address()
    }

    /// The address of the console, for a browser on this machine.
    pub fn console_url(&self) -> &str {
        &self.console
    }

    /// Likewise, of the API's documentation.
    pub fn docs_url(&self) -> &str {
        &self.docs
    }

    /// The address for MCP clients, if MCP is on.
    pub fn mcp_url(&self) -> Option<&str> {
        self.mcp.as_deref()
    }

    /// Returns whether requests can be routed: the cluster has been seen to serve, and not all nodes are lost.
    pub fn is_ready(&self) -> bool {
        self.readiness.is_routable()
    }

    /// Waits until requests can be routed.
    pub async fn ready(&self) {
        // It returns early only when the gateway ends, and this handle keeps the gateway running.
        self.readiness.routable().await;
    }

    /// Deploys scripted kinds like `PUT /v1/deployment`, without a credential. It takes an [`Upload`], or a [`Proposal`] with
    /// further options.
    ///
    /// [`Upload`]: berth_shared::views::deployment_view::Upload
    pub fn deploy(&self, proposal: impl Into<Proposal>) -> BoxFuture<'static, Result<DeploymentView, Refusal>> {
        self.propose(proposal.into())
    }

    fn propose(&self, proposal: Proposal) -> BoxFuture<'static, Result<DeploymentView, Refusal>> {
        let deployments = self.deployments.clone();
        Box::pin(async move { deployments.deploy(proposal, "").await })
    }

    /// The answer of `GET /v1/deployment` for the role `admin`.
    pub fn deployment(&self) -> BoxFuture<'static, DeploymentView> {
        let deployments = self.deployments.clone();
        Box::pin(async move { deployments.view().await })
    }

    /// Shows a mistake that was found before an upload, until the next deployment.
    pub fn set_refusal(&self, mistake: Option<Mistake>) {
        self.deployments.set_refusal(mistake);
    }

    /// Says whether the kinds that [`crate::Config::awaits_kinds`] waits for are served.
    pub fn set_kinds_served(&self, are_served: bool) {
        self.awaits_kinds.store(false, Ordering::Release);
        self.readiness.set_lacks_kinds(!are_served);
    }

    /// Serves `POST /v1/clock` on the admin port with this clock. Only the first call counts.
    pub fn serve_clock(&self, clock: Arc<dyn clock::MovableClock>) {
        self.clock.get_or_init(|| clock);
    }

    /// Lets the admin port and the console change these nodes, and adds `Berth-Served-By` to responses. Only the first call counts.
    pub fn serve_nodes(&self, nodes: LocalNodes) {
        let (link, connections) = &self.local_nodes;
        let listed = nodes.listed.clone();
        if link.set(nodes).is_ok() {
            self.seams.spawner.spawn(local_nodes::follow_as_seeds(listed, connections.clone()));
        }
    }

    /// Reports not ready, asks all clients to go elsewhere, and keeps serving until they have and `leave_delay` has passed.
    pub async fn leave(&self) {
        self.readiness.leave();
        let seconds = self.leave_delay.as_secs();
        tracing::info!("gateway shutting down: asking clients to leave, and serving for at least another {seconds} s");

        // Connections come first, so that a client does not resume its stream on the same one.
        self.admin.ask_clients_to_leave();
        self.public.ask_clients_to_leave();
        self.streams.dismiss();
        self.public.leave(self.leave_delay).await;
    }

    /// Stops accepting requests, ends long polls, live histories and sockets, and gives the other requests in flight the drain time-out to
    /// finish.
    pub async fn shutdown(self) {
        self.readiness.leave();
        self.streams.end();
        self.public.shutdown().await;
        self.admin.shutdown().await;
        tracing::info!("gateway stopped");
    }
}

//! One running node of a local cluster. It has threads of its own, so that it can be killed while the others go on. It knows
//! nothing of them.

use std::sync::Arc;

use anyhow::Context;
use berth_node::app;
use berth_node::cluster::membership::Chitchat;
use berth_node::config::Config;
use berth_node::disk::DirectoryDisk;
use berth_node::enclosure::Enclosure;
use berth_node::entity::Registry;
use berth_shared::seam::{Seams, Spawner};
use berth_shared::telemetry::Tracing;
use berth_shared::views::report::NodeState;
use futures_util::FutureExt;
use futures_util::future::join_all;

use super::Number;

/// Dropping it kills the node.
pub(super) struct Running {
    /// Declared first, so that the folder, which `handle` locks, stays locked until the tasks have ended.
    threads: Enclosure,
    pub(super) handle: app::Handle,
    /// Set before the node itself reports that it leaves.
    is_asked_to_drain: bool,
}

impl Running {
    /// Returns once the node's ports are bound.
    pub(super) async fn start(
        number: Number,
        (config, kinds): (Config, Registry),
        disk: DirectoryDisk,
        seams: Seams,
        tracing: Tracing,
    ) -> anyhow::Result<Self> {
        let threads = Enclosure::start(&number.to_string(), config.consensus_threads, config.host)
            .context("cannot start threads")?;
        let seams = threads.seams(seams);
        let starting = threads.run(app::start(config, kinds, Arc::new(disk), Arc::new(Chitchat), seams, tracing));
        Ok(Self { handle: starting.await??, threads, is_asked_to_drain: false })
    }

    pub(super) fn drain(&mut self) {
        self.is_asked_to_drain = true;
        self.handle.drain();
    }

    /// Also true for a drain that was started on the node's own admin port.
    pub(super) fn is_draining(&self) -> bool {
        let is_leaving = || self.handle.report().is_some_and(|report| report.state == NodeState::Leaving);
        self.is_asked_to_drain || (!self.handle.serves() && is_leaving())
    }

    /// True once a draining node has no replica left, and the plan gives it none.
    pub(super) fn is_drained(&self) -> bool {
        let Self { handle, .. } = self;
        self.is_draining()
            && handle.plan().is_some_and(|plan| plan.hosted_by(handle.node).is_empty())
            && handle.report().is_some_and(|report| report.state == NodeState::Leaving && report.replicas.is_empty())
    }

    /// True if an error has stopped the node. [`Self::shutdown`] returns it.
    pub(super) fn has_failed(&self) -> bool {
        self.handle.ended().now_or_never().is_some()
    }

    /// Returns once the node's files are closed.
    pub(super) async fn kill(self, spawner: Spawner) {
        let Self { threads, handle, .. } = self;
        threads.end().await;
        spawner.blocking(move || drop(handle)).await;
    }

    pub(super) async fn shutdown(self) -> Result<(), app::Error> {
        Self::end(self.threads, self.handle).await
    }

    /// Stops these nodes, once their running calls have ended, and returns their results in the same order.
    pub(super) async fn shutdown_all(nodes: Vec<Self>) -> Vec<Result<(), app::Error>> {
        let (threads, handles): (Vec<_>, Vec<_>) = nodes.into_iter().map(|node| (node.threads, node.handle)).unzip();
        app::Handle::finish_attempts_of(&handles).await;
        join_all(threads.into_iter().zip(handles).map(|(threads, handle)| Self::end(threads, handle))).await
    }

    async fn end(threads: Enclosure, handle: app::Handle) -> Result<(), app::Error> {
        let ended = handle.shutdown().await;
        let failure = threads.failure();
        threads.end().await;
        failure.map_or(ended, Err)
    }
}

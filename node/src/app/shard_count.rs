//! Finds the cluster's founding number of shards before the node builds anything that depends on it. It never guesses, because
//! a wrong number would route keys to the wrong shards.
//!
//! Bootstrap usually knows the number. It does not if the node has no setting, joined after the founding, and has not stored a
//! plan's number yet, which release 0.1.0 never does. The number then comes from the node's replica of the system shard, or
//! from another node.

use std::sync::Arc;

use berth_shared::ids::ClusterId;
use berth_shared::seam::network::Listener;

use super::Error;
use super::context::NodeContext;
use super::opening::{Opened, Opening, serve_until};
use super::stages::Node;
use crate::cluster::bootstrap::{self, Answerer};
use crate::cluster::plan::Plan;
use crate::cluster::system;

impl Node {
    /// Returns the number, and reports it to other nodes from here on. Closes `opened` if the node is stopped first.
    pub(super) async fn find_shards(
        &self,
        opened: &Opened,
        cluster: ClusterId,
        listener: &mut dyn Listener,
        answerer: &Answerer,
    ) -> Result<u16, Error> {
        if let Some(shards) = answerer.shards() {
            return Ok(shards);
        }
        let mut found = self.stored_shards(opened).await;
        if found.is_none() {
            let config = self.config.bootstrap();
            let asking = bootstrap::ask_shards(&config, &opened.identity, opened.gossip.members(), &self.seams);
            let handler = Opening { answerer: answerer.clone(), gossip: opened.gossip.clone() };
            let asking = self.shutdown.run_until_cancelled(asking);
            found = serve_until(asking, listener, self.speaker(cluster), handler, &self.seams).await;
        }
        let Some(shards) = found else {
            opened.gossip.stop().await;
            let closed = opened.store.clone().close().await;
            opened.journal.clone().close().await;
            closed?;
            return Err(Error::ShardsUnknown);
        };
        answerer.report_shards(found);
        Ok(shards)
    }

    /// Refuses a plan with another founding number or other replicas than the node runs with, and stores the confirmed number.
    pub(super) async fn check_plan(&self, context: &Arc<NodeContext>, plan: &Plan) -> Result<(), Error> {
        let (planned, used, config) = (plan.founded(), context.shard_table.founded(), &self.config.cluster);
        if planned != used && config.shards.is_none() {
            return Err(Error::OtherShardsReported { planned, reported: used });
        }
        context.identity.check_plan((planned, plan.replicas), (used, config.replicas))?;
        if context.identity.shards().is_none() {
            self.mark(context, move |identity| identity.note_shards(planned)).await?;
        }
        Ok(())
    }

    async fn stored_shards(&self, opened: &Opened) -> Option<u16> {
        let store = opened.store.clone();
        let stored = self.seams.spawner.blocking(move || system::stored_shards(&store)).await;
        stored.inspect_err(|error| tracing::error!("cannot read the stored number of shards: {error}")).ok().flatten()
    }
}

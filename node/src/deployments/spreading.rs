//! Passes committed deployments between nodes. The node that accepts one pushes it to all. A node that misses the push fetches it
//! from one that gossips a higher deployment.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::ids::NodeId;
use berth_shared::protocol::peer::{self, Class};
use berth_shared::round_trip::TimeLimit;
use bytes::Bytes;

use super::Deployments;
use crate::transport::wire::NodeRequest;

/// Time limit for one node to answer.
const ANSWER_MAX: TimeLimit = TimeLimit::from_secs(5).plus_trips(4);
/// Pause after a fetch that has brought nothing.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

impl Deployments {
    /// Fetches the deployment whenever a live member knows a higher one.
    pub(crate) async fn pull(self: Arc<Self>) {
        let mut members = self.links.gossip.members();
        loop {
            let (heard, known) = (members.borrow_and_update().clone(), self.program.newest().id);
            let ahead =
                heard.iter().filter(|member| member.suspected.is_none() && member.facts.deployment > Some(known));
            let ahead: Vec<NodeId> = ahead.map(|member| member.node).collect();
            if ahead.is_empty() {
                if members.changed().await.is_err() {
                    return;
                }
                continue;
            }
            let node = ahead[(self.seams.random.next_u64() % ahead.len() as u64) as usize];
            if let Some(answer) = self.call(node, &NodeRequest::Deployment).await
                && let Ok(row) = peer::decode::<&[u8]>(&answer)
            {
                self.take(Bytes::copy_from_slice(row)).await;
            }
            if self.program.newest().id == known {
                self.seams.spawner.sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Takes a deployment that some shard has committed.
    pub(crate) async fn take(&self, row: Bytes) {
        let program = self.program.clone();
        self.seams.spawner.blocking(move || program.offer(row)).await;
    }

    /// Sends a committed deployment to all live members, in the background.
    pub(super) fn push(self: &Arc<Self>, row: &Bytes) {
        let members = self.links.gossip.members().borrow().clone();
        for member in members.iter().filter(|member| member.node != self.links.node && member.suspected.is_none()) {
            let (deployments, node, row) = (self.clone(), member.node, row.clone());
            self.seams.spawner.spawn(async move { deployments.call(node, &NodeRequest::Deployed(&row)).await });
        }
    }

    /// Uses the bulk connection, because a large deployment must not delay votes.
    async fn call(&self, node: NodeId, request: &NodeRequest<'_>) -> Option<Bytes> {
        let (peers, time) = (&self.links.peers, self.seams.time(ANSWER_MAX));
        let (request, deadline) = (peer::encode(request).ok()?, self.seams.clock.now() + time);
        self.seams.spawner.timeout(time, peers.reach(node, Class::Bulk)).await?;
        let answer = peers.call(node, Class::Bulk, request, deadline).await;
        answer.inspect_err(|error| tracing::debug!(%node, %error, "cannot exchange a deployment")).ok()
    }
}

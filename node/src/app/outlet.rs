//! Takes messages between entities to the nodes that own their receivers.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use berth_shared::ids::{NodeId, ShardId, Term};
use berth_shared::peer::{self, Class};
use berth_shared::seam::Seams;
use futures_util::future::BoxFuture;

use crate::cluster::membership::Gossip;
use crate::cluster::plans::Plans;
use crate::record::Delivery;
use crate::service::owners::Owners;
use crate::shard::courier::{self, Arrived};
use crate::shard::table::ShardTable;
use crate::transport::peers::Peers;
use crate::transport::wire::NodeRequest;

/// Limit on the wait for one node.
const PATIENCE: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(super) struct Outlet {
    pub(super) owners: Arc<Owners>,
    pub(super) gossip: Arc<dyn Gossip>,
    pub(super) plans: Plans,
    pub(super) shard_table: Arc<ShardTable>,
    pub(super) peers: Peers,
    pub(super) seams: Seams,
}

impl courier::Outlet for Outlet {
    fn deliver(&self, delivery: Delivery) -> BoxFuture<'static, Option<Arrived>> {
        let outlet = self.clone();
        Box::pin(async move {
            for node in outlet.candidates(delivery.to) {
                if let Some(last) = outlet.deliver_to(node, &delivery).await {
                    return Some(last);
                }
            }
            None
        })
    }

    fn term(&self, shard: ShardId) -> Option<Term> {
        self.owner(shard).map(|(term, _)| term)
    }
}

impl Outlet {
    /// The latest owner that this node's replica or gossip knows of.
    fn owner(&self, shard: ShardId) -> Option<(Term, NodeId)> {
        let members = self.gossip.members().borrow().clone();
        let heard = members.iter().filter_map(|member| {
            let led = &member.facts.led;
            led.binary_search_by_key(&shard, |(shard, _)| *shard).ok().map(|at| (led[at].1, member.node))
        });
        heard.chain(self.owners.owner(shard).map(|owner| (owner.term, owner.node))).max()
    }

    /// The node that owns the shard as far as is known, and then those that may own it by now.
    fn candidates(&self, shard: ShardId) -> Vec<NodeId> {
        let known = self.owner(shard).map(|(_, node)| node);
        let plan = self.plans.newest();
        let planned = plan.iter().flat_map(|plan| plan.owner_of(shard).into_iter().chain(plan.replicas_of(shard)));
        let mut candidates: Vec<NodeId> = Vec::new();
        for node in known.into_iter().chain(planned.map(|member| member.node)) {
            if !candidates.contains(&node) {
                candidates.push(node);
            }
        }
        candidates
    }

    async fn deliver_to(&self, node: NodeId, delivery: &Delivery) -> Option<Arrived> {
        if node == self.owners.node() {
            let hosted = self.shard_table.get(delivery.to)?;
            return courier::receive(&hosted, delivery.clone()).await;
        }
        let payload = peer::encode(&NodeRequest::Deliver(delivery.clone())).ok()?;
        let answer = self.peers.call(node, Class::Data, payload, self.seams.clock.now() + PATIENCE).await.ok()?;
        peer::decode::<Option<Arrived>>(&answer).ok()?
    }
}

impl fmt::Debug for Outlet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Outlet")
    }
}

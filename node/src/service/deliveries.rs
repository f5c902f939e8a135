//! Receives messages from other shards, behind the incarnation fence ([`crate::cluster::incarnations`]).

use berth_shared::ids::{NodeId, ShardId, Term};
use berth_shared::part::Part;

use crate::cluster::incarnations::Incarnations;
use crate::cluster::membership::Members;
use crate::record::Delivery;
use crate::shard::messaging::receiving;
use crate::shard::messaging::relay::Receipt;
use crate::shard::table::ShardTable;

/// The term in which `node` says by gossip that it owns `shard`, or 0. It stands in for the term that nodes of release 0.1.0 do
/// not send. So their messages from and to a recovered shard wait until gossip names them as its owner.
pub fn gossiped_term(members: &Members, node: NodeId, shard: ShardId) -> Term {
    let led = members.get(node).map_or(&[][..], |member| &member.facts.led);
    led.binary_search_by_key(&shard, |(shard, _)| *shard).map_or(0, |at| led[at].1)
}

/// Gives a delivery to its shard, and returns this node's term as the owner with how far the shard has come. Returns `None` if
/// this node is not the owner, or either owner is outlived.
pub async fn receive(
    shard_table: &ShardTable,
    incarnations: &Incarnations,
    sender_term: Term,
    delivery: Delivery,
) -> Option<(Term, Receipt)> {
    let part_of = |id| Part::of_id(shard_table.founded(), id);
    let (from, to) = (part_of(delivery.from)?, part_of(delivery.to)?);
    let hosted = shard_table.get(to.shard())?;
    let term = hosted.group.term()?;
    if !incarnations.is_current(hosted.shard.part(), term) || !incarnations.is_current(from, sender_term) {
        return None;
    }
    Some((term, receiving::receive(&hosted, delivery).await?))
}

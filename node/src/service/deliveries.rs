//! Receives messages from other shards, behind the incarnation fence ([`crate::cluster::incarnations`]).

use berth_shared::ids::Term;

use crate::cluster::incarnations::Incarnations;
use crate::record::Delivery;
use crate::shard::courier::{self, Arrived};
use crate::shard::table::ShardTable;

/// Gives a delivery to its shard, and returns this node's term as the owner with how far the shard has come. `sender_term` is
/// `None` from a node of release 0.1.0. Returns `None` if this node is not the owner, or either owner is outlived.
pub async fn receive(
    shard_table: &ShardTable,
    incarnations: &Incarnations,
    sender_term: Option<Term>,
    delivery: Delivery,
) -> Option<(Term, Arrived)> {
    let hosted = shard_table.get(delivery.to)?;
    let term = hosted.group.term()?;
    if !incarnations.is_current(delivery.to, term)
        || sender_term.is_some_and(|term| !incarnations.is_current(delivery.from, term))
    {
        return None;
    }
    Some((term, courier::receive(&hosted, delivery).await?))
}

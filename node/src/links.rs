//! A node's links to its cluster, which most background tasks need.

use std::sync::Arc;

use berth_shared::ids::NodeId;

use crate::cluster::membership::Gossip;
use crate::cluster::plans::Plans;
use crate::shard::table::ShardTable;
use crate::transport::peers::Peers;

#[derive(Clone, Debug)]
pub(crate) struct Links {
    /// This node.
    pub(crate) node: NodeId,
    pub(crate) gossip: Arc<dyn Gossip>,
    pub(crate) peers: Peers,
    pub(crate) plans: Plans,
    /// This node's replicas.
    pub(crate) shard_table: Arc<ShardTable>,
}

//! Finds the shard of one entity, and the nodes that have its replicas. It reads nothing of the entity itself.

use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::views::cluster_view::MemberView;
use serde::Serialize;

use super::overview::JudgedShard;
use crate::nodes::Connections;
use crate::operations::problem::Problem;

/// The answer of `GET /console/api/placement/{kind}/{id}`.
#[derive(Serialize)]
pub(super) struct View {
    shard: JudgedShard,
    /// All nodes, because a node's short name depends on the others.
    members: Vec<MemberView>,
}

pub(super) async fn survey(nodes: &Connections, key: &EntityKey) -> Result<View, Problem> {
    let unmapped = || Problem::new(Code::Unavailable, "no node has reported the number of shards yet");
    let founded = nodes.shards().ok_or_else(unmapped)?;

    let gathered = nodes.gather_connected().await;
    let cluster = gathered.cluster();
    Ok(View { shard: JudgedShard::new(gathered.explain(key, founded).placed, &cluster), members: cluster.members })
}

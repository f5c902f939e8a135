//! Ends the reads at replicas that move to other nodes. A group does not tell a member that it has removed it: the entries just
//! stop, some seconds before the replica is deleted. So reads end as soon as the plan places the replica elsewhere. While its shard
//! has no owner, it goes on answering them, because it may be the only replica that is left.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use berth_shared::ids::ShardId;
use berth_shared::seam::Seams;

use super::standing::Standing;
use crate::cluster::plan::Plan;

/// Interval between looks while the plan stays the same.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);

/// Follows the plan, until dropped.
pub(crate) async fn follow(standing: Arc<Standing>, seams: Seams) {
    let mut plan = standing.links.plans.watch();
    loop {
        let newest = plan.borrow_and_update().clone();
        standing.groups.set_given_away(newest.map_or_default(|plan| given_away(&standing, &plan)));
        if matches!(seams.spawner.timeout(LOOK_INTERVAL, plan.changed()).await, Some(Err(_))) {
            return;
        }
    }
}

fn given_away(standing: &Standing, plan: &Plan) -> BTreeSet<ShardId> {
    let links = &standing.links;
    let members = links.gossip.members().borrow().clone();
    // A plan from before the split that created a shard says nothing about it.
    let is_elsewhere =
        |shard: ShardId| shard.0 < plan.shards() && plan.replicas_of(shard).all(|member| member.node != links.node);
    let has_owner = |shard: ShardId| {
        let mut live = members.iter().filter(|member| member.suspected.is_none());
        live.any(|member| member.facts.led.binary_search_by_key(&shard, |(led, _)| *led).is_ok())
    };
    let hosted = links.shard_table.all().into_iter().map(|hosted| hosted.shard.id());
    hosted.filter(|shard| is_elsewhere(*shard) && has_owner(*shard)).collect()
}

//! Opens the replicas on a node's disk, and starts the groups that a founder of the cluster begins with.

use berth_shared::ids::ShardId;
use berth_shared::progress::{Meter, Unit, Work};
use berth_shared::views::report::Member;
use futures_util::future::try_join_all;

use super::context::NodeContext;
use super::node::Node;
use super::shard_count;
use crate::archive::Claim;
use crate::backup::archives::Archives;
use crate::backup::restore::Restore;
use crate::cluster::plan::Plan;
use crate::cluster::system;
use crate::error::Error;
use crate::replica_files;
use crate::shard::{SYSTEM_SHARD, Shard};

/// Pause between attempts to read the first plan.
const FIRST_PLAN_PAUSE: std::time::Duration = std::time::Duration::from_millis(50);

/// Opens every replica on the disk.
pub(super) async fn take_up(node: &Node, context: &NodeContext) -> Result<(), Error> {
    if context.standing.identity.is_restoring && !context.standing.identity.founded {
        restore(node, context, Meter::default()).forget_restored().await?;
    }
    let shards = replica_files::replicas(&context.journal, &context.store);
    context.standing.new_halves.note_stored(&shards);
    // Concurrently, so that their first votes and entries share journal commits.
    try_join_all(shards.iter().map(|shard| context.replicas.open(*shard, &[], false))).await?;
    Ok(())
}

/// Waits until the plan is known. A founding member also starts the groups that the first plan assigns to it. This happens
/// only once, because a group started again would be a different group. Before that, it files a `claim` on the archive.
pub(super) async fn found(
    node: &Node,
    context: &NodeContext,
    archives: &Archives,
    claim: &mut Option<Claim>,
) -> Result<(), Error> {
    let founder = context.standing.identity.record().filter(|_| !context.standing.identity.founded);
    let meter = context.reporter.progress.restores.begin();
    if founder.is_some() && archives.restored.is_some() {
        meter.set(Work::Restore.count(Unit::Bytes, 0, None));
    }
    if let Some(record) = founder {
        // The founding member with the lowest id stands for election first.
        let is_first = record.members.first().is_some_and(|member| member.node == context.links.node);
        context.replicas.open(SYSTEM_SHARD, &record.members, is_first).await?;
    }
    let plan = match context.links.plans.watch().wait_for(Option::is_some).await {
        Ok(plan) => plan.clone(),
        Err(_) => None,
    };
    if let Some(plan) = &plan {
        shard_count::check_plan(node, &context.standing, &context.stored_identity, plan).await?;
    }
    if founder.is_some() {
        let Some(system) = context.links.shard_table.system() else { return Ok(()) };
        let restore = restore(node, context, meter);
        let Some(first) = first_plan(node, &system.shard).await else {
            // The groups have long gone on without this node, so it gets its replicas like any new member.
            tracing::info!("the cluster has begun without this founder, which now joins it");
            restore.mark_founded().await?;
            context.replicas.are_restored();
            return Ok(());
        };
        restore.claim(archives, claim).await?;
        match Box::pin(restore.to_restore(archives)).await? {
            Some(original) => Box::pin(restore.restore_groups(&first, &original)).await?,
            // Other nodes may have restored their part already.
            None if context.standing.identity.is_restoring => return Err(Error::Interrupted),
            None => {
                begin_groups(context, &first).await?;
                restore.mark_founded().await?;
            }
        }
        context.replicas.are_restored();
    }
    Ok(())
}

/// Waits for the first plan, which need not be the newest. `None` if it has been removed.
async fn first_plan(node: &Node, system: &Shard) -> Option<Plan> {
    loop {
        match system::first_plan(system).await {
            Ok(Some(plan)) => return Some(plan),
            // The newest plan came from another member, and the local replica has not caught up.
            Ok(None) => {}
            Err(system::Error::FirstPlanRemoved) => return None,
            Err(error) => tracing::error!("cannot read the first plan: {error}"),
        }
        node.seams.spawner.sleep(FIRST_PLAN_PAUSE).await;
    }
}

/// Starts the groups that the first plan assigns to this node.
async fn begin_groups(context: &NodeContext, first: &Plan) -> Result<(), Error> {
    let ours = first.hosted_by(context.links.node).into_iter().filter(|shard| *shard != SYSTEM_SHARD);
    let replicas = &context.replicas;
    let begin = |shard: ShardId| async move {
        let voters: Vec<Member> = first.replicas_of(shard).cloned().collect();
        let is_first = first.owner_of(shard).is_some_and(|owner| owner.node == context.links.node);
        replicas.open(shard, &voters, is_first).await
    };
    try_join_all(ours.map(begin)).await?;
    Ok(())
}

fn restore<'a>(node: &'a Node, context: &'a NodeContext, meter: Meter) -> Restore<'a> {
    Restore {
        config: &node.config,
        cluster: context.cluster,
        identity: &context.standing.identity,
        stored_identity: &context.stored_identity,
        links: &context.links,
        archive_facts: &context.readings.archive,
        facts_changed: &context.standing.facts_changed,
        registry: &node.registry,
        disk: &node.disk,
        journal: &context.journal,
        store: &context.store,
        residency: &context.residency,
        replicas: &context.replicas,
        later_erasures: &node.later_erasures,
        notices: &context.standing.notices,
        meter,
        seams: &node.seams,
    }
}

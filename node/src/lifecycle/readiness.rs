//! Readiness of a node, which paces rollouts: the next node stops only when this one is ready. A node that was ready before is
//! ready again once it votes in all its planned groups and has caught up. A new one also waits until the whole cluster is settled.
//! Both wait until their feed and indexes are complete.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use berth_shared::ids::{NodeId, ShardId};
use berth_shared::part::Part;
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::Seams;
use berth_shared::views::report::NodeState;

use super::standing::Standing;
use crate::cluster::membership::{Member, Members};
use crate::cluster::plan::Plan;
use crate::maintenance::backfill;
use crate::shard::SYSTEM_SHARD;
use crate::shard::table::Replica;
use crate::stored_identity::StoredIdentity;

/// Interval between readiness checks.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between messages about what is missing.
const SAY_INTERVAL: Duration = Duration::from_secs(10);
/// Time for which a returning node must find nothing missing. A plan that drops it may be on its way.
const CONFIRMED_AFTER: TimeLimit = TimeLimit::from_secs(1).plus_trips(3);
/// The same if it lacks replicas of shards without an owner. Nobody can send those, unless an owner is only being elected.
const ORPHANED_AFTER: TimeLimit = TimeLimit::from_secs(10).plus_trips(8);
/// True if every planned replica that has a vote serves. One that is still on its way here has no vote yet, and one that is
/// planned elsewhere may have lost its vote without knowing. But a node that lacks a replica on which its group counts, as after a
/// start from an older copy of its disk, is not ready until the new one serves. Nor is one that has no room for
/// its planned replicas.
pub(crate) fn serves(standing: &Standing) -> bool {
    let (node, plan) = (standing.links.node, standing.links.plans.newest());
    let is_planned =
        |shard: ShardId| plan.as_ref().is_none_or(|plan| plan.replicas_of(shard).any(|member| member.node == node));
    let is_needed = |shard: ShardId| !is_splitting_off(standing, shard) && is_planned(shard);
    let serves = |hosted: &Arc<Replica>| {
        !is_needed(hosted.shard.id()) || hosted.group.is_serving() || !hosted.group.status().voters.contains(&node)
    };
    let is_rebuilt = |shard| standing.links.shard_table.any(shard).is_some_and(|hosted| hosted.group.is_serving());
    let shortage = standing.shortage.lock().clone();
    !shortage.is_lacking
        && !shortage.behind.into_iter().any(is_needed)
        && !standing.groups.is_any_missed(|shard| is_needed(shard) && !is_rebuilt(shard))
        && standing.links.shard_table.all().iter().chain(&standing.links.shard_table.system()).all(serves)
}

/// True if `shard` is a new half of a shard that has a replica here.
fn is_splitting_off(standing: &Standing, shard: ShardId) -> bool {
    let parent = Part::first_of(standing.links.shard_table.founded(), shard).and_then(Part::parent);
    parent.is_some_and(|parent| {
        standing.new_halves.is_starting(shard) && standing.links.shard_table.get(parent.shard()).is_some()
    })
}

/// Marks the node as integrated once it has its replicas: after its start, and whenever a plan has dropped it. Runs until dropped.
pub(crate) async fn run(standing: Arc<Standing>, identity: Arc<StoredIdentity>, seams: Seams) {
    let (node, mut plan) = (standing.links.node, standing.links.plans.watch());
    let mut is_new = !standing.identity.was_ready;
    loop {
        until_integrated(&standing, is_new, &seams).await;
        if std::mem::take(&mut is_new)
            && let Err(error) = identity.mark(&seams, |identity| identity.was_ready = true).await
        {
            tracing::error!("cannot store that the node was ready: {error}");
        }
        standing.is_integrated.store(true, Ordering::Relaxed);
        tracing::info!(%node, "node ready");
        standing.facts_changed.notify_one();
        if plan.wait_for(|plan| plan.as_ref().is_some_and(|plan| !plan.names(node))).await.is_err() {
            return;
        }
        standing.is_integrated.store(false, Ordering::Relaxed);
    }
}

async fn until_integrated(standing: &Standing, is_new: bool, seams: &Seams) {
    let mut said = seams.clock.now();
    let mut complete_since = None;
    loop {
        let (plan, now) = (standing.links.plans.newest(), seams.clock.now());
        let obstacle = match &plan {
            Some(plan) => obstacle(standing, plan, is_new),
            None => Some("the plan is not known here".to_owned()),
        };
        match obstacle {
            None if is_new || plan.as_ref().is_some_and(|plan| plan.members().len() == 1) => return,
            None => {
                let is_whole = plan.is_some_and(|plan| lacking(standing, &plan).is_empty());
                let wait = if is_whole { seams.time(CONFIRMED_AFTER) } else { seams.time(ORPHANED_AFTER) };
                if now.since(*complete_since.get_or_insert(now)) >= wait {
                    return;
                }
            }
            Some(obstacle) => {
                complete_since = None;
                if now.since(said) >= SAY_INTERVAL && !standing.leaves.load(Ordering::Relaxed) {
                    tracing::info!(node = %standing.links.node, "not ready yet: {obstacle}");
                    said = now;
                }
            }
        }
        seams.spawner.sleep(LOOK_INTERVAL).await;
    }
}

/// Returns why the node is not integrated.
fn obstacle(standing: &Standing, plan: &Plan, is_new: bool) -> Option<String> {
    let node = standing.links.node;
    let members = standing.links.gossip.members().borrow().clone();
    if standing.links.shard_table.all().iter().any(|hosted| hosted.shard.part().count() > plan.shards()) {
        return Some("the plan has fewer shards than exist".to_owned());
    }
    let lacking = lacking(standing, plan).into_iter().filter(|shard| is_new || has_owner(*shard, &members)).count();
    if lacking > 0 {
        return Some(format!("{lacking} replicas are not here yet"));
    }
    if !serves(standing) {
        return Some("a replica does not serve yet".to_owned());
    }
    if lags_in_a_moving_shard(standing, &members) {
        return Some("a replica that is moving away has not caught up yet".to_owned());
    }
    if standing.ability.is_unknown() {
        return Some("no worker has loaded the deployed kinds yet".to_owned());
    }
    let building = backfill::building(&standing.links.shard_table);
    if building > 0 {
        let is_paused = standing.disk_is_low.load(Ordering::Relaxed);
        let pause = if is_paused { ", which is paused until the disk has more room" } else { "" };
        return Some(format!("{building} replicas are building the feed or an index{pause}"));
    }
    // While the plan keeps a lost region, the cluster may not settle for days.
    let awaits_all = is_new && super::regions::needed_nodes(standing).is_empty();
    if awaits_all { unsettled(node, plan, &members) } else { outdated(node, plan, &members) }
}

/// The planned shards in which this node has no vote. Halves that do not exist yet, or are just starting, are not among them.
fn lacking(standing: &Standing, plan: &Plan) -> Vec<ShardId> {
    let node = standing.links.node;
    let is_voter =
        |shard: ShardId| standing.links.shard_table.any(shard).is_some_and(|h| h.group.status().voters.contains(&node));
    let existing = standing.links.gossip.members().borrow().existing(plan.founded());
    let exists = |shard: ShardId| shard == SYSTEM_SHARD || existing.part(shard).is_some();
    plan.hosted_by(node)
        .into_iter()
        .filter(|shard| exists(*shard) && !is_voter(*shard) && !is_splitting_off(standing, *shard))
        .collect()
}

/// True if a quorum may count on a replica here that is behind, although the plan has it elsewhere. After a long absence, such a
/// replica votes until its successor has been copied, and its shard would stall if the rollout stopped the next node. One whose owner
/// has nothing to move has lost its vote without knowing.
fn lags_in_a_moving_shard(standing: &Standing, members: &Members) -> bool {
    standing.links.hosted().any(|hosted| {
        let shard = hosted.shard.id();
        let lags = !hosted.group.is_serving() && hosted.group.status().voters.contains(&standing.links.node);
        lags && !is_splitting_off(standing, shard) && owners(shard, members).any(|owner| owner.facts.unsettled > 0)
    })
}

fn has_owner(shard: ShardId, members: &Members) -> bool {
    owners(shard, members).next().is_some()
}

/// The live members that say they own `shard`. Gossip can be late, so there may be several.
fn owners(shard: ShardId, members: &Members) -> impl Iterator<Item = &Member> {
    members.iter().filter(|member| member.suspected.is_none()).filter(move |member| match shard {
        SYSTEM_SHARD => member.facts.system.is_some(),
        shard => member.facts.led.binary_search_by_key(&shard, |(led, _)| *led).is_ok(),
    })
}

/// Returns why `plan` does not tell which replicas a returning node needs. Other nodes that are away do not matter. Pure.
fn outdated(node: NodeId, plan: &Plan, members: &Members) -> Option<String> {
    if !plan.names(node) {
        return Some("the plan does not name this node yet".to_owned());
    }
    let ahead = members.iter().find(|member| member.suspected.is_none() && member.facts.plan > plan.epoch)?;
    Some(format!("the node at {} knows a newer plan", ahead.facts.address))
}

/// Returns what the cluster as a whole still lacks, as far as gossip knows. It lacks nothing when no node is about to leave, all
/// follow the same plan, and every shard has an owner and its full number of voters, all live. Pure.
fn unsettled(node: NodeId, plan: &Plan, members: &Members) -> Option<String> {
    if !plan.members().iter().any(|member| member.node == node) {
        return Some("the plan does not name this node yet".to_owned());
    }
    let live: Vec<&Member> = members.iter().filter(|member| member.suspected.is_none()).collect();
    // A node that keeps its votes for want of a successor stays until another one starts, which may wait for this one.
    let is_short = plan.members().len() < plan.replicas.into();
    let awaits_successor = |member: &Member| is_short && !plan.names(member.node) && !member.facts.gives_up_votes;
    let leaves = |member: &&&Member| member.facts.state == NodeState::Leaving && !awaits_successor(member);
    if let Some(leaving) = live.iter().find(leaves) {
        return Some(format!("the node at {} leaves", leaving.facts.address));
    }
    let is_live = |node: NodeId| live.iter().any(|member| member.node == node);
    if let Some(absent) = plan.members().iter().find(|member| !is_live(member.node)) {
        return Some(format!("the node at {} is not there", absent.address));
    }
    if let Some(behind) = live.iter().find(|member| member.facts.plan != plan.epoch) {
        return Some(format!("the node at {} follows another plan", behind.facts.address));
    }
    if let Some(moving) = live.iter().find(|member| member.facts.unsettled > 0) {
        let count = moving.facts.unsettled;
        return Some(format!("{count} shards of the node at {} lack replicas", moving.facts.address));
    }
    let led: BTreeSet<ShardId> = live.iter().flat_map(|member| &member.facts.led).map(|(shard, _)| *shard).collect();
    let lacking = members.existing(plan.founded()).shards().filter(|shard| !led.contains(shard)).count();
    (lacking > 0).then(|| format!("{lacking} shards have no owner"))
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use berth_shared::seam::BootInstant;
    use berth_shared::views::report::{self, Edition, Load};

    use super::*;
    use crate::cluster::membership::GossipState;
    use crate::cluster::plan::Candidate;

    const SHARDS: u16 = 6;

    fn plan() -> Plan {
        let member = |number| report::Member { node: NodeId(number), address: format!("n{number}:1") };
        let candidates: Vec<Candidate> = (1..=3).map(|number| Candidate::from(member(number))).collect();
        Plan::first(&candidates, SHARDS, 3)
    }

    /// Three settled nodes, each leading a third of the shards, with `change` applied to the second.
    fn members(change: impl Fn(&mut GossipState, &mut Option<BootInstant>)) -> Members {
        let member = |number: u64| {
            let led = (0..SHARDS).filter(|shard| u64::from(shard % 3) + 1 == number).map(|shard| (ShardId(shard), 1));
            let mut facts = GossipState {
                address: format!("n{number}:1"),
                zone: None,
                machine: None,
                pod: None,
                region: None,
                preferred_regions: Vec::new(),
                state: NodeState::Ready,
                plan: 1,
                unsettled: 0,
                replicas: 3,
                weight: NonZeroU32::MIN,
                version: "test".to_owned(),
                load: Load::default(),
                archive: crate::cluster::membership::ArchiveGossip::default(),
                disk_is_low: false,
                disk_takes_removals: false,
                full: None,
                agenda_is_full: false,
                feeders: String::new(),
                calls: String::new(),
                is_stopping: false,
                gives_up_votes: false,
                is_building: false,
                is_overloaded: false,
                rewrite_ticket: 0,
                cannot_run_kinds: false,
                disk_health: crate::cluster::membership::DiskHealth::Fine,
                deployment: None,
                splits: crate::cluster::membership::SplitGossip::default(),
                led: led.collect(),
                system: None,
            };
            let mut suspected = None;
            if number == 2 {
                change(&mut facts, &mut suspected);
            }
            Member { node: NodeId(number), facts: Arc::new(facts), edition: Edition::default(), suspected }
        };
        (1..=3).map(member).collect()
    }

    fn obstacle_of(node: u64, change: impl Fn(&mut GossipState, &mut Option<BootInstant>)) -> String {
        unsettled(NodeId(node), &plan(), &members(change)).unwrap_or_default()
    }

    #[test]
    fn a_new_node_is_ready_when_the_whole_cluster_is_settled() {
        assert_eq!(obstacle_of(1, |_, _| {}), "");
        assert_eq!(obstacle_of(4, |_, _| {}), "the plan does not name this node yet");
    }

    #[test]
    fn a_new_node_waits_only_for_halves_that_exist() {
        let doubled = plan().doubled_to(2 * SHARDS).unwrap();
        let obstacle = |counts: &[(u16, u16)]| {
            let follow = |member: &Member| {
                let mut facts = GossipState { plan: doubled.epoch, ..GossipState::clone(&member.facts) };
                facts.splits.counts = counts.iter().map(|(shard, count)| (ShardId(*shard), *count)).collect();
                Member { facts: Arc::new(facts), ..member.clone() }
            };
            unsettled(NodeId(1), &doubled, &members(|_, _| {}).iter().map(follow).collect())
        };
        assert_eq!(obstacle(&[]), None, "no shard has split yet");
        assert_eq!(obstacle(&[(1, 12)]).as_deref(), Some("1 shards have no owner"), "nobody leads shard 7");
    }

    #[test]
    fn a_returning_node_waits_for_the_newest_plan_but_not_for_absent_nodes() {
        let ahead = members(|facts, _| facts.plan = 2);
        assert_eq!(outdated(NodeId(1), &plan(), &ahead).unwrap(), "the node at n2:1 knows a newer plan");
        let absent = members(|_, suspected| *suspected = Some(BootInstant(1)));
        assert_eq!(outdated(NodeId(1), &plan(), &absent), None);
        assert!(outdated(NodeId(4), &plan(), &absent).is_some());
    }

    #[test]
    fn whatever_any_member_still_has_to_do_keeps_a_new_node_from_being_ready() {
        assert_eq!(obstacle_of(1, |facts, _| facts.state = NodeState::Leaving), "the node at n2:1 leaves");
        assert_eq!(obstacle_of(1, |facts, _| facts.plan = 2), "the node at n2:1 follows another plan");
        assert_eq!(obstacle_of(1, |facts, _| facts.unsettled = 3), "3 shards of the node at n2:1 lack replicas");
        assert_eq!(obstacle_of(1, |facts, _| facts.led.truncate(1)), "1 shards have no owner");
        let silent = |_: &mut GossipState, suspected: &mut Option<BootInstant>| *suspected = Some(BootInstant(1));
        assert_eq!(obstacle_of(1, silent), "the node at n2:1 is not there");
    }
}

//! Publishes this node's facts by gossip, once a second and on every change of state or plan, and passes the addresses of known
//! members to connections and gateways.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use berth_shared::ids::{NodeId, ShardId};
use berth_shared::seam::{BootInstant, Seams};
use berth_shared::views::deployment_view::DeploymentId;
use berth_shared::views::report::{Load, Member, NodeState};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::stage::Stage;
use super::standing::Standing;
use super::succession::Votes;
use crate::cluster::membership::{ArchiveGossip, GossipState, Members, SplitGossip};
use crate::cluster::plan::Plan;
use crate::config::{Config, SOFTWARE};
use crate::entity::script::Host;
use crate::health::load::processor_time;
use crate::health::stored_size::StoredSize;
use crate::health::{lateness, messages, overload};
use crate::links::Links;
use crate::maintenance::{backfill, rewrites};
use crate::metrics::Metrics;
use crate::shard::group::Status;
use crate::shard::messaging::agenda::BackPressure;
use crate::shard::messaging::calls::Endpoints;
use crate::shard::state::residency::Residency;
use crate::shard::table::Replica;

/// Publication interval. A new state or plan is published at once.
const INTERVAL: Duration = Duration::from_secs(1);
/// Load is averaged over this many intervals.
const MEAN_OVER: usize = 5;
/// CPU usage is rounded to a multiple of this many percent.
const CPU_STEP: u32 = 5;

/// Facts that other tasks keep current for the announcer. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Readings {
    /// True if the disk is nearly full, and still has room for deletions and erasures.
    pub(crate) disk_takes_removals: Arc<AtomicBool>,
    /// True if one of the node's shards has recently shed commands.
    pub(crate) is_overloaded: Arc<AtomicBool>,
    pub(crate) stored_size: StoredSize,
    pub(crate) rewrite_ticket: rewrites::Ticket,
    pub(crate) archive: Arc<Mutex<ArchiveGossip>>,
    /// The highest deployment that the node knows.
    pub(crate) deployment: Option<watch::Receiver<DeploymentId>>,
    pub(crate) scripts: Option<Arc<Host>>,
    pub(crate) endpoints: Option<Arc<Endpoints>>,
}

/// Publishes this node's facts until dropped.
pub(crate) struct Announcer {
    pub(crate) standing: Arc<Standing>,
    pub(crate) readings: Readings,
    pub(crate) residency: Arc<Residency>,
    pub(crate) config: Config,
    pub(crate) metrics: Metrics,
    pub(crate) stage: watch::Receiver<Stage>,
    pub(crate) seams: Seams,
}

impl Announcer {
    pub(crate) async fn run(mut self) {
        let (mut meter, mut plan) = (Meter::default(), self.standing.links.plans.watch());
        loop {
            let (clock, metrics) = (&self.seams.clock, &self.metrics);
            let sample = Sample {
                at: clock.now(),
                processor: processor_time(&self.seams, self.readings.scripts.as_deref()),
                requests: metrics.commands.value() + metrics.reads.value(),
            };
            let load = meter.load(sample, self.residency.bytes());
            let state = match &*self.stage.borrow_and_update() {
                // A cancelled task is polled once more, and must not overwrite the node's last facts.
                Stage::Stopping(..) => return,
                stage => stage.state(),
            };
            // A new plan is published at once, because peers fetch it as soon as they hear of its epoch.
            plan.borrow_and_update();
            let overloaded = overload::overloaded_shards(&self.standing.links.shard_table, clock.now());
            self.readings.is_overloaded.store(!overloaded.is_empty(), Ordering::Relaxed);
            let facts = facts(&self.standing, &self.readings, &self.config, state, load);
            apply_back_pressure(&self.standing.links, &facts);
            messages::limit_parking(&self.standing.links.shard_table, &self.config.shard);
            self.share_endpoints();
            self.standing.links.gossip.publish(facts);
            let changed = async {
                tokio::select! {
                    biased;
                    changed = self.stage.changed() => changed,
                    changed = plan.changed() => changed,
                    () = self.standing.facts_changed.notified() => Ok(()),
                }
            };
            if matches!(self.seams.spawner.timeout(INTERVAL, changed).await, Some(Err(_))) {
                return;
            }
        }
    }

    /// Tells the endpoints how much the other live nodes use them.
    fn share_endpoints(&self) {
        let Some(endpoints) = &self.readings.endpoints else { return };
        let links = &self.standing.links;
        let members = links.gossip.members().borrow().clone();
        let others = members.iter().filter(|member| member.node != links.node && member.suspected.is_none());
        endpoints.hear(others.map(|member| member.facts.calls.as_str()));
    }
}

pub(crate) fn facts(
    standing: &Standing,
    readings: &Readings,
    config: &Config,
    state: NodeState,
    load: Load,
) -> GossipState {
    GossipState {
        address: standing.identity.address.clone(),
        zone: config.zone.clone(),
        machine: config.machine.clone(),
        pod: config.pod.clone(),
        region: config.region.clone(),
        preferred_regions: config.cluster.preferred_regions.clone(),
        state,
        plan: standing.links.plans.epoch(),
        unsettled: unsettled(&standing.links),
        weight: config.weight(),
        replicas: config.cluster.replicas,
        version: SOFTWARE.to_owned(),
        load,
        disk_is_low: standing.disk_is_low.load(Ordering::Relaxed),
        disk_takes_removals: readings.disk_takes_removals.load(Ordering::Relaxed),
        full: standing.shortage.lock().full.clone(),
        agenda_is_full: messages::is_full(&standing.links.shard_table, &config.shard),
        feeders: lateness::feeders(&standing.links.shard_table).to_string(),
        calls: readings.endpoints.as_ref().map_or_default(|endpoints| endpoints.demands()),
        is_stopping: standing.stops.load(Ordering::Relaxed) && state != NodeState::Leaving,
        gives_up_votes: *standing.votes.lock() == Votes::GivenUp,
        is_building: backfill::building(&standing.links.shard_table) > 0,
        is_overloaded: readings.is_overloaded.load(Ordering::Relaxed),
        rewrite_ticket: readings.rewrite_ticket.load(Ordering::Relaxed),
        cannot_run_kinds: standing.ability.obstacle().is_some(),
        disk_health: *standing.faults.health.lock(),
        deployment: readings.deployment.as_ref().map(|newest| *newest.borrow()).filter(|id| id.number > 0),
        splits: SplitGossip {
            counts: standing.links.split_parts().into_iter().map(|part| (part.shard(), part.count())).collect(),
            planned: standing.links.plans.newest().filter(|plan| plan.is_doubled()).map(|plan| plan.shards()),
            thresholds: config.cluster.thresholds(),
            stored_bytes: readings.stored_size.lock().map(two_digits),
        },
        led: standing.owners.led(),
        system: standing.links.shard_table.system().and_then(|system| system.group.term()),
        archive: readings.archive.lock().clone(),
    }
}

/// Stops new work that feeds a late receiver, and all that sends while any live node is full. Messages never wait for room, so a
/// shard between clients and an absent one would otherwise grow without bound.
fn apply_back_pressure(links: &Links, own: &GossipState) {
    let members = links.gossip.members().borrow().clone();
    let others = || members.iter().filter(|member| member.node != links.node && member.suspected.is_none());
    let is_congested = own.agenda_is_full || others().any(|member| member.facts.agenda_is_full);
    let feeders = others().map(|member| member.facts.feeders.as_str()).chain([own.feeders.as_str()]);
    let back_pressure = Arc::new(BackPressure::read(feeders));

    for hosted in links.shard_table.all() {
        let agenda = &mut hosted.shard.machine().agenda;
        agenda.is_congested = is_congested;
        agenda.back_pressure = back_pressure.clone();
    }
}

/// Number of shards led by this node that are not [settled](is_settled).
fn unsettled(links: &Links) -> u32 {
    let Some(plan) = links.plans.newest() else { return 0 };
    let connected = links.peers.connected();
    let is_live = |node: NodeId| node == links.node || connected.binary_search(&node).is_ok();
    let is_unsettled = |hosted: &Arc<Replica>| {
        hosted.group.term().is_some() && !is_settled(&plan, hosted.shard.id(), &hosted.group.status(), is_live)
    };
    links.hosted().filter(is_unsettled).count() as u32
}

/// True if a shard's group has the planned voters, all of them live, and no learners. Other voters may fill the places for which the
/// plan has no node.
fn is_settled(plan: &Plan, shard: ShardId, group: &Status, is_live: impl Fn(NodeId) -> bool) -> bool {
    let planned: BTreeSet<NodeId> = plan.replicas_of(shard).map(|member| member.node).collect();
    let voters: BTreeSet<NodeId> = group.voters.iter().copied().collect();
    let has_surplus = voters.len() > planned.len().max(plan.replicas.into());
    planned.is_subset(&voters) && !has_surplus && group.learners.is_empty() && planned.into_iter().all(is_live)
}

/// The members that gateways and operators are told of. Those that have left in good order are not among them.
pub(crate) fn present(members: &Members, plan: Option<&Plan>) -> Members {
    members.without_departed(|node| plan.is_some_and(|plan| plan.names(node)))
}

/// Passes the members known by gossip to connections and gateways, until dropped. It also ends the connections to nodes
/// that have left.
pub(crate) async fn follow(standing: Arc<Standing>) {
    let (mut members, mut plan) = (standing.links.gossip.members(), standing.links.plans.watch());
    loop {
        let (known, newest) = (members.borrow_and_update().clone(), plan.borrow_and_update().clone());
        let heard: Vec<Member> = known.addresses();
        heard.iter().for_each(|member| standing.links.peers.learn(member.node, &member.address));
        standing.owners.set_heard(&present(&known, newest.as_deref()).addresses());
        if let Some(plan) = &newest {
            standing.links.peers.keep_only(&needed_peers(&standing, &known, plan));
        }
        let changed = tokio::select! {
            biased;
            changed = members.changed() => changed,
            changed = plan.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

/// The nodes that gossip, the plan, the founding record or a group here names. Others have left, although a replica that catches up
/// meets them again in the old memberships of its log.
fn needed_peers(standing: &Standing, known: &Members, plan: &Plan) -> BTreeSet<NodeId> {
    let founders = standing.identity.record().into_iter().flat_map(|record| &record.members);
    let mut needed: BTreeSet<NodeId> = plan.members().iter().chain(founders).map(|member| member.node).collect();
    needed.extend(known.iter().map(|member| member.node));

    for hosted in standing.links.hosted() {
        let status = hosted.group.status();
        needed.extend(status.voters.iter().chain(&status.learners));
    }
    needed
}

/// Passes the members of each new plan, with their addresses, to gateways and connections.
pub(crate) async fn pass_on_plans(standing: Arc<Standing>) {
    let mut plan = standing.links.plans.watch();
    loop {
        let newest = plan.borrow_and_update().clone();
        if let Some(plan) = &newest {
            standing.owners.set_planned(plan.members());
            // Gossip has a node's address from the node itself, which is newer than the plan.
            let heard = standing.links.gossip.members().borrow().clone();
            let unheard = plan.members().iter().filter(|member| heard.get(member.node).is_none());
            unheard.for_each(|member| standing.links.peers.learn(member.node, &member.address));
        }
        if plan.changed().await.is_err() {
            return;
        }
    }
}

/// Turns cumulative counters into rates.
#[derive(Debug, Default)]
struct Meter {
    /// Oldest first.
    samples: VecDeque<Sample>,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    at: BootInstant,
    processor: Duration,
    requests: u64,
}

impl Meter {
    fn load(&mut self, newest: Sample, resident_bytes: usize) -> Load {
        self.samples.push_back(newest);
        if self.samples.len() > MEAN_OVER + 1 {
            self.samples.pop_front();
        }
        let oldest = self.samples.front().copied().unwrap_or(newest);
        let passed = newest.at.since(oldest.at).as_micros().max(1);
        let worked = newest.processor.saturating_sub(oldest.processor).as_micros();
        let requests = u128::from(newest.requests.saturating_sub(oldest.requests));
        let cpu_percent = u32::try_from(worked * 100 / passed).unwrap_or(u32::MAX / 2);
        Load {
            cpu_percent: cpu_percent.saturating_add(CPU_STEP / 2) / CPU_STEP * CPU_STEP,
            resident_bytes: two_digits(resident_bytes as u64),
            requests_per_second: two_digits(u64::try_from(requests * 1_000_000 / passed).unwrap_or(u64::MAX)),
        }
    }
}

/// Rounds to two significant digits.
fn two_digits(number: u64) -> u64 {
    let mut unit = 1;
    while number / unit >= 100 {
        unit *= 10;
    }
    (number / unit * unit).saturating_add(if number % unit * 2 >= unit { unit } else { 0 })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::plan::Candidate;
    use crate::shard::SYSTEM_SHARD;

    #[test]
    fn load_is_a_mean_over_seconds_and_the_same_when_nothing_much_changes() {
        let mut meter = Meter::default();
        let sample = |second: u64, processor_millis: u64, requests: u64| Sample {
            at: BootInstant(second * 1_000_000_000),
            processor: Duration::from_millis(processor_millis),
            requests,
        };
        assert_eq!(meter.load(sample(10, 900, 70), 0), Load::default(), "one sample is no rate");
        let busy = meter.load(sample(11, 2403, 10_150), 1_234_567);
        assert_eq!(busy, Load { cpu_percent: 150, resident_bytes: 1_200_000, requests_per_second: 10_000 });
        for second in 12..=16 {
            meter.load(sample(second, 2403, 10_150), 0);
        }
        assert_eq!(meter.load(sample(17, 2403, 10_150), 0), Load::default(), "five quiet seconds");
        assert_eq!(meter.samples.len(), MEAN_OVER + 1);
    }

    #[test]
    fn a_shard_is_settled_where_exactly_the_planned_voters_are_and_live() {
        let member = |n: u64| Candidate::from(Member { node: NodeId(n), address: format!("n{n}:1") });
        let first = Plan::first(&(1..=4).map(member).collect::<Vec<_>>(), 1, 3);
        let plan = first.next(&(1..=3).map(member).collect::<Vec<_>>()).unwrap();
        let (three, all) = ([3, 1, 2].map(NodeId).to_vec(), [1, 2, 3, 4].map(NodeId).to_vec());
        let group = |voters: &Vec<NodeId>| Status { voters: voters.clone(), ..Status::default() };
        for shard in [ShardId(0), SYSTEM_SHARD] {
            assert!(is_settled(&plan, shard, &group(&three), |_| true));
            assert!(!is_settled(&plan, shard, &group(&three), |node| node != NodeId(3)));
            assert!(!is_settled(&plan, shard, &group(&three[..2].to_vec()), |_| true));
            assert!(!is_settled(&plan, shard, &group(&all), |_| true));
            let learning = Status { learners: vec![NodeId(4)], ..group(&three) };
            assert!(!is_settled(&plan, shard, &learning, |_| true));
            let short = plan.next(&[member(1), member(2)]).unwrap();
            assert!(is_settled(&short, shard, &group(&three), |node| node != NodeId(3)), "nothing can replace it");
        }
    }

    #[test]
    fn numbers_are_rounded_to_two_digits() {
        for (number, rounded) in [
            (0, 0),
            (7, 7),
            (99, 99),
            (104, 100),
            (105, 110),
            (12_499, 12_000),
            (12_500, 13_000),
            (u64::MAX, 18_000_000_000_000_000_000),
        ] {
            assert_eq!(two_digits(number), rounded);
        }
    }
}

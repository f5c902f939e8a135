//! Moves and splits the shards that this node owns, including the system shard. It regularly inspects all of them, and takes steps of
//! several shards at a time. Only pacing is remembered; the steps follow from what is observed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;

use berth_node_shard::SYSTEM_SHARD;
use berth_node_shard::group::{Change, Observed};
use berth_node_shard::maintenance::hand_off::{self, hand_off};
use berth_node_shard::maintenance::warming;
use berth_node_shard::table::{Replica, ShardTable};
use berth_node_transport::peers::Peers;
use berth_node_transport::wire::NodeRequest;
use berth_shared::backoff::Backoff;
use berth_shared::ids::{NodeId, ReplicaId, ShardId, Term};
use berth_shared::protocol::peer::{self, Class};
use berth_shared::round_trip::{RoundTrip, TimeLimit};
use berth_shared::seam::{BootInstant, Seams};
use berth_shared::views::report::{Member, NodeState};

use super::split::Splitter;
use super::step::{Next, Obstacle, Step};
use super::track::{Nodes, Planned, SplitFailure, Splitting, Track};
use super::turns::Since;
use super::{Admission, Moves, OlderCopies};
use crate::incarnations::Incarnations;
use crate::membership::{self, DiskHealth, Members};
use crate::metrics::Metrics;
use crate::plan::Plan;
use crate::regions::KnownRegions;

/// Interval between inspections of all shards.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);
/// The same while a replica catches up, which rarely takes long.
const CATCHING_UP_INTERVAL: Duration = Duration::from_millis(50);
/// Time for which a node must have been connected before it is given anything.
const CONNECTED_MIN: Duration = Duration::from_secs(1);
/// Limit on concurrent steps.
const STEPS_MAX: usize = 16;
/// Each this much of the round trip allows one more concurrent hand-off; see [`hand_offs_max`].
const ROUND_TRIP_PER_HAND_OFF: Duration = Duration::from_millis(10);
/// Rest after each hand-off, as a multiple of its pause, and the maximum. It leaves most of the time to requests when many
/// shards go at once.
const REST_FACTOR: u32 = 8;
const REST_MAX: Duration = Duration::from_millis(200);
/// Time for which a shard starts no attempts of calls, after an inspection has found a hand-off due.
const CALLS_PAUSE: Duration = Duration::from_secs(1);
/// Time limit for a step. The shard is then inspected again.
const STEP_MAX: TimeLimit = TimeLimit::from_secs(10).plus_trips(16);
/// Time limits for a node to open a replica, and to load entities into memory.
const HOST_MAX: TimeLimit = TimeLimit::from_secs(5).plus_trips(2);
const WARM_MAX: TimeLimit = TimeLimit::from_secs(1).plus_trips(2);
/// Limit on the entities that a node loads before it gets their shard.
const WARM_ENTITIES: usize = 256;
/// Minimum pause after the target was busy. A random part of up to the same length is added.
const BUSY_PAUSE: Duration = Duration::from_millis(100);
/// Pause after a failed step. It doubles with each further failure, up to the maximum.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Dependencies of the task.
#[derive(Debug)]
pub struct Reconciler {
    pub node: NodeId,
    pub shard_table: Arc<ShardTable>,
    pub plan: watch::Receiver<Option<Arc<Plan>>>,
    pub members: watch::Receiver<Arc<Members>>,
    pub regions: KnownRegions,
    pub peers: Peers,
    pub moves: Arc<Moves>,
    pub older_copies: Arc<OlderCopies>,
    pub incarnations: Arc<Incarnations>,
    pub metrics: Metrics,
    pub seams: Seams,
}

/// State of all owned shards, and the nodes that may be given something.
#[derive(Debug)]
struct Memory {
    tracks: BTreeMap<ShardId, Track>,
    connected: BTreeMap<NodeId, BootInstant>,
    nodes: Nodes,
    since: Since,
    /// True if any shard has waited for a learner at the last inspection of all, or since.
    catching_up: bool,
    /// True if this node's last attempt to split any shard has failed. Shards then do not put off moves to wait for their turn.
    splits_fail: bool,
    /// The result of [`Plan::successors`], with the epoch of its plan.
    successors: (u64, BTreeMap<ShardId, NodeId>),
}

/// Result of a step.
#[derive(Debug)]
enum Ended {
    Done,
    /// The target has no room for another replica, or does not know the plan yet.
    Busy,
    Failed(String),
}

/// A step that changes the members of a shard's group.
struct MemberChange<'a> {
    hosted: &'a Replica,
    /// The step counts only while this node leads in this term.
    term: Term,
    /// The epoch of the plan that calls for it.
    epoch: u64,
    peers: &'a Peers,
    seams: &'a Seams,
}

type Steps = FuturesUnordered<BoxFuture<'static, (ShardId, &'static str, Ended)>>;

impl Reconciler {
    /// Runs until dropped, which also drops the steps under way.
    pub fn run(self) -> BoxFuture<'static, ()> {
        Box::pin(self.reconcile_repeatedly())
    }

    async fn reconcile_repeatedly(mut self) {
        let mut next_look = self.seams.clock.now();
        let (mut memory, mut steps) = (Memory::new(next_look), Steps::new());
        loop {
            let wait = next_look.since(self.seams.clock.now());
            tokio::select! {
                biased;
                changed = self.plan.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    next_look = self.seams.clock.now();
                }
                Some((shard, kind, ended)) = steps.next(), if !steps.is_empty() => {
                    self.note(&mut memory, shard, kind, ended);
                    match self.shard_table.any(shard).filter(|_| kind != HAND_OFF && kind != SPLIT) {
                        Some(hosted) => self.look_at(&mut memory, &hosted, &mut steps),
                        // The end of a hand-off or a split makes room for another one.
                        None => next_look = self.seams.clock.now(),
                    }
                    // The shard may have begun to wait for a learner, which holds up the moves that wait for its place.
                    next_look = next_look.min(self.seams.clock.now() + memory.interval());
                }
                () = self.seams.spawner.sleep(wait) => {
                    self.look(&mut memory, &mut steps);
                    next_look = self.seams.clock.now() + memory.interval();
                }
            }
        }
    }

    fn look(&mut self, memory: &mut Memory, steps: &mut Steps) {
        let now = self.seams.clock.now();
        let connected = self.peers.connected();
        memory.connected.retain(|node, _| connected.binary_search(node).is_ok());
        for node in connected {
            memory.connected.entry(node).or_insert(now);
        }

        // All shards are judged by the same picture of the nodes.
        let members = self.members.borrow_and_update().clone();
        let stops = |member: &membership::Member| member.facts.is_stopping && member.suspected.is_none();
        memory.nodes.is_stopping = members.get(self.node).is_some_and(stops);
        let leaving = members.iter().filter(|member| member.facts.state == NodeState::Leaving || stops(member));
        let leaving: BTreeSet<NodeId> = leaving.map(|member| member.node).collect();
        let epoch = self.plan.borrow().as_ref().map_or(0, |plan| plan.epoch);
        memory.nodes.turns = memory.since.turns(epoch, &members, now);
        memory.nodes.plan_age = memory.since.plan_age(now);

        let building =
            members.iter().filter(|member| member.facts.is_building || member.facts.disk_health == DiskHealth::Slow);
        memory.nodes.building = building.map(|member| member.node).collect();
        let is_paused = |member: &membership::Member| member.facts.full.as_ref().is_some_and(|full| full.is_paused);
        let unable = members.iter().filter(|member| {
            member.facts.cannot_run_kinds || is_paused(member) || member.facts.disk_health == DiskHealth::WornOut
        });
        memory.nodes.unable = unable.map(|member| member.node).collect();

        let resigning = members.iter().filter(|member| member.facts.gives_up_votes);
        memory.nodes.resigning = resigning.map(|member| member.node).collect();

        let stands = |(node, since): (&NodeId, &BootInstant)| (now.since(*since) >= CONNECTED_MIN).then_some(*node);
        memory.nodes.available =
            memory.connected.iter().filter_map(stands).filter(|node| !leaving.contains(node)).collect();
        memory.nodes.regions = self.regions.get();
        memory.nodes.locations = members.iter().map(|member| (member.node, member.facts.location())).collect();
        memory.nodes.round_trip = self.seams.round_trip.get();

        memory.catching_up = false;
        let mut hosted = self.shard_table.all();
        // Splits that keep failing must not take every turn.
        hosted.sort_by_key(|hosted| memory.tracks.get(&hosted.shard.id()).and_then(Track::split_not_before));
        for hosted in hosted.iter().chain(&self.shard_table.system()) {
            self.look_at(memory, hosted, steps);
        }
        self.moves.retain(|shard| memory.tracks.contains_key(&shard));
    }

    /// Takes the next step of one shard, if there is one and it is due.
    fn look_at(&self, memory: &mut Memory, hosted: &Arc<Replica>, steps: &mut Steps) {
        let shard = hosted.shard.id();
        let Some(plan) = self.plan.borrow().clone() else { return };
        let Some(mut observed) = hosted.group.observe() else {
            // A step that is under way ends by itself.
            if memory.tracks.get(&shard).is_some_and(|track| track.running.is_none()) {
                memory.tracks.remove(&shard);
            }
            return;
        };
        self.review_losses(&mut observed);

        let now = self.seams.clock.now();
        let is_turn_taken = steps_of(memory, SPLIT) > 0;
        let planned = memory.planned(&plan, shard);
        let track = memory.tracks.entry(shard).or_insert_with(|| Track::new(observed.term, now));
        if track.term != observed.term {
            *track = Track { running: track.running, ..Track::new(observed.term, now) };
        }

        // The step follows from the group as it is now, and not from earlier steps.
        let wants_split = shard != SYSTEM_SHARD && hosted.shard.part().count() < plan.shards();
        let may_split = wants_split && track.split_not_before() <= Some(now) && !(is_turn_taken && memory.splits_fail);
        let splitting = Splitting { may_split, is_held: hosted.group.is_held().is_some() };
        let (next, obstacle) = track.next(self.node, &observed, &planned, &memory.nodes, splitting, now);
        self.report_split(shard, track, wants_split, obstacle, is_turn_taken);
        let Next::Do(step) = next else {
            if track.running.is_none() {
                self.moves.end(shard);
            }
            return;
        };

        let hand_offs = steps_of(memory, HAND_OFF);
        let Some(track) = memory.tracks.get_mut(&shard) else { return };
        // The next owner would repeat running calls. Shards wait for theirs together, before it is their turn.
        let awaits_calls =
            step.name() == HAND_OFF && now >= track.not_before && !hosted.shard.attempts.pause(now, CALLS_PAUSE);
        let is_full = awaits_calls
            || steps.len() >= STEPS_MAX
            || (step.name() == HAND_OFF && hand_offs >= hand_offs_max(memory.nodes.round_trip))
            || (step == Step::Split && is_turn_taken);
        if track.running.is_some() || now < track.not_before || (is_full && !matches!(step, Step::CatchUp(_))) {
            return;
        }

        let target = step.target().unwrap_or(self.node);
        if self.moves.begin(shard, step.name(), target, self.seams.clock.wall_micros()) {
            tracing::info!(%shard, step = step.name(), %target, term = observed.term, epoch = plan.epoch, "shard move: next step");
        }
        if matches!(step, Step::CatchUp(_)) {
            memory.catching_up = true;
            return;
        }
        track.running = Some(step.name());
        steps.push(self.take(hosted.clone(), observed.term, &plan, step));
    }

    /// Publishes why a shard that the plan wants split is not splitting.
    fn report_split(
        &self,
        shard: ShardId,
        track: &Track,
        is_wanted: bool,
        obstacle: Option<Obstacle>,
        is_queued: bool,
    ) {
        let reason = || {
            let failure = || track.split_failure.as_ref().map(|failure| failure.why.clone());
            let queued = || (is_queued && track.running != Some(SPLIT)).then(|| Obstacle::NotItsTurn.to_string());
            obstacle.map(|obstacle| obstacle.to_string()).or_else(failure).or_else(queued)
        };
        let reason = is_wanted.then(reason).flatten();
        if self.moves.set_split_waits(shard, reason.as_deref()) {
            tracing::info!(%shard, reason, "split waits");
        }
    }

    /// Reports members whose log has gone back. A replica that is absent while its node starts does not count as lost.
    fn review_losses(&self, observed: &mut Observed) {
        let is_hosting = |node| {
            let members = self.members.borrow();
            members
                .get(node)
                .is_some_and(|member| matches!(member.facts.state, NodeState::Ready | NodeState::Recovering))
        };
        for (node, follower) in &mut observed.followers {
            follower.absent = follower.absent.filter(|_| is_hosting(*node));
            if let Some(at) = follower.reverted {
                self.older_copies.note(*node, at);
            }
        }
    }

    fn note(&self, memory: &mut Memory, shard: ShardId, kind: &'static str, ended: Ended) {
        self.metrics.count_step(kind, ended.name());
        let now = self.seams.clock.now();
        let Some(track) = memory.tracks.get_mut(&shard) else { return };
        track.running = None;
        if kind == SPLIT {
            memory.splits_fail = !matches!(ended, Ended::Done);
        }

        let split_failure = track.split_failure.take_if(|_| kind == SPLIT);
        match ended {
            Ended::Failed(why) if kind == SPLIT => {
                let count = split_failure.map_or(0, |failure| failure.count);
                track.split_failure =
                    Some(SplitFailure { why, count: count.saturating_add(1), not_before: now + pause_after(count) });
            }
            Ended::Done => {
                track.failures = 0;
                self.moves.done(shard, kind, self.seams.clock.wall_micros());
            }
            Ended::Busy => track.not_before = now + BUSY_PAUSE + jitter(&self.seams),
            Ended::Failed(why) => {
                track.not_before = now + pause_after(track.failures);
                track.failures += 1;
                tracing::info!(%shard, step = kind, failures = track.failures, "shard move delayed: {why}");
            }
        }
    }

    /// Runs one step to its end or time limit.
    fn take(
        &self,
        hosted: Arc<Replica>,
        term: Term,
        plan: &Plan,
        step: Step,
    ) -> BoxFuture<'static, (ShardId, &'static str, Ended)> {
        let (shard, kind) = (hosted.shard.id(), step.name());
        let address =
            step.target().and_then(|node| plan.replicas_of(shard).find(|member| member.node == node).cloned());
        let (peers, seams, metrics, epoch) = (self.peers.clone(), self.seams.clone(), self.metrics.clone(), plan.epoch);
        let older_copies = self.older_copies.clone();
        let splitter = Splitter {
            node: self.node,
            shard_table: self.shard_table.clone(),
            members: self.members.clone(),
            incarnations: self.incarnations.clone(),
            peers: peers.clone(),
            metrics: metrics.clone(),
            seams: seams.clone(),
        };
        let count = plan.shards();

        let taking = async move {
            let change = MemberChange { hosted: &hosted, term, epoch, peers: &peers, seams: &seams };
            let taken = seams.spawner.timeout(seams.time(STEP_MAX), async {
                match step {
                    Step::AddLearner(_) => change.add_learner(address).await,
                    Step::HandOff(node) => hand_over(&hosted, node, &peers, &seams, &metrics).await,
                    Step::Split => split(&splitter, &hosted, count).await,
                    Step::CatchUp(_) => Ended::Done,
                    Step::RemoveLearner(node) => change.make(Change::RemoveLearner(node)).await,
                    Step::RemoveLost { node, voters } => change.remove_lost(node, voters, &older_copies).await,
                    Step::FinishChange(voters) | Step::Promote { voters, .. } | Step::RemoveVoter { voters, .. } => {
                        change.make(Change::Voters(voters)).await
                    }
                }
            });
            (shard, kind, taken.await.unwrap_or_else(|| Ended::Failed("it takes too long".to_owned())))
        };
        Box::pin(taking)
    }
}

impl Memory {
    /// The nodes that should have a replica: the owner first, and then its successor, which therefore gets the shard in a restart.
    fn planned(&mut self, plan: &Plan, shard: ShardId) -> Planned {
        if self.successors.0 != plan.epoch {
            self.successors = (plan.epoch, plan.successors());
        }

        let mut planned: Vec<NodeId> = plan.replicas_of(shard).map(|member| member.node).collect();
        if let [_, followers @ ..] = &mut planned[..] {
            followers.sort_by_key(|node| self.successors.1.get(&shard) != Some(node));
        }
        Planned { nodes: planned, wanted: plan.replicas.into() }
    }

    fn new(now: BootInstant) -> Self {
        Self {
            tracks: BTreeMap::new(),
            connected: BTreeMap::new(),
            nodes: Nodes::default(),
            since: Since::new(now),
            catching_up: false,
            splits_fail: false,
            successors: Default::default(),
        }
    }

    /// Longest time until the next inspection of all shards.
    fn interval(&self) -> Duration {
        if self.catching_up { CATCHING_UP_INTERVAL } else { LOOK_INTERVAL }
    }
}

const HAND_OFF: &str = "hand-off";
const SPLIT: &str = "split";

/// Limit on concurrent hand-offs. A hand-off pauses its shard, and within a data centre that pause is shortest if it is the only
/// one. Between regions it mostly waits for answers, and one at a time would take a minute for a few dozen shards.
fn hand_offs_max(round_trip: RoundTrip) -> usize {
    1 + (round_trip.duration().as_millis() / ROUND_TRIP_PER_HAND_OFF.as_millis()) as usize
}

/// Pause after a failed step that follows `failures` others.
fn pause_after(failures: u32) -> Duration {
    Backoff::new(PAUSE_MIN, PAUSE_MAX).after(failures)
}

fn steps_of(memory: &Memory, kind: &str) -> usize {
    memory.tracks.values().filter(|track| track.running == Some(kind)).count()
}

impl Ended {
    fn name(&self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Busy => "busy",
            Self::Failed(_) => "failed",
        }
    }
}

fn jitter(seams: &Seams) -> Duration {
    Duration::from_micros(seams.random.next_u64() % BUSY_PAUSE.as_micros() as u64)
}

impl MemberChange<'_> {
    async fn add_learner(&self, member: Option<Member>) -> Ended {
        let Some(Member { node, address }) = member else { return Ended::Failed("the plan has changed".to_owned()) };
        match self.host(node).await {
            Ok(replica) => self.make(Change::AddLearner { node, replica, address }).await,
            Err(ended) => ended,
        }
    }

    /// Removes the voter if its node has another replica of the shard. A node has at most one, so the member is gone for good.
    async fn remove_lost(&self, node: NodeId, voters: BTreeSet<NodeId>, older_copies: &OlderCopies) -> Ended {
        let member = || self.hosted.group.observe()?.followers.get(&node)?.absent;
        match self.host(node).await {
            Ok(replica) if member().is_some_and(|member| member != replica) => {
                older_copies.note(node, self.seams.clock.now());
                self.make(Change::Voters(voters)).await
            }
            Ok(_) => Ended::Busy,
            Err(ended) => ended,
        }
    }

    /// Has the node open a replica of the shard, unless it has one, and returns its id.
    async fn host(&self, node: NodeId) -> Result<ReplicaId, Ended> {
        let request = NodeRequest::Host { shard: self.hosted.shard.id(), epoch: self.epoch, term: self.term };
        match ask(self.peers, node, &request, HOST_MAX, self.seams).await {
            Ok(Admission::Admitted(replica)) => Ok(replica),
            Ok(Admission::Busy | Admission::NotPlanned) => Err(Ended::Busy),
            Ok(Admission::Failed) => Err(Ended::Failed("the node cannot open a replica".to_owned())),
            Err(why) => Err(Ended::Failed(why)),
        }
    }

    async fn make(&self, change: Change) -> Ended {
        match self.hosted.group.change(self.term, change).await {
            Ok(()) => Ended::Done,
            Err(error) => Ended::Failed(error.to_string()),
        }
    }
}

/// Has the new owner load the shard's busiest entities, and hands the shard over.
async fn hand_over(hosted: &Replica, to: NodeId, peers: &Peers, seams: &Seams, metrics: &Metrics) -> Ended {
    let shard = hosted.shard.id();
    let keys = warming::busiest(&hosted.shard, WARM_ENTITIES);
    if !keys.is_empty() {
        let keys = keys.iter().map(|key| (key.kind().to_owned(), key.id().to_owned())).collect();
        let warmed: Result<(), String> = ask(peers, to, &NodeRequest::Warm { shard, keys }, WARM_MAX, seams).await;
        if let Err(why) = warmed {
            tracing::debug!(%shard, %to, why, "the busiest entities are not in memory where the shard goes to");
        }
    }

    match hand_off(&*hosted.group, &hosted.pause, to, seams).await {
        Ok(pause) => {
            metrics.hand_off_seconds.record(pause.as_secs_f64());
            let pause_millis = pause.as_secs_f64() * 1000.0;
            tracing::info!(%shard, %to, pause_millis, "shard handed off");

            // The step keeps its place meanwhile, which delays the next hand-off.
            seams.spawner.sleep((pause * REST_FACTOR).min(REST_MAX)).await;
            Ended::Done
        }
        Err(error) => Ended::Failed(hand_off::Error::to_string(&error)),
    }
}

/// Splits the shard once, unless it has reached `count` by an earlier attempt that seemed to have failed.
async fn split(splitter: &Splitter, hosted: &Arc<Replica>, count: u16) -> Ended {
    let part = hosted.shard.part();
    if part.count() >= count {
        return Ended::Done;
    }
    match splitter.split(hosted, part).await {
        Ok(pause) => {
            let pause_millis = pause.as_secs_f64() * 1000.0;
            tracing::info!(shard = %part.shard(), count = part.count() * 2, pause_millis, "shard split");
            splitter.seams.spawner.sleep((pause * REST_FACTOR).min(REST_MAX)).await;
            Ended::Done
        }
        Err(why) => Ended::Failed(why),
    }
}

pub(super) async fn ask<T: serde::de::DeserializeOwned>(
    peers: &Peers,
    node: NodeId,
    request: &NodeRequest<'_>,
    time: TimeLimit,
    seams: &Seams,
) -> Result<T, String> {
    let payload = peer::encode(request).map_err(|error| error.to_string())?;
    let deadline = seams.clock.now() + seams.time(time);
    let answer = peers.call(node, Class::Control, payload, deadline).await.map_err(|error| error.to_string())?;
    peer::decode(&answer).map_err(|error| error.to_string())
}

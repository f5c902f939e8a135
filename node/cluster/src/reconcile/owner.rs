//! Moves the shards that this node owns, including the system shard. It regularly inspects all of them, and takes steps of
//! several shards at a time. Only pacing is remembered; the steps follow from what is observed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;

use berth_node_shard::group::{Change, Observed};
use berth_node_shard::maintenance::hand_off::{self, hand_off};
use berth_node_shard::table::{Replica, ShardTable};
use berth_node_transport::peers::Peers;
use berth_node_transport::wire::NodeRequest;
use berth_shared::ids::{NodeId, ReplicaId, ShardId, Term};
use berth_shared::peer::{self, Class};
use berth_shared::report::{Member, NodeState};
use berth_shared::seam::{BootInstant, Seams};

use super::step::{self, Next, Step, View};
use super::turns::{Since, Turns};
use super::{Admission, Moves, OlderCopies};
use crate::membership::{self, Members};
use crate::metrics::Metrics;
use crate::plan::Plan;

/// Interval between inspections of all shards.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);
/// The same while a replica catches up, which rarely takes long.
const CATCHING_UP_INTERVAL: Duration = Duration::from_millis(50);
/// Time for which a node must have been connected before it is given anything.
const CONNECTED_MIN: Duration = Duration::from_secs(1);
/// Limits on concurrent steps, and on hand-offs among them. A hand-off pauses its shard, for the shortest time if it is the
/// only one.
const STEPS_MAX: usize = 16;
const HAND_OFFS_MAX: usize = 1;
/// Rest after each hand-off, as a multiple of its pause, and the maximum. It leaves most of the time to requests when many
/// shards go at once.
const REST_FACTOR: u32 = 8;
const REST_MAX: Duration = Duration::from_millis(200);
/// Time limit for a step. The shard is then inspected again.
const STEP_MAX: Duration = Duration::from_secs(10);
/// Time limits for a node to open a replica, and to load entities into memory.
const HOST_MAX: Duration = Duration::from_secs(5);
const WARM_MAX: Duration = Duration::from_secs(1);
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
    pub peers: Peers,
    pub moves: Arc<Moves>,
    pub older_copies: Arc<OlderCopies>,
    pub metrics: Metrics,
    pub seams: Seams,
}

/// State kept for each owned shard.
#[derive(Debug)]
struct Track {
    term: Term,
    /// When each member of the group was first seen as one, in this term.
    members: BTreeMap<NodeId, BootInstant>,
    /// Name of the step under way, if any.
    running: Option<&'static str>,
    not_before: BootInstant,
    failures: u32,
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
}

/// What the last inspection found out about the nodes; see [`View`].
#[derive(Debug, Default)]
struct Nodes {
    available: BTreeSet<NodeId>,
    building: BTreeSet<NodeId>,
    plan_age: Duration,
    is_stopping: bool,
    turns: Turns,
}

/// Result of a step.
#[derive(Debug)]
enum Ended {
    Done,
    /// The target has no room for another replica, or does not know the plan yet.
    Busy,
    Failed(String),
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
                    match self.shard_table.any(shard).filter(|_| kind != HAND_OFF) {
                        Some(hosted) => self.look_at(&mut memory, &hosted, &mut steps),
                        // The end of a hand-off makes room for another one.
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
        let members = self.members.borrow_and_update().clone();
        let stops = |member: &membership::Member| member.facts.is_stopping && member.suspected.is_none();
        memory.nodes.is_stopping = members.get(self.node).is_some_and(stops);
        let leaving = members.iter().filter(|member| member.facts.state == NodeState::Leaving || stops(member));
        let leaving: BTreeSet<NodeId> = leaving.map(|member| member.node).collect();
        let epoch = self.plan.borrow().as_ref().map_or(0, |plan| plan.epoch);
        memory.nodes.turns = memory.since.turns(epoch, &members, now);
        memory.nodes.plan_age = memory.since.plan_age(now);
        let building = members.iter().filter(|member| member.facts.is_building);
        memory.nodes.building = building.map(|member| member.node).collect();
        let stands = |(node, since): (&NodeId, &BootInstant)| (now.since(*since) >= CONNECTED_MIN).then_some(*node);
        memory.nodes.available =
            memory.connected.iter().filter_map(stands).filter(|node| !leaving.contains(node)).collect();
        memory.catching_up = false;
        let hosted = self.shard_table.all();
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
        let fresh = |term| Track { term, members: BTreeMap::new(), running: None, not_before: now, failures: 0 };
        let track = memory.tracks.entry(shard).or_insert_with(|| fresh(observed.term));
        if track.term != observed.term {
            let running = track.running;
            *track = Track { running, ..fresh(observed.term) };
        }
        let planned: Vec<NodeId> = plan.replicas_of(shard).map(|member| member.node).collect();
        let next = track.next(self.node, &observed, &planned, &memory.nodes, now);
        let Next::Do(step) = next else {
            if track.running.is_none() {
                self.moves.end(shard);
            }
            return;
        };
        let hand_offs = steps_of(memory, HAND_OFF);
        let Some(track) = memory.tracks.get_mut(&shard) else { return };
        let is_full = steps.len() >= STEPS_MAX || (step.name() == HAND_OFF && hand_offs >= HAND_OFFS_MAX);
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
        match ended {
            Ended::Done => {
                track.failures = 0;
                self.moves.done(shard, kind, self.seams.clock.wall_micros());
            }
            Ended::Busy => track.not_before = now + BUSY_PAUSE + jitter(&self.seams),
            Ended::Failed(why) => {
                let pause = PAUSE_MIN.saturating_mul(1 << track.failures.min(10)).min(PAUSE_MAX);
                track.failures += 1;
                track.not_before = now + pause;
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
        let taking = async move {
            let taken = seams.spawner.timeout(STEP_MAX, async {
                match step {
                    Step::AddLearner(_) => add_learner(&hosted, term, address, epoch, &peers, &seams).await,
                    Step::HandOff(node) => hand_over(&hosted, node, &peers, &seams, &metrics).await,
                    Step::CatchUp(_) => Ended::Done,
                    Step::RemoveLearner(node) => change(&hosted, term, Change::RemoveLearner(node)).await,
                    Step::RemoveLost { node, voters } => {
                        match confirm_loss(&hosted, term, node, epoch, &peers, &seams).await {
                            Ended::Done => {
                                older_copies.note(node, seams.clock.now());
                                change(&hosted, term, Change::Voters(voters)).await
                            }
                            ended => ended,
                        }
                    }
                    Step::FinishChange(voters) | Step::Promote { voters, .. } | Step::RemoveVoter { voters, .. } => {
                        change(&hosted, term, Change::Voters(voters)).await
                    }
                }
            });
            (shard, kind, taken.await.unwrap_or_else(|| Ended::Failed("it takes too long".to_owned())))
        };
        Box::pin(taking)
    }
}

impl Memory {
    fn new(now: BootInstant) -> Self {
        Self {
            tracks: BTreeMap::new(),
            connected: BTreeMap::new(),
            nodes: Nodes::default(),
            since: Since::new(now),
            catching_up: false,
        }
    }

    /// Longest time until the next inspection of all shards.
    fn interval(&self) -> Duration {
        if self.catching_up { CATCHING_UP_INTERVAL } else { LOOK_INTERVAL }
    }
}

const HAND_OFF: &str = "hand-off";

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

impl Track {
    fn next(&mut self, node: NodeId, observed: &Observed, planned: &[NodeId], nodes: &Nodes, now: BootInstant) -> Next {
        self.members.retain(|node, _| observed.followers.contains_key(node));
        let members = observed.followers.iter().map(|(node, follower)| {
            let since = *self.members.entry(*node).or_insert(now);
            let heard = follower.answered.map_or(since, |answered| answered.max(since));
            // A former member that is added again may be deleting its replica, and would be a voter without one for ever. It
            // keeps the replica once it has the entry that added it (see `departing`), so until then it has not caught up.
            let stays = observed.is_voter(*node) || follower.matched >= Some(observed.changed);
            (
                *node,
                step::Member {
                    behind: observed.behind(*node).filter(|_| stays).unwrap_or(u64::MAX),
                    silent: now.since(heard),
                    age: now.since(since),
                    is_absent: follower.absent.is_some(),
                },
            )
        });
        let members = members.collect();
        step::next(&View {
            this: node,
            configurations: &observed.configurations,
            learners: &observed.learners,
            is_committed: observed.is_committed,
            members: &members,
            planned,
            available: &nodes.available,
            building: &nodes.building,
            plan_age: nodes.plan_age,
            is_stopping: nodes.is_stopping,
            turns: nodes.turns,
        })
    }
}

async fn add_learner(
    hosted: &Replica,
    term: Term,
    member: Option<Member>,
    epoch: u64,
    peers: &Peers,
    seams: &Seams,
) -> Ended {
    let Some(Member { node, address }) = member else { return Ended::Failed("the plan has changed".to_owned()) };
    match host(hosted, term, node, epoch, peers, seams).await {
        Ok(replica) => change(hosted, term, Change::AddLearner { node, replica, address }).await,
        Err(ended) => ended,
    }
}

/// Done if the node has another replica of the shard than its member. A node has at most one, so the member is gone for good.
async fn confirm_loss(hosted: &Replica, term: Term, node: NodeId, epoch: u64, peers: &Peers, seams: &Seams) -> Ended {
    let member = || hosted.group.observe()?.followers.get(&node)?.absent;
    match host(hosted, term, node, epoch, peers, seams).await {
        Ok(replica) if member().is_some_and(|member| member != replica) => Ended::Done,
        Ok(_) => Ended::Busy,
        Err(ended) => ended,
    }
}

/// Has the node open a replica of the shard, unless it has one, and returns its id.
async fn host(
    hosted: &Replica,
    term: Term,
    node: NodeId,
    epoch: u64,
    peers: &Peers,
    seams: &Seams,
) -> Result<ReplicaId, Ended> {
    let request = NodeRequest::Host { shard: hosted.shard.id(), epoch, term };
    match ask(peers, node, &request, HOST_MAX, seams).await {
        Ok(Admission::Admitted(replica)) => Ok(replica),
        Ok(Admission::Busy | Admission::NotPlanned) => Err(Ended::Busy),
        Ok(Admission::Failed) => Err(Ended::Failed("the node cannot open a replica".to_owned())),
        Err(why) => Err(Ended::Failed(why)),
    }
}

async fn change(hosted: &Replica, term: Term, change: Change) -> Ended {
    match hosted.group.change(term, change).await {
        Ok(()) => Ended::Done,
        Err(error) => Ended::Failed(error.to_string()),
    }
}

/// Has the new owner load the shard's busiest entities, and hands the shard over.
async fn hand_over(hosted: &Replica, to: NodeId, peers: &Peers, seams: &Seams, metrics: &Metrics) -> Ended {
    let shard = hosted.shard.id();
    let keys = hosted.shard.busiest(WARM_ENTITIES);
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
            seams.spawner.sleep((pause * REST_FACTOR).min(REST_MAX)).await;
            Ended::Done
        }
        Err(error) => Ended::Failed(hand_off::Error::to_string(&error)),
    }
}

async fn ask<T: serde::de::DeserializeOwned>(
    peers: &Peers,
    node: NodeId,
    request: &NodeRequest<'_>,
    time: Duration,
    seams: &Seams,
) -> Result<T, String> {
    let payload = peer::encode(request).map_err(|error| error.to_string())?;
    let deadline = seams.clock.now() + time;
    let answer = peers.call(node, Class::Control, payload, deadline).await.map_err(|error| error.to_string())?;
    peer::decode(&answer).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use berth_node_shard::group::Follower;

    #[test]
    fn a_learner_gets_no_vote_before_it_has_the_entry_that_added_it() {
        let now = BootInstant(0);
        let planned @ [owner, voter, learner] = [1, 2, 3].map(NodeId);
        let next_at = |matched| {
            let follower = |matched| Follower { matched: Some(matched), answered: Some(now), ..Follower::default() };
            let observed = Observed {
                term: 2,
                configurations: vec![[owner, voter].into()],
                learners: [learner].into(),
                is_committed: true,
                changed: 90,
                last: 95,
                followers: [(voter, follower(95)), (learner, follower(matched))].into(),
            };
            let mut track = Track { term: 2, members: BTreeMap::new(), running: None, not_before: now, failures: 0 };
            track.next(owner, &observed, &planned, &Nodes { available: planned.into(), ..Nodes::default() }, now)
        };
        assert_eq!(next_at(89), Next::Do(Step::CatchUp(learner)));
        assert_eq!(next_at(90), Next::Do(Step::Promote { node: learner, voters: planned.into() }));
    }
}

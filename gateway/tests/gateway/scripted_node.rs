//! A scripted node that speaks the real peer protocol, and an HTTP client on the same network in memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use berth_gateway::{Config, Handle};
use berth_shared::cluster_version::{ClusterVersion, VersionReport};
use berth_shared::ids::{ClusterId, NodeId, ShardId};
use berth_shared::problem::Code;
use berth_shared::protocol::issuers::Verdict;
use berth_shared::protocol::message::{
    Consistency, Event, Execute, Executed, Listed, Push, ReadPosition, Refusal, Request, Response,
};
use berth_shared::protocol::peer::{self, Class, Handler, Identity, Incoming, PushSender, Role};
use berth_shared::protocol::relay::Outcome;
use berth_shared::protocol::shard_map::ShardOwner;
use berth_shared::protocol::status::previous_release::Question;
use berth_shared::protocol::status::{Parts, Status};
use berth_shared::protocol::tags::Survival;
use berth_shared::seam::{Clock, Seams, Spawner};
use berth_shared::telemetry::{Metrics, Tracing};
use berth_shared::views::finding;
use berth_shared::views::report::{Member, NodeReport, NodeState, ReplicaReport};
pub(crate) use berth_testkit_base::http::{Answer, ask, finish, request};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::entities::Entities;

pub(crate) const CLUSTER: ClusterId = ClusterId(7);
pub(crate) const SHARDS: u16 = 4;
/// Size of the data of an event in [`Does::Tell`].
const EVENT_BYTES: usize = 4096;

/// Behaviour of the node on a request.
#[derive(Clone, Debug)]
pub(crate) enum Does {
    /// Answers successfully.
    Answer,
    /// Answers that it does not own the shard.
    Redirect(Option<ShardOwner>),
    /// Refuses with this code.
    Refuse(Code),
    /// Has histories of this many large events.
    Tell(u64),
    /// Drops the request without an answer: the outcome is unknown.
    Abandon,
    /// Never answers, and executes nothing.
    Hang,
    /// Never answers long polls, and answers everything else successfully.
    HangWaits,
    /// Takes part in a replicated cluster, and executes commands if it is the owner there.
    Serve(Arc<Replicated>),
    /// Likewise, but never answers.
    ServeAndHang(Arc<Replicated>),
    /// Answers with what the function returns. A long poll of the feed or of a family is answered at the end of its wait.
    Say(Saying),
    /// Serves the reads and long polls of these entities, and answers everything else successfully.
    Keep(Arc<Entities>),
}

/// Function from a request to the encoded response.
#[derive(Clone)]
pub(crate) struct Saying(pub(crate) Arc<dyn Fn(&Request<'_>) -> Bytes + Send + Sync>);

impl std::fmt::Debug for Saying {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Saying")
    }
}

/// State that all replicas of a cluster share: the owner, and what was executed.
#[derive(Debug, Default)]
pub(crate) struct Replicated {
    state: Mutex<ReplicatedState>,
}

#[derive(Debug, Default)]
struct ReplicatedState {
    owner: Option<ShardOwner>,
    /// Versions by idempotency key, one per effect.
    window: BTreeMap<String, u64>,
    /// Number of executed commands.
    executed: u64,
}

/// A running node. Dropping it stops it.
pub(crate) struct ScriptedNode {
    pub(crate) handler: Arc<Script>,
    shutdown: CancellationToken,
}

pub(crate) struct Script {
    node: NodeId,
    cluster: ClusterId,
    address: String,
    /// Set if its replica is reported as restored from an archive.
    pub(crate) is_restored: AtomicBool,
    pub(crate) does: Mutex<Does>,
    /// Number of requests by clients, without those for owners and reports.
    pub(crate) asked: AtomicUsize,
    inquiries: AtomicUsize,
    /// Number of reports with the list of all members.
    pub(crate) whole_reports: AtomicUsize,
    /// Principal of every command, in order of arrival. Deletions are left out.
    pub(crate) principals: Mutex<Vec<String>>,
    /// Time left for every request by a client.
    time_left: Mutex<Vec<Duration>>,
    clock: Arc<dyn Clock>,
    spawner: Spawner,
    /// Number of shards, which is sent with the owners to every gateway that connects or asks for owners.
    shards: u16,
    owners: Mutex<Vec<ShardOwner>>,
    members: Mutex<Vec<Member>>,
    pushes: Mutex<Vec<PushSender>>,
    hanging: Mutex<Vec<Incoming>>,
    /// Set if requests for reports are not answered.
    hides: AtomicBool,
}

impl Replicated {
    /// Makes the node at `address` the owner of everything since `term`.
    pub(crate) fn elect(&self, address: &str, term: u64) -> Vec<ShardOwner> {
        let owners = owners(address, term);
        self.state.lock().owner = owners.first().cloned();
        owners
    }

    pub(crate) fn elect_nobody(&self) {
        self.state.lock().owner = None;
    }

    pub(crate) fn executed(&self) -> u64 {
        self.state.lock().executed
    }

    /// Executes like the owner of a shard: a known key is replayed.
    fn execute(&self, address: &str, execute: &Execute<'_>) -> Bytes {
        let mut state = self.state.lock();
        let owner = state.owner.clone();
        if owner.as_ref().is_none_or(|owner| owner.address != address) {
            return peer::encode(&Response::WrongOwner { owner }).unwrap();
        }
        let known = state.window.get(execute.idempotency_key).copied();
        let version = known.unwrap_or_else(|| {
            state.executed += 1;
            let version = state.executed;
            state.window.insert(execute.idempotency_key.to_owned(), version);
            version
        });
        let seen = ReadPosition { incarnation: 0, index: version };
        let (reply, replayed) = (execute.body, known.is_some());
        peer::encode(&Response::Executed(Executed { version, reply, state: None, replayed, seen })).unwrap()
    }
}

impl ScriptedNode {
    /// Starts a node that sends `shards` and `owners` to connecting gateways. Its id is the number in `address`, as in
    /// `node-2:1`.
    pub(crate) async fn start(
        seams: &Seams,
        address: &str,
        cluster: ClusterId,
        shards: u16,
        owners: Vec<ShardOwner>,
    ) -> Self {
        let handler = Arc::new(Script {
            node: node_at(address),
            cluster,
            address: address.to_owned(),
            is_restored: AtomicBool::new(false),
            does: Mutex::new(Does::Answer),
            asked: AtomicUsize::new(0),
            inquiries: AtomicUsize::new(0),
            whole_reports: AtomicUsize::new(0),
            principals: Mutex::default(),
            time_left: Mutex::default(),
            clock: seams.clock.clone(),
            spawner: seams.spawner,
            shards,
            owners: Mutex::new(owners),
            members: Mutex::default(),
            pushes: Mutex::default(),
            hanging: Mutex::default(),
            hides: AtomicBool::new(false),
        });
        let listener = seams.network.listen(address).await.unwrap();
        let shutdown = CancellationToken::new();
        let identity = Identity {
            role: Role::Node,
            node: Some(handler.node),
            cluster: Some(cluster),
            software: "twin".to_owned(),
            credential: None,
            versions: peer::Versions::default(),
        };
        let config = peer::server::Config::default();
        let serving = peer::serve(seams.clone(), config, listener, identity, handler.clone(), shutdown.clone());
        // Aborted at once, as by a crash.
        seams.spawner.spawn(shutdown.clone().run_until_cancelled_owned(serving));
        Self { handler, shutdown }
    }

    pub(crate) fn asked(&self) -> usize {
        self.handler.asked.load(Ordering::Relaxed)
    }

    /// The number of requests for owners.
    pub(crate) fn inquiries(&self) -> usize {
        self.handler.inquiries.load(Ordering::Relaxed)
    }

    /// Time left for every request by a client on its arrival, since the start.
    pub(crate) fn time_left(&self) -> Vec<Duration> {
        self.handler.time_left.lock().clone()
    }

    /// The number of connected gateways.
    pub(crate) fn gateways(&self) -> usize {
        self.handler.pushes.lock().iter().filter(|pushes| !pushes.is_closed()).count()
    }

    pub(crate) fn does(&self, does: Does) {
        *self.handler.does.lock() = does;
    }

    /// Stops answering requests for reports.
    pub(crate) fn hide(&self) {
        self.handler.hides.store(true, Ordering::Relaxed);
    }

    /// Answers the requests that have been hanging.
    pub(crate) fn answer_hanging(&self) {
        for incoming in self.handler.hanging.lock().drain(..) {
            answer(incoming);
        }
    }

    /// Replaces the known owners, without a push.
    pub(crate) fn learn(&self, owners: Vec<ShardOwner>) {
        *self.handler.owners.lock() = owners;
    }

    /// Pushes owners to all connected gateways.
    pub(crate) fn push(&self, shards: u16, owners: Vec<ShardOwner>) {
        self.push_to_all(&Push::Owners { shards, owners });
    }

    /// Pushes the members to all connected gateways, and to those that connect later.
    pub(crate) fn push_members(&self, addresses: &[&str]) {
        let member = |address: &&str| Member { node: node_at(address), address: (*address).to_owned() };
        let members: Vec<Member> = addresses.iter().map(member).collect();
        self.handler.members.lock().clone_from(&members);
        self.push_to_all(&Push::Members { members });
    }

    /// Pushes to all connected gateways that all shards are readable here, and the zone of this node.
    pub(crate) fn push_replicas(&self, zone: Option<&str>) {
        let readable = (0..SHARDS).map(ShardId).collect();
        self.push_to_all(&Push::Replicas { shards: SHARDS, readable, zone: zone.map(str::to_owned) });
    }

    pub(crate) fn push_to_all(&self, push: &Push) {
        let payload = peer::encode(push).unwrap();
        for pushes in self.handler.pushes.lock().iter().filter(|pushes| !pushes.is_closed()) {
            assert!(pushes.send(payload.clone()));
        }
    }
}

impl Drop for ScriptedNode {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

/// Every version has survived, in whichever incarnation the gateway has seen.
fn survived(consistency: Consistency) -> Bytes {
    let seen = match consistency {
        Consistency::Session { at_least: Some(seen) } => seen,
        _ => ReadPosition { incarnation: 1, index: 1 },
    };
    peer::encode(&Response::Survival { survival: Survival::Kept, seen }).unwrap()
}

fn refuse(incoming: Incoming, code: Code) {
    let refusal = Refusal {
        code,
        detail: "said the node",
        reason: None,
        current_version: None,
        replayed: false,
        seen: None,
        violations: vec![],
    };
    incoming.reply.send(peer::encode(&Response::Refused(refusal)).unwrap());
}

impl Handler for Script {
    fn handle(&self, mut incoming: Incoming) {
        if let Some(question) = Question::of(Role::Gateway, &incoming.payload) {
            return self.send_status(incoming, question.parts, |status| question.answer(Role::Gateway, &status));
        }
        // It answers every caller alike, and its events have only one form.
        while let Ok(Request::As { request, .. } | Request::Sheddable { request, .. } | Request::Upcast { request }) =
            peer::decode(&incoming.payload)
        {
            incoming.payload = incoming.payload.slice_ref(request);
        }
        // It keeps no order, so it takes the commands of a chain only in their turns.
        if let Ok(Request::Linked { link, request }) = peer::decode(&incoming.payload) {
            if link.after.is_some() {
                return refuse(incoming, Code::InProgress);
            }
            incoming.payload = incoming.payload.slice_ref(request);
        }
        match peer::decode(&incoming.payload).unwrap() {
            Request::Owners => {
                self.inquiries.fetch_add(1, Ordering::Relaxed);
                let known = Response::Owners { shards: self.shards, owners: self.owners.lock().clone() };
                return incoming.reply.send(peer::encode(&known).unwrap());
            }
            Request::Status(parts) => return self.send_status(incoming, parts, Status::encode),
            Request::Survival { consistency, .. } => return incoming.reply.send(survived(consistency)),
            Request::Issuer(_) => {
                return incoming.reply.send(peer::encode(&Response::Issuer(Verdict::Accepted)).unwrap());
            }
            Request::Results(_) => return incoming.reply.send(Bytes::new()),
            Request::Via { .. } => return incoming.reply.send(Outcome::NotSent.encode().unwrap()),
            _ => {}
        }
        self.asked.fetch_add(1, Ordering::Relaxed);
        if let Ok(Request::Execute(execute)) = peer::decode(&incoming.payload) {
            self.principals.lock().push(execute.principal.to_owned());
        }
        self.time_left.lock().push(incoming.deadline.since(self.clock.now()));
        match self.does.lock().clone() {
            Does::Answer => answer(incoming),
            Does::Redirect(owner) => {
                let response = peer::encode(&Response::WrongOwner { owner }).unwrap();
                incoming.reply.send(response);
            }
            Does::Refuse(code) => refuse(incoming, code),
            Does::Tell(last) => tell(incoming, last),
            Does::Abandon => drop(incoming),
            Does::Say(saying) => self.say(&saying, incoming),
            Does::Keep(entities) => match peer::decode(&incoming.payload).unwrap() {
                Request::Read { .. } | Request::Events { .. } | Request::Family { .. } | Request::Watched { .. } => {
                    drop(self.spawner.spawn(entities.serve(incoming)));
                }
                _ => answer(incoming),
            },
            Does::Hang => self.hanging.lock().push(incoming),
            Does::HangWaits => match peer::decode(&incoming.payload).unwrap() {
                Request::Events { wait_millis: 1.., .. } => self.hanging.lock().push(incoming),
                _ => answer(incoming),
            },
            Does::Serve(replicated) => match peer::decode(&incoming.payload).unwrap() {
                Request::Execute(execute) | Request::Delete(execute) => {
                    incoming.reply.send(replicated.execute(&self.address, &execute));
                }
                _ => answer(incoming),
            },
            Does::ServeAndHang(replicated) => {
                if let Request::Execute(execute) | Request::Delete(execute) = peer::decode(&incoming.payload).unwrap() {
                    replicated.execute(&self.address, &execute);
                }
                self.hanging.lock().push(incoming);
            }
        }
    }

    fn connected(&self, _peer: &Arc<Identity>, class: Class, pushes: PushSender) {
        if class != Class::Data {
            return;
        }
        let members = self.members.lock().clone();
        if !members.is_empty() {
            pushes.send(peer::encode(&Push::Members { members }).unwrap());
        }
        let owners = self.owners.lock().clone();
        pushes.send(peer::encode(&Push::Owners { shards: self.shards, owners }).unwrap());
        self.pushes.lock().push(pushes);
    }
}

impl Script {
    fn say(&self, saying: &Saying, incoming: Incoming) {
        let request = peer::decode(&incoming.payload).unwrap();
        let wait_millis = match &request {
            Request::Feed(read) => read.wait_millis,
            Request::Family { wait_millis, .. } => *wait_millis,
            _ => 0,
        };
        let answer = saying.0(&request);
        if wait_millis == 0 {
            return incoming.reply.send(answer);
        }
        let spawner = self.spawner;
        spawner.spawn(async move {
            spawner.sleep(Duration::from_millis(wait_millis.into())).await;
            incoming.reply.send(answer);
        });
    }

    fn send_status(&self, incoming: Incoming, parts: Parts, encode: impl FnOnce(Status) -> Option<Bytes>) {
        if self.hides.load(Ordering::Relaxed) {
            return self.hanging.lock().push(incoming);
        }

        let is_whole = parts.contains(Parts::WHOLE_REPORT);
        self.whole_reports.fetch_add(is_whole.into(), Ordering::Relaxed);
        let status = Status {
            report: Some(if is_whole { self.report() } else { self.report().brief() }),
            findings: vec![finding::Code::DiskFull.finding("its disk is nearly full")],
            version: Some(version_report()),
            ..Status::default()
        };
        if let Some(answer) = encode(status) {
            incoming.reply.send(answer);
        }
    }

    /// A report with a single replica, of shard 0.
    fn report(&self) -> NodeReport {
        let owner = self.owners.lock().first().cloned();
        let replica = ReplicaReport {
            shard: ShardId(0),
            owns: owner.as_ref().is_some_and(|owner| owner.address == self.address),
            leader: owner.as_ref().map(|owner| node_at(&owner.address)),
            term: owner.map_or(0, |owner| owner.term),
            voters: self.members.lock().iter().map(|member| member.node).collect(),
            learners: vec![],
            applied: 5,
            incarnation: u32::from(self.is_restored.load(Ordering::Relaxed)),
            content_hash: 17,
            marks: vec![],
            queued: 3,
            is_joint: false,
            planned: None,
            movement: None,
            last_movement: None,
        };
        NodeReport {
            node: self.node,
            cluster: self.cluster,
            address: self.address.clone(),
            state: NodeState::Ready,
            software: "twin".to_owned(),
            plan_epoch: 1,
            members: self.members.lock().clone(),
            sightings: vec![],
            replicas: vec![replica],
        }
    }
}

fn version_report() -> VersionReport {
    VersionReport { committed: ClusterVersion::NEWEST, supported: ClusterVersion::NEWEST, older_gateways: Vec::new() }
}

fn node_at(address: &str) -> NodeId {
    let number = address.strip_prefix("node-").and_then(|rest| rest.split(':').next());
    NodeId(number.and_then(|number| number.parse().ok()).unwrap_or(99))
}

fn answer(incoming: Incoming) {
    let seen = ReadPosition { incarnation: 0, index: 1 };
    let request: Request<'_> = peer::decode(&incoming.payload).unwrap();
    let response = match request {
        Request::Execute(execute)
        | Request::Delete(execute)
        | Request::Erase(execute)
        | Request::Sequenced { execute, .. } => {
            let state = execute.wants_state.then_some(b"{}".as_slice());
            Response::Executed(Executed { version: 1, reply: execute.body, state, replayed: false, seen })
        }
        Request::Read { .. } | Request::Past { .. } => Response::State { version: 1, state: b"{}", seen },
        Request::List(_) => Response::Listed(Listed {
            entities: vec![],
            more_after: None,
            not_owned: vec![],
            owners: vec![],
            seen: vec![],
        }),
        Request::Events { .. } => Response::Events { events: vec![], next: None, seen },
        Request::Kinds => Response::Kinds { json: br#"[{"kind":"counter"}]"# },
        Request::Version => Response::Version(version_report()),
        Request::Splits(_)
        | Request::Agenda(_)
        | Request::Deployment(_)
        | Request::Penalties(_)
        | Request::Overload(_)
        | Request::Activity(_)
        | Request::Changes(_) => return,
        Request::Feed(_) | Request::Query(_) | Request::ListStates(_) => panic!("these need `Does::Say`"),
        request => panic!("{request:?} is answered before, or tested with real nodes"),
    };
    let response = peer::encode(&response).unwrap();
    incoming.reply.send(response);
}

/// Answers a request for a page of a history with `last` events. Other requests get no answer.
fn tell(incoming: Incoming, last: u64) {
    let request: Request<'_> = peer::decode(&incoming.payload).unwrap();
    let Request::Events { after, limit, bytes_max, .. } = request else { return };
    let data = format!("\"{}\"", "x".repeat(EVENT_BYTES));
    let page = u64::from(limit).min(u64::from(bytes_max) / EVENT_BYTES as u64).max(1);
    let upto = last.min(after + page);
    let event = |version| Event {
        version,
        event_type: "told",
        time_micros: 1,
        data: data.as_bytes(),
        principal: "key:shop",
        causation: "",
        traceparent: "",
    };
    let events = (after + 1..=upto).map(event).collect();
    let seen = ReadPosition { incarnation: 0, index: 1 };
    let response = Response::Events { events, next: (upto < last).then_some(upto), seen };
    let response = peer::encode(&response).unwrap();
    incoming.reply.send(response);
}

/// The owners of all shards if the node at `address` has owned them since `term`.
pub(crate) fn owners(address: &str, term: u64) -> Vec<ShardOwner> {
    let node = node_at(address);
    let owner = |shard| ShardOwner { shard: ShardId(shard), node, address: address.to_owned(), term, index: 1 };
    (0..SHARDS).map(owner).collect()
}

pub(crate) async fn gateway(seams: &Seams, config: Config) -> Handle {
    gateway_at(seams, "gateway", config).await
}

/// Starts a gateway at the ports 80 and 90 of `host`.
pub(crate) async fn gateway_at(seams: &Seams, host: &str, config: Config) -> Handle {
    let config = Config { listen: format!("{host}:80"), admin_listen: format!("{host}:90"), ..config };
    let metrics = Metrics::new(&[("role", "gateway")]).unwrap();
    berth_gateway::start(config, seams.clone(), Tracing::OFF, metrics).await.unwrap()
}

/// Starts a node that owns every shard, and a gateway that knows it.
pub(crate) async fn node_and_gateway(seams: &Seams, config: Config) -> (ScriptedNode, Handle) {
    let node = ScriptedNode::start(seams, "node-1:1", CLUSTER, SHARDS, owners("node-1:1", 1)).await;
    let gateway = gateway(seams, Config { nodes: vec!["node-1:1".to_owned()], ..config }).await;
    gateway.ready().await;
    (node, gateway)
}

//! Rule R2, message by message: for a whole election time-out after a start with existing data, a replica answers nothing
//! that could help another one to lead, or make this one stand.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use berth_shared::ids::{ClusterId, LogId, NodeId, ReplicaId, ShardId};
use berth_shared::protocol::peer::{self, CallError, Class, Client, Handler, Identity, Incoming, Role};
use berth_shared::seam::Seams;
use tokio_util::sync::CancellationToken;

use super::message::{Answer, Append, Appended, Campaign, Entry, Payload, Request, Transfer, Vote};
use super::{Groups, Member, Membership, PROMISE_MIN, encode_membership};
use berth_node_entity::Registry;
use berth_node_shard::Shard;
use berth_node_shard::group::Group;
use berth_node_shard::state::residency::Residency;
use berth_node_storage::disk::SimulatedDisk;
use berth_node_storage::journal::{self, Journal};
use berth_node_storage::store::{self, Store};
use berth_node_transport::peers::Peers;
use berth_node_transport::wire::{NodeRequest, encode_raft};

pub(super) const SHARD: ShardId = ShardId(0);
pub(super) const US: NodeId = NodeId(1);
pub(super) const THEM: NodeId = NodeId(2);
pub(super) const VOTERS: [NodeId; 3] = [US, THEM, NodeId(3)];
/// The first entry of every group.
pub(super) const FIRST: Option<LogId> = Some(LogId { term: 0, index: 0 });

struct Service(Groups);

impl Handler for Service {
    fn handle(&self, incoming: Incoming) {
        let Incoming { payload, peer, reply, .. } = incoming;
        match berth_shared::protocol::peer::decode(&payload).unwrap() {
            NodeRequest::Raft { to, shard, message } => {
                self.0.handle(peer.node, to, shard, payload.slice_ref(message), reply);
            }
            other => panic!("{other:?} is not asked here"),
        }
    }
}

/// One of three replicas. The others never run; tests send messages in their name.
pub(super) struct Replica {
    seams: Seams,
    groups: Groups,
    pub(super) group: Arc<dyn Group>,
    journal: Journal,
    store: Store,
    client: Client,
    shutdown: CancellationToken,
}

pub(super) fn identity(node: NodeId) -> Identity {
    let (cluster, software) = (Some(ClusterId(1)), "test".to_owned());
    Identity {
        role: Role::Node,
        node: Some(node),
        cluster,
        software,
        credential: None,
        versions: peer::Versions::default(),
    }
}

impl Replica {
    pub(super) async fn start(seams: &Seams, disk: &SimulatedDisk, address: &str, voters: &[NodeId]) -> Self {
        let config = journal::Config { fatal: Arc::new(|line| panic!("{line}")), ..Default::default() };
        let journal = Journal::open(disk, config, seams.clone()).await.unwrap();
        let flushed: store::JournalFlushed = {
            let journal = journal.clone();
            Arc::new(move || {
                let journal = journal.clone();
                Box::pin(async move { journal.flushed().await })
            })
        };
        let config = store::Config { fatal: Arc::new(|line| panic!("{line}")), ..Default::default() };
        let store = Store::open(disk, flushed, config, seams.clone()).await.unwrap();
        journal.set_checkpoints(store.checkpoints());
        let registry = Arc::new(Registry::built_in());
        let shard = Shard::open(SHARD, 1, registry, store.clone(), Residency::new(1 << 20), seams.clone()).unwrap();
        let groups = Groups::new(US, Peers::new(seams.clone(), identity(US)), Duration::ZERO, seams);
        let (shutdown, config) = (CancellationToken::new(), peer::server::Config::default());
        let (listener, service) = (seams.network.listen(address).await.unwrap(), Arc::new(Service(groups.clone())));
        let served = peer::serve(seams.clone(), config, listener, identity(US), service, shutdown.clone());
        seams.spawner.spawn(served);
        let voters: Vec<_> = voters.iter().map(|node| (*node, format!("{node}:1"))).collect();
        let group = groups.start(shard, journal.clone(), &voters, false).await.unwrap();
        let (config, address) = (peer::client::Config::default(), address.to_owned());
        let client = Client::new(seams.clone(), config, address, Class::Control, identity(THEM), None);
        Self { seams: seams.clone(), groups, group, journal, store, client, shutdown }
    }

    pub(super) async fn stop(self) {
        let Self { groups, group, journal, store, shutdown, .. } = self;
        shutdown.cancel();
        groups.stop(SHARD, &*group).await;
        drop((groups, group));
        store.close().await.unwrap();
        journal.close().await;
    }

    /// The replica's answer, if it gives one.
    pub(super) async fn ask(&self, request: &Request<'_>) -> Option<Answer> {
        self.ask_within(request, Duration::from_millis(400)).await
    }

    pub(super) async fn ask_within(&self, request: &Request<'_>, time: Duration) -> Option<Answer> {
        let deadline = self.seams.clock.now() + time;
        match self.client.call(encode_raft(self.group.status().replica, SHARD, request).unwrap(), deadline).await {
            Ok(answer) => Some(peer::decode(&answer).unwrap()),
            Err(CallError::Abandoned) => None,
            Err(error) => panic!("{error}"),
        }
    }

    /// Answers to a pre-vote, to a vote request, and to an offer of leadership.
    async fn ask_all(&self, vote: Vote, leader: Vote) -> [Option<Answer>; 3] {
        let campaign = Campaign { vote, last: FIRST, leadership_transfer: false };
        let offer = Request::Transfer(Transfer { from: leader, to: self.group.status().replica, last: FIRST });
        let asked_about = self.ask(&Request::PreVote(campaign)).await;
        [asked_about, self.ask(&Request::Vote(campaign)).await, self.ask(&offer).await]
    }
}

/// Id of the replica on `node` that the group started with.
pub(super) const fn of(node: NodeId) -> ReplicaId {
    ReplicaId(node.0)
}

pub(super) fn vote(term: u64) -> Vote {
    Vote { term, replica: of(THEM), committed: false }
}

pub(super) fn leader(term: u64) -> Vote {
    Vote { committed: true, ..vote(term) }
}

#[tokio::test(start_paused = true)]
async fn a_replica_started_anew_gives_no_vote_says_none_and_takes_no_leadership() {
    let (seams, disk) = (Seams::simulated(1), SimulatedDisk::new());
    let fresh = Replica::start(&seams, &disk, "fresh:1", &VOTERS).await;
    let answers = fresh.ask_all(vote(5), leader(4)).await;
    assert!(answers.iter().all(Option::is_some), "it has promised nobody anything: {answers:?}");
    assert!(matches!(answers[1], Some(Answer::Vote { granted: true, .. })), "{answers:?}");
    let append = Append { vote: leader(5), previous: FIRST, committed: FIRST, entries: vec![], staleness: None };
    assert_eq!(fresh.ask(&Request::Append(append)).await, Some(Answer::Append(Appended::Success)));
    fresh.stop().await;

    let started_at = seams.clock.now();
    let anew = Replica::start(&seams, &disk, "anew:1", &VOTERS).await;
    let since_start = || seams.clock.now().since(started_at);
    let mut asked = 0;
    while since_start() < PROMISE_MIN {
        let answers = anew.ask_all(vote(6), leader(5)).await;
        assert!(since_start() > PROMISE_MIN || answers == [None, None, None], "{answers:?}");
        asked += 1;
        seams.spawner.sleep(Duration::from_millis(1)).await;
    }
    assert!(asked > 100, "{asked}");
    let answers = anew.ask_all(vote(6), leader(5)).await;
    assert!(answers.iter().all(Option::is_some), "{answers:?}");
    assert!(matches!(answers[1], Some(Answer::Vote { granted: true, .. })), "{answers:?}");
    anew.stop().await;
}

/// This happens to a replica that joined its group later, and voted before the first entry arrived.
#[tokio::test(start_paused = true)]
async fn a_vote_without_a_log_is_existing_data_too() {
    let (seams, disk) = (Seams::simulated(1), SimulatedDisk::new());
    let fresh = Replica::start(&seams, &disk, "fresh:1", &[]).await;
    let answers = fresh.ask_all(vote(5), leader(4)).await;
    assert!(matches!(answers[1], Some(Answer::Vote { granted: true, .. })), "{answers:?}");
    fresh.stop().await;
    let anew = Replica::start(&seams, &disk, "anew:1", &[]).await;
    assert_eq!(anew.ask_all(vote(6), leader(5)).await, [None, None, None]);
    seams.spawner.sleep(PROMISE_MIN).await;
    let answers = anew.ask_all(vote(6), leader(5)).await;
    assert!(matches!(answers[1], Some(Answer::Vote { granted: true, .. })), "{answers:?}");
    anew.stop().await;
}

/// A log entry that sets the members.
fn members(term: u64, index: u64, bytes: &[u8]) -> Entry<'_> {
    Entry { term, index, payload: Payload::Membership(bytes) }
}

fn encoded(configurations: &[&[NodeId]]) -> Bytes {
    let nodes: BTreeMap<u64, Member> =
        VOTERS.map(|node| (node.0, Member { node, address: format!("{node}:1") })).into_iter().collect();
    let configurations = configurations.iter().map(|voters| voters.iter().map(|node| node.0).collect()).collect();
    encode_membership(&Membership::new(configurations, nodes).unwrap()).unwrap()
}

/// A leader may go on after it has left the voters. Its lease then rests on the only voter left, which needs nobody's vote,
/// and still must neither stand nor vote after a restart.
#[tokio::test(start_paused = true)]
async fn a_voter_that_is_alone_keeps_its_promise_to_a_leader_that_is_no_voter() {
    let (seams, disk) = (Seams::simulated(1), SimulatedDisk::new());
    let fresh = Replica::start(&seams, &disk, "fresh:1", &VOTERS).await;
    let (joint, alone) = (encoded(&[&VOTERS, &[US]]), encoded(&[&[US]]));
    let entries =
        vec![Entry { term: 5, index: 1, payload: Payload::Blank }, members(5, 2, &joint), members(5, 3, &alone)];
    let committed = Some(LogId { term: 5, index: 3 });
    let append = Append { vote: leader(5), previous: FIRST, committed, entries, staleness: None };
    assert_eq!(fresh.ask(&Request::Append(append)).await, Some(Answer::Append(Appended::Success)));
    assert_eq!(fresh.group.status().voters, [US]);
    fresh.stop().await;

    let started_at = seams.clock.now();
    let anew = Replica::start(&seams, &disk, "anew:1", &[]).await;
    while seams.clock.now().since(started_at) < PROMISE_MIN {
        let answers = anew.ask_all(vote(6), leader(5)).await;
        assert!(seams.clock.now().since(started_at) > PROMISE_MIN || answers == [None, None, None], "{answers:?}");
        assert!(anew.group.term().is_none() && anew.group.status().term <= 5);
        seams.spawner.sleep(Duration::from_millis(1)).await;
    }
    seams.spawner.sleep(2 * PROMISE_MIN).await;
    assert!(anew.group.term().is_some(), "it stands afterwards");
    anew.stop().await;
}

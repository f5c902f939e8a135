//! Rule R1 for a sole voter: it needs no answers for its lease, but only until its log has another voter.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use berth_node_shard::group::Change;
use berth_node_storage::disk::SimulatedDisk;
use berth_node_transport::wire::NodeRequest;
use berth_shared::protocol::peer::{self, Handler, Incoming};
use berth_shared::seam::Seams;
use tokio_util::sync::CancellationToken;

use super::message::{Answer, Appended, Entry, Payload, Request};
use super::restart_test::{Replica, THEM, US, identity, of};
use super::{PROMISE_MIN, decode_membership, inbox};

/// A learner that takes every entry, and falls silent at the one that makes it a voter.
#[derive(Default)]
struct Learner {
    is_silent: AtomicBool,
}

impl Handler for Learner {
    fn handle(&self, incoming: Incoming) {
        let Ok(NodeRequest::Raft { message, .. }) = peer::decode(&incoming.payload) else { return };
        let Ok(Request::Append(append)) = peer::decode(message) else { return };
        let promotes = |entry: &Entry<'_>| match entry.payload {
            Payload::Membership(bytes) => decode_membership(bytes).unwrap().voter_ids().count() > 1,
            Payload::Blank | Payload::Batch(_) => false,
        };
        if append.entries.iter().any(promotes) {
            self.is_silent.store(true, Ordering::Relaxed);
        }
        if !self.is_silent.load(Ordering::Relaxed) {
            inbox::answer(incoming.reply, &Answer::Append(Appended::Success));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_sole_voter_loses_its_lease_while_a_second_voter_is_only_in_its_log() {
    let (seams, disk) = (Seams::simulated(1), SimulatedDisk::new());
    let (learner, address) = (Arc::new(Learner::default()), "learner:1");
    let (config, listener) = (peer::server::Config::default(), seams.network.listen(address).await.unwrap());
    let shutdown = CancellationToken::new();
    seams.spawner.spawn(peer::serve(
        seams.clone(),
        config,
        listener,
        identity(THEM),
        learner.clone(),
        shutdown.clone(),
    ));
    let replica = Replica::start(&seams, &disk, "alone:1", &[US]).await;
    let group = replica.group.clone();
    let term = group.leading().wait_for(Option::is_some).await.unwrap().unwrap();
    group.change(term, Change::AddLearner { node: THEM, replica: of(THEM), address: address.into() }).await.unwrap();
    seams.spawner.sleep(2 * PROMISE_MIN).await;
    assert!(group.holds_lease(term));

    let silence = async {
        while !learner.is_silent.load(Ordering::Relaxed) {
            seams.spawner.sleep(Duration::from_millis(1)).await;
        }
        seams.spawner.sleep(PROMISE_MIN).await;
    };
    tokio::select! {
        changed = group.change(term, Change::Voters([US, THEM].into())) => panic!("nobody has answered: {changed:?}"),
        () = silence => {}
    }
    assert_eq!(group.term(), Some(term), "it still takes itself for the leader");
    assert!(!group.holds_lease(term));
    shutdown.cancel();
    drop(group);
    replica.stop().await;
}

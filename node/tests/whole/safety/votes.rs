//! A replica loses its vote only when another takes its place. After that, nothing of it is left on its node.

use std::time::Duration;

use berth_node::config::Config;
use berth_shared::key::EntityKey;
use berth_shared::process::config::HumanDuration;
use berth_shared::protocol::message::{Consistency, Request, Response};
use futures_util::future::join_all;

use super::cluster::{Cluster, IDS, SHARDS};
use crate::support::{Caller, decode};

const SUCCESSOR_WAIT: Duration = Duration::from_secs(20);

fn short_waits(config: &mut Config) {
    config.cluster.replace_after = HumanDuration::from_secs(3);
    config.cluster.successor_wait = HumanDuration(SUCCESSOR_WAIT);
}

impl Cluster {
    /// Asserts the number of voters in all groups of the first node.
    fn assert_voters(&self, count: usize) {
        let replicas = self.node(0).report().unwrap().replicas;
        assert!(replicas.iter().all(|replica| replica.voters.len() == count), "{replicas:?}");
    }

    async fn assert_writes(&self, version: u64) {
        for id in IDS {
            assert_eq!(self.add(id, &format!("{id}-{version}")).await, Ok(version));
        }
    }

    pub(super) async fn ends_within(&self, seconds: u64, work: impl Future) -> bool {
        self.seams.spawner.timeout(Duration::from_secs(seconds), work).await.is_some()
    }
}

#[tokio::test(start_paused = true)]
async fn two_of_three_serve_after_a_long_absence() {
    let mut cluster = Cluster::start(3, short_waits).await;
    cluster.stop(2).await;
    cluster.assert_writes(1).await;
    cluster.pass(15).await;
    assert_eq!(cluster.node(0).plan().unwrap().members().len(), 2);
    cluster.assert_voters(3);

    cluster.stop(1).await;
    cluster.run(2).await.unwrap();
    cluster.until("it is ready", async || cluster.node(2).is_ready()).await;
    cluster.assert_writes(2).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_node_gets_ready_while_a_place_stays_empty() {
    let mut cluster = Cluster::start(5, |config| {
        short_waits(config);
        config.cluster.replicas = 5;
    })
    .await;
    cluster.stop(3).await;
    cluster.stop(4).await;
    cluster.pass(10).await;
    cluster.join().await;
    cluster.until("it is ready", async || cluster.node(5).is_ready()).await;
    cluster.assert_voters(5);
}

#[tokio::test(start_paused = true)]
async fn a_stopping_node_passes_its_votes_to_a_late_successor() {
    let mut cluster = Cluster::start(3, short_waits).await;
    assert!(!cluster.ends_within(15, cluster.node(2).leave()).await);
    cluster.assert_voters(3);
    assert_eq!(cluster.node(2).owned(), []);

    cluster.join().await;
    assert!(cluster.ends_within(19, cluster.node(2).leave()).await);
    assert_eq!(cluster.node(2).report().unwrap().replicas, []);
    cluster.assert_voters(3);
}

#[tokio::test(start_paused = true)]
async fn a_stop_without_a_successor_keeps_the_votes() {
    let mut cluster = Cluster::start(3, short_waits).await;
    assert!(cluster.ends_within(25, cluster.node(2).leave()).await);
    cluster.stop(2).await;
    cluster.pass(10).await;
    cluster.assert_voters(3);
    assert_eq!(cluster.findings(0, "replicas-missing").await.len(), 1);
    cluster.assert_writes(1).await;

    cluster.stop(1).await;
    cluster.run(2).await.unwrap();
    cluster.until("it is ready", async || cluster.node(2).is_ready()).await;
    cluster.assert_writes(2).await;
}

#[tokio::test(start_paused = true)]
async fn a_stopping_node_stays_while_the_quorum_needs_it() {
    let mut cluster = Cluster::start(3, short_waits).await;
    assert!(!cluster.ends_within(10, cluster.node(2).leave()).await);
    cluster.stop(1).await;
    assert!(!cluster.ends_within(40, cluster.node(2).leave()).await);
    cluster.assert_writes(1).await;
}

#[tokio::test(start_paused = true)]
async fn three_of_five_stop_together() {
    let mut cluster = Cluster::start(5, short_waits).await;
    assert!(cluster.ends_within(40, join_all([2, 3, 4].map(|place| cluster.node(place).leave()))).await);
    for place in 2..5 {
        cluster.stop(place).await;
    }
    cluster.assert_writes(1).await;
}

#[tokio::test(start_paused = true)]
async fn a_restart_does_not_wait_for_a_node_that_was_given_up() {
    let mut cluster = Cluster::start(3, short_waits).await;
    cluster.stop(2).await;
    cluster.pass(10).await;
    assert!(cluster.ends_within(5, cluster.node(1).hand_over()).await);
}

#[tokio::test(start_paused = true)]
async fn a_removal_gives_up_its_votes_after_the_wait() {
    let cluster = Cluster::start(3, short_waits).await;
    cluster.node(2).drain();
    assert!(!cluster.ends_within(19, cluster.node(2).left()).await);
    cluster.assert_voters(3);
    assert!(cluster.ends_within(20, cluster.node(2).left()).await);
    cluster.assert_voters(2);
}

#[tokio::test(start_paused = true)]
async fn a_removal_keeps_its_votes_after_another_failure() {
    let mut cluster = Cluster::start(4, short_waits).await;
    cluster.node(3).drain();
    cluster.stop(2).await;
    assert!(!cluster.ends_within(40, cluster.node(3).left()).await);
    cluster.assert_voters(3);
    let findings = cluster.findings(0, "drain-blocked").await;
    assert!(findings.iter().any(|text| text.contains("another node has failed")), "{findings:?}");

    cluster.run(2).await.unwrap();
    assert!(cluster.ends_within(60, cluster.node(3).left()).await);
    cluster.assert_voters(3);
}

#[tokio::test(start_paused = true)]
async fn a_removal_of_all_nodes_never_succeeds() {
    let cluster = Cluster::start(1, short_waits).await;
    cluster.node(0).drain();
    assert!(!cluster.ends_within(40, cluster.node(0).left()).await);
    cluster.assert_writes(1).await;
}

#[tokio::test(start_paused = true)]
async fn stopped_replicas_leave_memory() {
    let mut cluster = Cluster::start(3, short_waits).await;
    cluster.assert_writes(1).await;
    let replicas = cluster.node(2).replicas();
    assert_eq!(replicas.len(), usize::from(SHARDS) + 1);

    cluster.join().await;
    cluster.node(2).drain();
    cluster.node(2).left().await;
    cluster.pass(10).await;
    let kept: Vec<_> = replicas.iter().filter_map(|replica| Some(replica.upgrade()?.id())).collect();
    assert_eq!(kept, [], "the node still runs, and hosts nothing");
}

#[tokio::test(start_paused = true)]
async fn replicas_that_are_given_away_answer_no_reads() {
    let cluster = Cluster::start(3, short_waits).await;
    cluster.assert_writes(1).await;
    cluster.pass(1).await;
    let caller = Caller::at(&cluster.seams, cluster.node(2).address(), SHARDS);
    let reads = IDS.map(|id| {
        let shard = EntityKey::new("counter", id).unwrap().shard(SHARDS);
        Request::Read { shard, kind: "counter", id, consistency: Consistency::Stale, traceparent: "" }
    });
    let answered = async || {
        let answers = join_all(reads.iter().map(|read| caller.request(read))).await;
        answers.iter().filter(|answer| !matches!(decode(answer.as_ref().unwrap()), Response::WrongOwner { .. })).count()
    };
    assert_eq!(answered().await, IDS.len());

    assert!(!cluster.ends_within(10, cluster.node(2).leave()).await);
    assert_eq!(cluster.node(2).parts().len(), usize::from(SHARDS));
    assert_eq!(answered().await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_removal_and_a_failure_need_two_new_nodes() {
    let mut cluster = Cluster::start(3, short_waits).await;
    cluster.node(2).drain();
    cluster.pass(5).await;
    cluster.stop(1).await;
    cluster.pass(10).await;
    let advice = cluster.findings(0, "drain-blocked").await;
    assert!(advice.iter().any(|text| text.contains("start 2 more nodes")), "{advice:?}");

    cluster.join().await;
    cluster.until("the first new node is ready", async || cluster.node(3).is_ready()).await;
    let replicas = cluster.node(3).report().unwrap().replicas;
    let mut running: Vec<_> = cluster.running().map(|node| node.node).collect();
    running.sort_unstable();
    assert!(replicas.iter().all(|replica| replica.voters == running), "{replicas:?}");
    let advice = cluster.findings(0, "drain-blocked").await;
    assert!(advice.iter().any(|text| text.contains("start another node")), "{advice:?}");

    cluster.join().await;
    assert!(cluster.ends_within(40, cluster.node(2).left()).await);
    cluster.assert_voters(3);
}

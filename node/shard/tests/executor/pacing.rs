//! The replication rounds of a node that lacks processor time. A node has no other load here, so its probes find it idle, and its
//! saturation fades within a second.

use std::sync::Arc;
use std::time::Duration;

use berth_node_entity::script::Host;
use berth_node_shard::executor;
use berth_node_shard::executor::pacing::{Pacer, Saturation};

use crate::scripted::{Answered, Ask, Options, Pending, Stage};
use crate::views::{Painter, deploy_boxes};

/// Longer than the interval between rounds. That is 6 ms here, and each step of a stage moves the paused clock by 1 ms.
const ROUND: Duration = Duration::from_millis(20);

/// Three shards of one node, whose commits are slow enough for the longest interval.
struct Node {
    first: Stage,
    second: Stage,
    /// Its batches stay in flight, so that the node has enough commands for rounds.
    stuck: Stage,
}

impl Node {
    async fn new(is_saturated: bool) -> Self {
        let saturation = Arc::new(Saturation::default());
        let pacing = Some(Arc::new(Pacer::new(saturation.clone())));
        let stage = || {
            let executor = executor::Config { pacing: pacing.clone(), ..Options::default().executor };
            Stage::leading_with(Options { executor, host: Some(Host::new(Arc::new(Painter))), ..Options::default() })
        };
        let node = Self { first: stage().await, second: stage().await, stuck: stage().await };
        deploy_boxes(&node.first, 0).await;

        for _ in 0..32 {
            node.stuck.send(Ask::increment("a")).await;
            node.pass(ROUND).await;
            node.stuck.apply_next().await;
        }
        (0..4).for_each(|_| saturation.record(Duration::from_millis(125), is_saturated));
        node
    }

    /// A saturated node whose rounds have just begun.
    async fn in_rounds() -> Self {
        let node = Self::new(true).await;
        node.load().await;
        node
    }

    async fn load(&self) {
        self.stuck.send_all((0..20).map(|_| Ask::increment("a"))).await;
    }

    async fn pass(&self, time: Duration) {
        self.first.seams.spawner.sleep(time).await;
    }

    /// Sends three commands to the first shard, one by one.
    async fn send_three(&self) -> Vec<Pending> {
        let mut pending = Vec::new();
        for _ in 0..3 {
            pending.push(self.first.send(Ask::increment("a")).await);
        }
        pending
    }
}

/// The batches that the group has, and their records.
fn proposed(stage: &Stage) -> (usize, usize) {
    (stage.group.held(), stage.held_records())
}

#[tokio::test(start_paused = true)]
async fn shards_fill_their_entries_and_propose_together() {
    let node = Node::in_rounds().await;
    let mut pending = node.send_three().await;
    node.second.send(Ask::increment("b")).await;

    for _ in 0..ROUND.as_millis() {
        assert_eq!(node.first.group.held(), node.second.group.held());
        node.pass(Duration::from_millis(1)).await;
    }
    assert_eq!((proposed(&node.first), proposed(&node.second)), ((1, 3), (1, 1)));

    node.first.apply_all().await;
    assert_eq!(pending[2].answered(), Some(Answered::counted(3, 3)));
}

#[tokio::test(start_paused = true)]
async fn a_node_with_spare_processor_time_adds_no_wait() {
    let node = Node::new(false).await;
    node.load().await;
    node.send_three().await;
    assert_eq!(proposed(&node.first), (3, 3));
}

#[tokio::test(start_paused = true)]
async fn a_few_commands_wait_only_for_the_batch_in_flight() {
    let node = Node::new(true).await;
    node.send_three().await;
    node.second.send(Ask::increment("b")).await;
    assert_eq!((proposed(&node.first), proposed(&node.second)), ((1, 1), (1, 1)));

    node.first.apply_next().await;
    assert_eq!(proposed(&node.first), (1, 2));
}

#[tokio::test(start_paused = true)]
async fn a_stuck_batch_holds_up_the_next_one_only_briefly() {
    let node = Node::new(true).await;
    node.send_three().await;
    node.pass(Duration::from_millis(200)).await;
    assert_eq!(proposed(&node.first), (1, 1));

    node.pass(Duration::from_millis(100)).await;
    assert_eq!(proposed(&node.first), (2, 3));
}

#[tokio::test(start_paused = true)]
async fn the_rounds_end_with_the_load() {
    let node = Node::in_rounds().await;
    node.stuck.apply_all().await;
    node.second.send(Ask::increment("b")).await;
    assert_eq!(proposed(&node.second), (0, 0));

    node.pass(ROUND).await;
    node.first.send(Ask::increment("a")).await;
    assert_eq!((proposed(&node.first), proposed(&node.second)), ((1, 1), (1, 1)));
}

#[tokio::test(start_paused = true)]
async fn the_rounds_end_with_the_saturation() {
    let node = Node::in_rounds().await;
    node.pass(Duration::from_secs(5)).await;
    node.send_three().await;
    assert_eq!(proposed(&node.first), (3, 3));
}

#[tokio::test(start_paused = true)]
async fn full_batches_share_a_round_in_their_order() {
    let node = Node::in_rounds().await;
    node.first.send_all((0..300).map(|_| Ask::increment("a"))).await;
    let mut pending = node.send_three().await;
    assert_eq!(proposed(&node.first), (0, 0));

    node.pass(ROUND).await;
    assert_eq!(proposed(&node.first), (2, 303));
    node.first.apply_all().await;
    assert_eq!(pending[2].answered(), Some(Answered::counted(303, 303)));
}

#[tokio::test(start_paused = true)]
async fn scripts_run_at_once_and_their_results_join_the_round() {
    let node = Node::in_rounds().await;
    for id in ["a", "b"] {
        node.first.send(Ask::new("box", id, "paint", "{}")).await;
    }
    assert_eq!(proposed(&node.first), (0, 0));

    node.pass(ROUND).await;
    assert_eq!(proposed(&node.first), (2, 2), "each was decided when it came");
}

#[tokio::test(start_paused = true)]
async fn a_hand_off_does_not_wait_for_the_round() {
    let node = Node::in_rounds().await;
    let mut pending = node.send_three().await;

    let _paused = node.first.pause.begin().await.unwrap();
    node.first.step_down().await;
    assert!(pending.iter_mut().all(|pending| pending.answered() == Some(Answered::WrongOwner)));

    node.pass(ROUND).await;
    assert_eq!(proposed(&node.first), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_pause_waits_for_a_held_proposal() {
    let node = Node::in_rounds().await;
    let mut pending = node.first.send_all((0..64).map(|_| Ask::increment("a"))).await;
    assert_eq!(proposed(&node.first), (0, 0));

    assert!(node.first.seams.spawner.timeout(ROUND, node.first.pause.begin()).await.is_none());
    let (paused, ()) = tokio::join!(node.first.pause.begin(), node.first.apply_all());
    assert!(paused.is_some());
    assert_eq!(pending[63].answered(), Some(Answered::counted(64, 64)));
}

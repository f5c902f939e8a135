//! Rounds, passes and positions of a replicator, between two clusters in memory.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::regions::Region;
use crate::replication::{Error, Notice, PassReason, Replicator, Side};
use crate::time::{self, Task};

struct Scene {
    source: Region,
    target: Region,
    began: Instant,
    notices: Arc<Mutex<Vec<Notice>>>,
}

impl Scene {
    /// The source has this many entities of each kind.
    fn new(entities: usize) -> Self {
        let (source, target) = (Region::new("eu"), Region::new("us"));
        for number in 0..entities {
            source.write("a", &format!("a{number:04}"), 1);
            source.write("b", &format!("b{number:04}"), 1);
        }
        Self { source, target, began: time::now(), notices: Arc::default() }
    }

    fn replicator(&self) -> Replicator {
        let (began, notices) = (self.began, self.notices.clone());
        Replicator::new(self.source.client(), self.target.client())
            .batch(4)
            .wall_clock(move || UNIX_EPOCH + Duration::from_secs(1_000_000_000) + (time::now() - began))
            .on_notice(move |notice| notices.lock().push(notice.clone()))
    }

    /// Returns a replicator that has finished its first pass, and its task.
    async fn settled(&self) -> (Replicator, Task) {
        let replicator = self.replicator();
        let task = start(&replicator);
        wait(4).await;
        assert_eq!(self.passes(), [PassReason::NoPosition]);
        assert!(self.is_equal() && self.is_complete().await);
        (replicator, task)
    }

    /// The passes that have begun since the last call.
    fn passes(&self) -> Vec<PassReason> {
        let notices = std::mem::take(&mut *self.notices.lock());
        let reason = |notice| if let Notice::PassBegan(reason) = notice { Some(reason) } else { None };
        notices.into_iter().filter_map(reason).collect()
    }

    fn is_equal(&self) -> bool {
        self.source.data().entities == self.target.data().entities
    }

    async fn is_complete(&self) -> bool {
        self.replicator().status().await.unwrap().is_complete
    }
}

fn start(replicator: &Replicator) -> Task {
    let replicator = replicator.clone();
    time::spawn(Box::pin(async move { panic!("{}", replicator.run().await) }))
}

async fn wait(seconds: u64) {
    time::sleep(Duration::from_secs(seconds)).await;
}

#[tokio::test(start_paused = true)]
async fn every_sign_of_a_loss_starts_a_pass() {
    type Change = fn(&Scene);
    let cases: [(Change, PassReason); 7] = [
        (|scene| scene.source.data().lineage += 1, PassReason::Lost(Side::Source)),
        (|scene| scene.target.data().lineage += 1, PassReason::Lost(Side::Target)),
        (|scene| scene.source.data().cluster = "new", PassReason::Lost(Side::Source)),
        (|scene| scene.target.data().cluster = "new", PassReason::Lost(Side::Target)),
        (|scene| scene.source.data().epoch += 1, PassReason::PositionRefused),
        (|scene| scene.target.data().records.clear(), PassReason::Lost(Side::Target)),
        (
            |scene| [&scene.source, &scene.target].iter().for_each(|region| region.data().kinds.push("c")),
            PassReason::KindsChanged,
        ),
    ];
    for (number, (change, reason)) in cases.into_iter().enumerate() {
        for is_running in [true, false] {
            let scene = Scene::new(5);
            let task = Some(scene.settled().await.1).filter(|_| is_running);
            scene.target.data().entities.clear();
            change(&scene);
            let _task = task.unwrap_or_else(|| start(&scene.replicator()));
            wait(20).await;
            let passes = scene.passes();
            assert!(passes == [reason] || (!is_running && passes == [PassReason::NoPosition]), "{number}: {passes:?}");
            assert!(scene.is_equal() && scene.is_complete().await, "{number}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_precaution_repairs_unnoticed_losses_despite_restarts() {
    let scene = Scene::new(5);
    drop(scene.settled().await);
    scene.target.data().entities.clear();
    for expected in [&[][..], &[], &[PassReason::Precaution]] {
        let replicator = scene.replicator().pass_interval(Duration::from_secs(25));
        let _task = start(&replicator);
        wait(10).await;
        assert_eq!((&scene.passes()[..], scene.is_equal()), (expected, !expected.is_empty()));
        assert!(replicator.lag() < Duration::from_secs(1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_pass_delays_no_change_and_survives_kills() {
    let scene = Scene::new(400);
    for kills in 0.. {
        assert!(kills < 20, "the pass makes no progress");
        let _task = start(&scene.replicator());
        wait(1).await;
        scene.source.write("b", "z", kills + 1);
        wait(1).await;
        assert_eq!(scene.target.state("b", "z"), Some(kills + 1));
        if scene.is_complete().await {
            assert!(kills > 2 && scene.is_equal());
            break;
        }
    }
    assert_eq!(scene.passes(), [PassReason::NoPosition]);
}

#[tokio::test(start_paused = true)]
async fn a_target_restored_to_an_old_position_gets_new_changes_at_once() {
    let scene = Scene::new(0);
    drop(scene.settled().await);
    (0..1000).for_each(|number| scene.source.write("a", &format!("a{number:04}"), 1));
    wait(3600).await;
    scene.target.data().cluster = "restored";
    let _task = start(&scene.replicator());
    wait(1).await;
    scene.source.write("b", "new", 1);
    wait(1).await;
    assert!(scene.target.state("b", "new").is_some() && !scene.is_equal());
    wait(20).await;
    assert!(scene.is_equal());
}

#[tokio::test(start_paused = true)]
async fn the_lag_grows_during_a_needed_pass_and_a_partition() {
    let scene = Scene::new(400);
    let replicator = scene.replicator();
    let task = start(&replicator);
    wait(5).await;
    assert_eq!(replicator.lag().as_secs(), 5);
    wait(15).await;
    assert_eq!(replicator.lag().as_secs(), 0);
    scene.source.data().is_cut_off = true;
    wait(60).await;
    assert_eq!(replicator.lag().as_secs(), 60);

    drop(task);
    scene.source.data().is_cut_off = false;
    scene.source.write("a", "stuck", 1);
    scene.target.data().failing.insert("stuck".to_owned(), "unavailable");
    let restarted = scene.replicator();
    let _task = start(&restarted);
    wait(10).await;
    assert_eq!(restarted.lag().as_secs(), 70);
}

#[tokio::test(start_paused = true)]
async fn a_failing_entity_holds_the_position_but_not_the_others() {
    for side in [Side::Source, Side::Target] {
        let scene = Scene::new(0);
        let (replicator, task) = scene.settled().await;
        let region = if side == Side::Source { &scene.source } else { &scene.target };
        region.data().failing.insert("stuck".to_owned(), "unavailable");
        scene.source.write("a", "stuck", 1);
        wait(2).await;
        scene.source.write("a", "free", 1);
        wait(20).await;
        assert_eq!((scene.target.state("a", "free"), replicator.lag().as_secs()), (Some(1), 22));

        drop(task);
        region.data().failing.clear();
        let _task = start(&scene.replicator());
        wait(2).await;
        assert!(scene.is_equal() && scene.passes().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn batches_shrink_on_a_slow_link() {
    // At the second speed, even one entity exceeds the client's time limit.
    for seconds in [1, 10] {
        let scene = Scene::new(10);
        scene.source.data().time_per_entity = Duration::from_secs(seconds);
        let _task = start(&scene.replicator());
        wait(seconds * 60).await;
        assert!(scene.is_equal() && scene.is_complete().await, "{seconds} s per entity");
    }
}

#[tokio::test(start_paused = true)]
async fn one_of_two_running_copies_is_refused() {
    let scene = Scene::new(1);
    let original = scene.replicator().audit();
    let (_task, _second) = (start(&original), start(&scene.replicator().audit()));
    wait(12).await;
    let copy = Scene { target: scene.target.clone(), ..Scene::new(1) };
    copy.source.data().records = scene.source.data().records.clone();
    let _rival = start(&copy.replicator().audit());
    wait(6).await;
    scene.source.write("a", "lost", 1);
    copy.source.write("a", "kept", 1);
    wait(6).await;
    assert_eq!([scene.target.state("a", "lost"), scene.target.state("a", "kept")], [None, Some(1)]);
    assert!(matches!(original.status().await, Err(Error::Copied { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_failing_entity_keeps_a_pass_from_ending() {
    let scene = Scene::new(20);
    scene.target.data().failing.insert("a0001".to_owned(), "internal");
    let task = start(&scene.replicator());
    wait(10).await;
    assert!(scene.target.state("b", "b0019").is_some() && !scene.is_complete().await);
    drop(task);
    scene.target.data().failing.clear();
    let _task = start(&scene.replicator());
    wait(4).await;
    assert!(scene.is_equal() && scene.is_complete().await);
}

#[tokio::test(start_paused = true)]
async fn an_oversized_entity_is_reported_and_left_to_the_next_pass() {
    let scene = Scene::new(0);
    let (replicator, _task) = scene.settled().await;
    scene.target.data().failing.insert("large".to_owned(), "too-large");
    scene.source.write("a", "large", 1);
    wait(5).await;
    let is_refusal = |notice: &&Notice| matches!(notice, Notice::Refused { id, .. } if id == "large");
    assert_eq!((scene.notices.lock().iter().filter(is_refusal).count(), replicator.lag().as_secs()), (1, 0));
    scene.target.data().failing.clear();
    scene.target.data().lineage += 1;
    wait(2).await;
    assert!(scene.is_equal());
}

#[tokio::test(start_paused = true)]
async fn merges_that_another_cluster_has_answered_are_repeated() {
    let scene = Scene::new(0);
    let _running = scene.settled().await;
    scene.target.data().diverted_to = Some("asia");
    scene.source.write("a", "x", 1);
    wait(3).await;
    assert!(scene.target.data().merged.contains("x") && !scene.is_equal());
    scene.target.data().diverted_to = None;
    wait(2).await;
    assert!(scene.is_equal());
}

#[tokio::test(start_paused = true)]
async fn an_old_record_of_a_frozen_copy_is_replaced() {
    let scene = Scene::new(5);
    let _running = scene.settled().await;
    let old = scene.target.data().records["eu"].1.clone();
    scene.target.data().lineage += 1;
    wait(4).await;
    scene.target.data().records.get_mut("eu").unwrap().1 = old;
    assert!(!scene.is_complete().await);
    wait(16).await;
    assert!(scene.is_complete().await);
}

#[tokio::test(start_paused = true)]
async fn a_kind_is_left_out_until_both_clusters_have_it() {
    let scene = Scene::new(1);
    scene.target.data().kinds = vec!["a", "c"];
    let _task = start(&scene.replicator());
    wait(3).await;
    let unmatched = scene.replicator().status().await.unwrap().unmatched;
    assert_eq!(unmatched, [("b".to_owned(), Side::Source), ("c".to_owned(), Side::Target)]);
    assert_eq!((scene.target.state("a", "a0000"), scene.target.state("b", "b0000")), (Some(1), None));
    scene.target.data().kinds.push("b");
    wait(3).await;
    assert!(scene.is_equal());
}

#[tokio::test(start_paused = true)]
async fn a_pass_follows_a_time_without_the_role() {
    let scene = Scene::new(1);
    let _running = scene.settled().await;
    scene.source.data().kinds.clear();
    wait(5).await;
    scene.source.data().kinds = vec!["a", "b"];
    wait(5).await;
    assert_eq!(scene.passes(), [PassReason::KindsChanged]);
}

#[tokio::test(start_paused = true)]
async fn only_a_mistake_at_first_contact_ends_it() {
    let scene = Scene::new(1);
    scene.target.data().cluster = "eu";
    assert!(scene.replicator().run().await.to_string().contains("the same cluster"));
    scene.target.data().cluster = "us";

    scene.source.data().is_cut_off = true;
    let _task = start(&scene.replicator());
    wait(30).await;
    scene.source.data().is_cut_off = false;
    wait(5).await;
    scene.target.data().kinds.clear();
    wait(5).await;
    scene.target.data().kinds = vec!["a", "b"];
    scene.source.write("a", "late", 1);
    wait(2).await;
    assert!(scene.is_equal());
}

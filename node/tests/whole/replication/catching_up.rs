//! Members that lag: they catch up from the log as far as it reaches back, and by a snapshot beyond that.

use std::time::Duration;

use super::cluster::{Answered, Ask, Cluster};

/// Purges the leader's log, except for its newest part.
async fn compact(cluster: &Cluster, place: usize) {
    cluster.node(place).group.compact().await;
    cluster.until("the log is purged", |cluster| cluster.log_begins(place) > 0).await;
}

/// Three members, led by the first. The last one is down, and lacks entries that the leader's log no longer has.
pub(crate) async fn one_is_far_behind() -> Cluster {
    let mut cluster = Cluster::led_by_the_first(3).await;
    cluster.increment("a", 5).await;
    cluster.agree().await;
    cluster.stop(2).await;
    assert_eq!(cluster.ask(0, Ask::increment("b").key("k")).await, Answered::counted(1, 1));
    cluster.increment_at_once("a", 200).await;
    compact(&cluster, 0).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_member_that_the_log_does_not_reach_gets_a_snapshot() {
    let mut cluster = one_is_far_behind().await;
    cluster.run(2).await;
    cluster.agree().await;
    assert_eq!(cluster.applied(2, "a").await, Some(205));
    assert!(cluster.log_begins(2) > 7, "its log begins with the snapshot");
    let answer = cluster.ask(0, Ask::increment("a")).await;
    assert_eq!(answer, Answered::counted(206, 206));
    cluster.agree().await;
}

#[tokio::test(start_paused = true)]
async fn a_compaction_leaves_enough_for_a_member_that_was_away_shortly() {
    let mut cluster = Cluster::led_by_the_first(3).await;
    cluster.increment("a", 200).await;
    cluster.agree().await;
    cluster.stop(2).await;
    cluster.increment("a", 20).await;
    compact(&cluster, 0).await;
    cluster.run(2).await;
    cluster.agree().await;
    assert_eq!(cluster.applied(2, "a").await, Some(220));
    assert_eq!(cluster.log_begins(2), 0, "no snapshot was needed");
}

#[tokio::test(start_paused = true)]
async fn a_member_with_a_snapshot_is_as_good_as_any() {
    let mut cluster = one_is_far_behind().await;
    cluster.run(2).await;
    cluster.agree().await;
    for round in 0..2 {
        cluster.stop(2).await;
        cluster.run(2).await;
        cluster.increment("a", 5).await;
        cluster.agree().await;
        assert_eq!(cluster.applied(2, "a").await, Some(210 + 5 * round));
    }
    // It replays outcomes that came with the snapshot.
    cluster.sleep(Duration::from_secs(1)).await;
    assert!(cluster.node(0).group.transfer(cluster.id(2)).await);
    cluster.until("it leads", |cluster| cluster.leader_but(None) == Some(2)).await;
    assert_eq!(cluster.ask(2, Ask::increment("b").key("k")).await, Answered::counted(1, 1).replay());
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_of_many_chunks_arrives_while_commands_go_on() {
    let mut cluster = Cluster::led_by_the_first(3).await;
    cluster.stop(2).await;
    for number in 0..30 {
        let (id, text) = (format!("document-{number}"), "x".repeat(200_000 + number));
        let body = format!(r#"{{"value":"{text}"}}"#);
        let answer = cluster.ask(0, Ask::new("document", &id, "put", &body)).await;
        assert!(matches!(answer, Answered::Executed { .. }), "{answer:?}");
    }
    compact(&cluster, 0).await;
    cluster.run(2).await;
    for _ in 0..50 {
        cluster.increment("a", 1).await;
        cluster.sleep(Duration::from_millis(1)).await;
    }
    cluster.agree().await;
    assert!(cluster.log_begins(2) > 0);
    assert_eq!(cluster.applied(2, "a").await, Some(50));
}

#[tokio::test(start_paused = true)]
async fn nothing_is_read_for_a_member_that_is_away_until_it_is_back() {
    let lines = berth_testkit::Warnings::of_any_level("raft::snapshot");
    let sends = || lines.take().iter().filter(|line| *line == "sending a snapshot").count();
    let mut cluster = one_is_far_behind().await;
    cluster.sleep(Duration::from_secs(20)).await;
    assert_eq!(sends(), 0);
    cluster.run(2).await;
    let took = cluster.until("it has caught up", |cluster| cluster.applied_index(2) >= cluster.applied_index(0)).await;
    assert!(took < Duration::from_secs(1), "{took:?}");
    cluster.agree().await;
    assert_eq!((sends(), cluster.applied(2, "a").await), (1, Some(205)));
}

/// Yields to the other tasks `times` times, and lets time pass in between. Waiting for a timer would let all of them run until
/// they are idle, and a snapshot from its first byte to its last.
async fn run_tasks(times: usize) {
    for time in 0..times {
        if time.is_multiple_of(20) {
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        tokio::task::yield_now().await;
    }
}

/// Kills the receiver of a snapshot at some moment, and starts it again. Returns whether its log had been purged by then, which
/// is the last step.
async fn killed_at(moment: usize) -> bool {
    let mut cluster = one_is_far_behind().await;
    cluster.run(2).await;
    run_tasks(moment).await;
    let was_taken = cluster.log_begins(2) > 0;
    cluster.kill(2);
    cluster.run(2).await;
    cluster.increment("a", 1).await;
    cluster.agree().await;
    assert_eq!(cluster.applied(2, "a").await, Some(206), "killed at moment {moment}");
    was_taken
}

/// The member is killed at moments from before the first chunk until after the last, and at every single moment around the
/// install.
#[test]
fn a_member_killed_while_it_takes_a_snapshot_starts_again() {
    // With this interval the test gets its turn after every step of every task.
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().start_paused(true).event_interval(1).build().unwrap();
    let killed_at = |moment| runtime.block_on(killed_at(moment));
    let (mut before, mut after) = (0, 20_000);
    assert!(killed_at(after));
    while after - before > 1 {
        let moment = before.midpoint(after);
        *(if killed_at(moment) { &mut after } else { &mut before }) = moment;
    }
    for moment in before.saturating_sub(25)..after + 5 {
        killed_at(moment);
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_whose_sender_is_killed_is_sent_by_the_next_leader() {
    for moment in [0, 200, 400, 600, 800] {
        let mut cluster = one_is_far_behind().await;
        compact(&cluster, 1).await;
        cluster.run(2).await;
        run_tasks(moment).await;
        cluster.kill(0);
        let leader = cluster.leader().await;
        cluster.increment("a", 2).await;
        cluster.agree().await;
        assert_eq!(cluster.applied(leader, "a").await, Some(207), "killed at moment {moment}");
    }
}

/// With one voter dead, the leader loses its quorum whenever the other is silent. The learner is cut off meanwhile, so that its
/// snapshot cannot end before.
#[tokio::test(start_paused = true)]
async fn a_snapshot_goes_on_after_a_loss_of_quorum() {
    let lines = berth_testkit::Warnings::of_any_level("raft::snapshot");
    let mut cluster = Cluster::of(3);
    cluster.delay = Duration::from_millis(20);
    for place in 0..3 {
        cluster.run(place).await;
    }
    cluster.until("the first node leads", |cluster| cluster.term_of(0).is_some()).await;
    let body = format!(r#"{{"value":"{}"}}"#, "x".repeat(200_000));
    for number in 0..25 {
        let answer = cluster.ask(0, Ask::new("document", &format!("document-{number}"), "put", &body)).await;
        assert!(matches!(answer, Answered::Executed { .. }), "{answer:?}");
    }
    cluster.kill(2);
    compact(&cluster, 0).await;
    let learner = cluster.add_spare();
    cluster.run(learner).await;
    cluster.change(0, cluster.learner(learner)).await.unwrap();
    cluster.until("it is sent", |_| lines.take().iter().any(|line| line == "sending a snapshot")).await;
    cluster.cut_off(learner);
    cluster.increment("a", 5).await;
    cluster.cut_off(1);
    cluster.sleep(Duration::from_millis(900)).await;
    // The voter's own requests stay cut off, or it would be elected.
    cluster.deliver_answers(0, 1);
    cluster.rejoin(learner);

    let matched = |cluster: &Cluster| cluster.observed(0).followers[&cluster.id(learner)].matched;
    cluster.until("the leader counts on it", |cluster| matched(cluster).is_some()).await;
    assert!(cluster.node(learner).group.status().last.map(|last| last.index) >= matched(&cluster));
    let lines = lines.take();
    assert!(lines.iter().any(|line| line.starts_with("resuming")), "{lines:?}");
    assert!(!lines.iter().any(|line| line == "sending a snapshot"), "{lines:?}");
    cluster.agree().await;
    assert_eq!(cluster.applied(learner, "a").await, Some(5));
}

/// The transfer stalls in the middle of a snapshot. What had arrived is discarded, and the snapshot is sent again.
#[tokio::test(start_paused = true)]
async fn a_snapshot_that_stalls_is_begun_anew() {
    let mut cluster = one_is_far_behind().await;
    cluster.run(2).await;
    run_tasks(300).await;
    cluster.cut_off(2);
    cluster.sleep(Duration::from_secs(30)).await;
    cluster.rejoin(2);
    cluster.increment("a", 1).await;
    cluster.agree().await;
    assert_eq!(cluster.applied(2, "a").await, Some(206));
}

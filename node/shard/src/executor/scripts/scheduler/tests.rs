//! The division of turns, and the return of their commands. A command is named by its entity's id and a number.

use futures_util::FutureExt;
use tokio::sync::oneshot;

use berth_shared::seam::Seams;

use super::*;
use crate::executor::scripts::turns::tests::{SLOW, command, message, script};

/// A scheduler with these waiting commands, each of which is worth a job.
fn scheduler_with(names: &str, workers: usize, shares: &Arc<WorkerShares>) -> ScriptScheduler {
    let mut scheduler = ScriptScheduler::new(100, workers, shares.clone());
    scheduler.command_work = JOB_WORK_MIN;
    for name in names.split(' ') {
        scheduler.hold(command(name).into(), Some(script(None)));
    }
    scheduler
}

fn next_jobs(scheduler: &mut ScriptScheduler) -> Vec<String> {
    let names = |job: JobCommands| job.into_iter().map(|(command, _)| command.principal).collect::<Vec<_>>().join(" ");
    scheduler.next_turn(Pace::Quick).unwrap().jobs.into_iter().map(names).collect()
}

#[test]
fn families_take_turns_within_balanced_jobs() {
    let mut scheduler = scheduler_with("a1 a2 b1 b2 b3 c1", 2, &Arc::default());
    assert_eq!(next_jobs(&mut scheduler), ["b1 b2 b3", "a1 c1 a2"]);
}

#[test]
fn messages_of_one_sender_share_a_job() {
    let mut scheduler = scheduler_with("a1 b1 c1", 8, &Arc::default());
    for name in ["a2", "c2"] {
        scheduler.hold(message(name).into(), Some(script(None)));
    }
    assert_eq!(next_jobs(&mut scheduler), ["a1 c1 a2 c2", "b1"]);
}

#[test]
fn each_job_needs_a_millisecond_of_work() {
    for (micros, jobs) in [(0, 1), (499, 1), (500, 2), (9000, 4)] {
        let mut scheduler = scheduler_with("a1 b1 c1 d1", 8, &Arc::default());
        scheduler.command_work = Duration::from_micros(micros);
        assert_eq!(next_jobs(&mut scheduler).len(), jobs, "{micros} µs");
    }
}

#[test]
fn busy_shards_share_the_workers_equally() {
    let shares = Arc::default();
    let begin = || scheduler_with("a1 b1 c1 d1 e1 f1 g1", 6, &shares).next_turn(Pace::Quick).unwrap();

    let (first, second) = (begin(), begin());
    assert_eq!((first.jobs.len(), second.jobs.len()), (6, 3));
    drop(first);
    assert_eq!(begin().jobs.len(), 3);
    drop(second);
    assert_eq!(begin().jobs.len(), 6);
}

/// Runs as many slow turns as may start, and returns their number.
fn run_slow_turns(scheduler: &mut ScriptScheduler) -> usize {
    let mut count = 0;
    while let Some(turn) = scheduler.next_turn(Pace::Slow) {
        scheduler.run(turn, |_| std::future::ready(Vec::new()));
        count += 1;
    }
    count
}

#[test]
fn slow_turns_give_way_to_another_shard() {
    let shares = Arc::<WorkerShares>::default();
    let begin = || {
        let mut scheduler = ScriptScheduler::new(100, 4, shares.clone());
        for name in ["a1", "b1", "c1", "d1", "e1", "f1", "g1"] {
            scheduler.hold(command(name).into(), Some(script(SLOW)));
        }
        scheduler
    };
    let (mut first, mut second) = (begin(), begin());
    assert_eq!((run_slow_turns(&mut first), run_slow_turns(&mut second)), (4, 2));

    for expected in [0, 0, 1] {
        assert_eq!(first.next_finished().now_or_never().unwrap().unwrap().len(), 1);
        assert_eq!(run_slow_turns(&mut first), expected);
    }
    drop(second);
    assert_eq!(run_slow_turns(&mut first), 2);
}

#[tokio::test(start_paused = true)]
async fn commands_expire_while_slow_turns_overlap() {
    let (seams, mut scheduler) = (Seams::simulated(0), ScriptScheduler::new(100, 2, Arc::default()));
    for (name, seconds) in [("a1", 1), ("b1", 1), ("c1", 1), ("d1", 9)] {
        let deadline = seams.clock.now() + Duration::from_secs(seconds);
        scheduler.hold(Command { deadline, ..command(name) }.into(), Some(script(SLOW)));
    }
    assert_eq!(run_slow_turns(&mut scheduler), 2);

    seams.spawner.sleep(Duration::from_secs(2)).await;
    assert_eq!(scheduler.next_finished().await.unwrap().len(), 1);

    let expired = scheduler.take_overdue(&*seams.clock);
    let names: Vec<_> = expired.iter().map(|queued| queued.command().unwrap().principal.as_str()).collect();
    assert_eq!(names, ["c1"]);
}

#[test]
fn commands_return_in_order_after_the_last_job() {
    let shares = Arc::default();
    let mut scheduler = scheduler_with("a1 b1 a2 c1", 3, &shares);
    let (turn, mut ends) = (scheduler.next_turn(Pace::Quick).unwrap(), Vec::new());
    scheduler.run(turn, |_| {
        let (end, ended) = oneshot::channel::<()>();
        ends.push(end);
        ended.map(|_| Vec::new())
    });
    scheduler.hold(command("d1").into(), Some(script(None)));

    assert_eq!(ends.len(), 3);
    for end in ends.into_iter().rev() {
        assert!(scheduler.next_finished().now_or_never().is_none());
        assert!(scheduler.next_turn(Pace::Quick).is_none());
        drop(end);
    }

    let returned = scheduler.next_finished().now_or_never().unwrap().unwrap();
    let names: Vec<_> = returned.iter().map(|queued| queued.command().unwrap().principal.as_str()).collect();
    assert_eq!(names, ["a1", "b1", "a2", "c1", "d1"]);
    assert_eq!(shares.available(3), 3);
}

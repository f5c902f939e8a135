//! Other tests of this process make it busy at times, so these repeat their steps until a task has run directly.

use std::sync::mpsc as blocking;
use std::thread::{self, ThreadId};
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Notify, mpsc};

use super::*;
use crate::seam::Spawner;

const SPAWNER: Spawner = Spawner::Threads;
const PATIENCE: Duration = Duration::from_secs(30);

fn runtime(workers: usize) -> Runtime {
    Builder::new_multi_thread().worker_threads(workers).enable_time().build().unwrap()
}

/// Spawns a task that answers each question with the thread that it runs on.
fn spawn_witness() -> mpsc::UnboundedSender<oneshot::Sender<ThreadId>> {
    let (questions, mut asked) = mpsc::unbounded_channel::<oneshot::Sender<ThreadId>>();
    SPAWNER.spawn_direct(async move {
        while let Some(answer) = asked.recv().await {
            answer.send(thread::current().id()).unwrap();
        }
    });
    questions
}

async fn ask(witness: &mpsc::UnboundedSender<oneshot::Sender<ThreadId>>) -> ThreadId {
    let (answer, answered) = oneshot::channel();
    witness.send(answer).unwrap();
    answered.await.unwrap()
}

/// Returns once the calling task runs on a thread for blocking work, which only a direct task can.
async fn move_to_blocking_thread() -> ThreadId {
    loop {
        let work = || {
            // Gives the caller time to fall asleep.
            thread::park_timeout(Duration::from_millis(2));
            thread::current().id()
        };
        let thread = SPAWNER.blocking_direct(work).await;
        if thread == thread::current().id() {
            return thread;
        }
    }
}

fn finish<T: Send + 'static>(runtime: &Runtime, work: impl Future<Output = T> + Send + 'static) -> T {
    runtime.block_on(async { SPAWNER.timeout(PATIENCE, SPAWNER.spawn_direct(work)).await }).expect("stuck").unwrap()
}

#[test]
fn woken_tasks_run_on_the_waking_thread() {
    finish(&runtime(2), async {
        let witness = spawn_witness();
        while move_to_blocking_thread().await != ask(&witness).await {}
    });
}

#[test]
fn tasks_stay_with_their_runtime() {
    let other = runtime(1);
    let (witness, its_thread) = finish(&other, async { (spawn_witness(), thread::current().id()) });
    finish(&runtime(2), async move {
        for _ in 0..20 {
            move_to_blocking_thread().await;
            assert_eq!(ask(&witness).await, its_thread);
        }
    });
}

#[test]
fn long_work_holds_up_no_queued_task() {
    finish(&runtime(2), async {
        let (wake, (ran, runs)) = (Arc::new(Notify::new()), blocking::channel());
        let woken = wake.clone();
        SPAWNER.spawn_direct(async move {
            loop {
                woken.notified().await;
                // It is in the queue again when the long work begins.
                go_to_the_back().await;
                ran.send(()).unwrap();
            }
        });
        for _ in 0..20 {
            move_to_blocking_thread().await;
            wake.notify_one();
            before_long_work().await;
            if queued().is_some() && runtime::worker_index().is_none() {
                runs.recv_timeout(PATIENCE / 2).expect("the task is stuck behind this one");
            } else {
                // A worker must not block, because it may have the woken task in a slot of its own.
                while runs.try_recv().is_err() {
                    SPAWNER.sleep(Duration::from_millis(1)).await;
                }
            }
        }
    });
}

#[test]
fn long_work_on_a_worker_leaves_queued_tasks_to_another() {
    finish(&runtime(2), async {
        loop {
            let (wake, told) = oneshot::channel();
            let (ran, runs) = blocking::channel();
            SPAWNER.spawn_direct(async move {
                told.await.unwrap();
                go_to_the_back().await;
                go_to_the_back().await;
                let _ = ran.send(());
            });
            SPAWNER.sleep(Duration::from_millis(2)).await;
            wake.send(()).unwrap();
            before_long_work().await;
            if runs.try_recv().is_err() && runs.recv_timeout(Duration::from_millis(500)).is_ok() {
                return;
            }
        }
    });
}

#[test]
fn a_task_that_has_left_joins_no_run() {
    finish(&runtime(2), async {
        let witness = spawn_witness();
        move_to_blocking_thread().await;
        leave_runs().await;
        for _ in 0..100 {
            assert_eq!(queued(), None);
            ask(&witness).await;
        }
    });
}

#[test]
fn work_in_place_holds_no_queued_task() {
    finish(&runtime(2), async {
        for _ in 0..20 {
            let (wake, told) = oneshot::channel();
            let (ran, runs) = blocking::channel();
            SPAWNER.spawn_direct(told.map(move |_| ran.send(()).unwrap()));
            move_to_blocking_thread().await;
            wake.send(()).unwrap();
            SPAWNER
                .in_place(usize::MAX, || runs.recv_timeout(PATIENCE / 2))
                .expect("the task is stuck behind this one");
        }
    });
}

#[test]
fn endless_wake_ups_leave_room_for_timers() {
    finish(&runtime(1), async {
        SPAWNER.spawn_direct(async {
            loop {
                go_to_the_back().await;
            }
        });
        SPAWNER.sleep(Duration::from_millis(5)).await;
    });
}

#[test]
fn a_panic_ends_only_its_own_task() {
    finish(&runtime(2), async {
        let (go, told) = oneshot::channel::<()>();
        let panicking = SPAWNER.spawn_direct(async move {
            told.await.unwrap();
            resume_unwind(Box::new("planted"));
        });
        move_to_blocking_thread().await;
        go.send(()).unwrap();
        assert_eq!(panicking.await.unwrap_err().into_panic().downcast_ref(), Some(&"planted"));
        let blocking = SPAWNER.spawn_direct(SPAWNER.blocking_direct(|| resume_unwind(Box::new("planted"))));
        let failed: Result<(), _> = blocking.await;
        assert!(failed.unwrap_err().is_panic());
    });
}

#[test]
fn an_aborted_task_is_dropped() {
    finish(&runtime(2), async {
        let (held, released) = oneshot::channel::<()>();
        let task = SPAWNER.spawn_direct(async move {
            let _held = held;
            // The future keeps its own waker.
            Notify::new().notified().await;
        });
        move_to_blocking_thread().await;
        task.abort();
        assert!(released.await.is_err());
        // Would never return if the task still counted as waiting.
        move_to_blocking_thread().await;
    });
}

#[test]
fn no_wake_up_is_lost_between_threads() {
    const ROUNDS: usize = 500;
    finish(&runtime(4), async {
        let witnesses: Arc<Vec<_>> = Arc::new((0..3).map(|_| spawn_witness()).collect());
        let asker = |number: usize| {
            let witnesses = witnesses.clone();
            SPAWNER.spawn_direct(async move {
                for round in 0..ROUNDS {
                    futures_util::future::join_all(witnesses.iter().map(ask)).await;
                    match (round + number) % 4 {
                        0 => SPAWNER.blocking_direct(|| ()).await,
                        1 => let_others_go_first().await,
                        2 => before_long_work().await,
                        _ => {}
                    }
                }
                number
            })
        };
        let ended = futures_util::future::try_join_all((0..4).map(asker)).await;
        assert_eq!(ended.unwrap(), [0, 1, 2, 3]);
    });
}

//! Gives blocking work to the thread of tokio's pool that has had work last, so that few threads do all of it.
//!
//! The allocator keeps memory for each thread, about 10 MB once that has handled large values. Tokio's pool alone would spread the
//! work over a hundred threads. It adds one whenever none is idle, and a thread that has just delivered a result is often preempted
//! before it counts as idle. It also uses its threads in turn, so that none of them ever ends.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{self, Sender};
use std::thread::{self, ThreadId};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{self, Handle, RuntimeFlavor};

/// The time for which a thread waits for more work before it returns to tokio. The end of a runtime may wait that long.
const LINGER: Duration = Duration::from_millis(50);

/// The threads of all runtimes that wait for work. The last one has waited least.
static IDLE: Mutex<Vec<Idle>> = Mutex::new(Vec::new());

/// Work that may block, and does not panic.
pub(super) type Job = Box<dyn FnOnce() -> Delivery + Send>;
/// Passes on a job's result. It must be quick, because its thread may already have been given the next job.
pub(super) type Delivery = Box<dyn FnOnce()>;

struct Idle {
    runtime: runtime::Id,
    thread: ThreadId,
    jobs: Sender<Job>,
}

/// Starts a job at once, on a thread of the caller's runtime.
#[expect(clippy::disallowed_methods, reason = "this is the seam")]
pub(super) fn start(job: Job) {
    let handle = Handle::current();
    // Only such a runtime can pause its clock, which would stand still while a thread lingers.
    if handle.runtime_flavor() == RuntimeFlavor::CurrentThread {
        return drop(handle.spawn_blocking(move || job()()));
    }

    let runtime = handle.id();
    match take_last(|idle| idle.runtime == runtime) {
        Some(idle) => drop(idle.jobs.send(job)),
        None => drop(handle.spawn_blocking(move || serve(runtime, job))),
    }
}

fn serve(runtime: runtime::Id, first: Job) {
    let (thread, (sender, jobs)) = (thread::current().id(), mpsc::channel());
    let mut next = Some(first);
    while let Some(job) = next {
        let deliver = job();
        IDLE.lock().push(Idle { runtime, thread, jobs: sender.clone() });
        // A result that nobody wants is dropped here, which may run a user's code.
        drop(catch_unwind(AssertUnwindSafe(deliver)));

        next = jobs.recv_timeout(LINGER).ok().or_else(|| match take_last(|idle| idle.thread == thread) {
            Some(_) => None,
            // Somebody has just taken this thread, and is about to send a job.
            None => jobs.recv().ok(),
        });
    }
}

fn take_last(is_wanted: impl Fn(&Idle) -> bool) -> Option<Idle> {
    let mut idle = IDLE.lock();
    let place = idle.iter().rposition(is_wanted)?;
    Some(idle.remove(place))
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::sync::{Arc, Barrier};

    use futures_util::future::join_all;
    use tokio::runtime::{Builder, Runtime};

    use super::*;
    use crate::seam::Spawner;

    const THREADS: usize = 32;

    fn runtime(name: &str) -> Runtime {
        Builder::new_multi_thread().worker_threads(1).thread_name(name).enable_time().build().unwrap()
    }

    /// Ends only if all jobs run at the same time.
    async fn burst() {
        let barrier = Arc::new(Barrier::new(THREADS));
        let barriers = (0..THREADS).map(|_| barrier.clone());
        join_all(barriers.map(|barrier| Spawner::Threads.blocking(move || barrier.wait()))).await;
    }

    #[test]
    fn work_after_a_burst_stays_on_few_threads() {
        runtime("pool").block_on(async {
            burst().await;
            let mut threads = HashSet::new();
            for _ in 0..4 * THREADS {
                threads.insert(Spawner::Threads.blocking(|| thread::current().id()).await);
            }
            // It is one thread, and one more whenever the machine stands still for longer than a thread lingers.
            assert!(threads.len() < THREADS / 2, "{} threads", threads.len());
        });
    }

    #[test]
    fn no_job_waits_for_another() {
        runtime("pool").block_on(async {
            for pause in [Duration::ZERO, LINGER, LINGER, 2 * LINGER] {
                burst().await;
                Spawner::Threads.sleep(pause).await;
            }
        });
    }

    #[test]
    fn work_stays_in_its_runtime() {
        let runtimes = ["first", "second"].map(|name| (name, runtime(name)));
        for (name, runtime) in runtimes.iter().cycle().take(6) {
            let found = runtime.block_on(Spawner::Threads.blocking(|| thread::current().name().map(str::to_owned)));
            assert_eq!(found.as_deref(), Some(*name));
        }
    }
}

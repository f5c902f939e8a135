//! Task seam: starts every task, blocking call and sleep.

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::LazyLock;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::{blocking, direct, simulation};

/// Runs tasks and blocking work.
#[derive(Clone, Copy, Debug)]
pub enum Spawner {
    /// Tasks on the tokio runtime, blocking work on its thread pool.
    Threads,
    /// Like `Threads`, for a process with several runtimes: tasks run on this one, whoever starts them.
    On(&'static Target),
    /// Tasks on the tokio runtime, blocking work in the calling task. For deterministic simulations, which may also let the
    /// work take simulated time.
    Inline,
}

/// The runtime of a [`Spawner::On`]. The few bytes of this value are never freed, so that a spawner is `Copy`.
#[derive(Debug)]
pub struct Target(RwLock<Handle>);

impl Spawner {
    /// Checking more input than this against a schema may take milliseconds.
    pub const LARGE_INPUT_BYTES: usize = 4 * 1024;

    /// Runs `future` as a task of its own. The task is detached when the handle is dropped.
    pub fn spawn<F>(self, future: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.spawn_boxed(Box::pin(future))
    }

    /// Tokio's code for a task is compiled for each type of future, and the box leaves one for each type of result.
    #[expect(clippy::disallowed_methods, reason = "this is the seam")]
    fn spawn_boxed<T: Send + 'static>(self, future: BoxFuture<'static, T>) -> JoinHandle<T> {
        match self {
            Self::On(target) => target.handle().spawn(future),
            Self::Threads | Self::Inline => tokio::spawn(future),
        }
    }

    /// Like [`Self::spawn`], for a task that every request passes. It is a [`direct`] task.
    pub fn spawn_direct<F>(self, future: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.spawn(direct::task(future))
    }

    /// The number of [`direct`] tasks that are ready, and wait for a thread. Simulated work takes no processor time, so none
    /// waits there.
    pub fn runnable_tasks(self) -> usize {
        if matches!(self, Self::Inline) { 0 } else { direct::waiting() }
    }

    /// A number that stays the same for as long as no thread of the caller's runtime runs out of work. `None` if one has no
    /// work now, and in a simulation.
    pub fn busy_period(self) -> Option<u64> {
        let metrics = Handle::try_current().ok().filter(|_| !matches!(self, Self::Inline))?.metrics();
        // A worker's count is odd while it is parked.
        let counts = (0..metrics.num_workers()).map(|worker| metrics.worker_park_unpark_count(worker));
        counts.map(|count| count.is_multiple_of(2).then_some(count)).sum()
    }

    /// Runs `future` in the calling task. Tasks that a library starts in it run where those of [`Self::spawn`] do.
    pub async fn scope<F: Future>(self, future: F) -> F::Output {
        let mut future = std::pin::pin!(future);
        let runtime = if let Self::On(target) = self { Some(target.handle()) } else { None };
        std::future::poll_fn(|context| {
            let _entered = runtime.as_ref().map(Handle::enter);
            future.as_mut().poll(context)
        })
        .await
    }

    /// Runs work that may block, such as disk reads and fsync, without blocking other tasks. A panic of `work` reaches the caller.
    pub async fn blocking<T, F>(self, work: F) -> T
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        match self {
            Self::Inline => {
                let pauses = simulation::current().map_or_default(|world| world.blocking_pauses());
                self.pause(pauses.before).await;
                let value = work();
                self.pause(pauses.after).await;
                value
            }
            Self::Threads | Self::On(_) => {
                let (sender, result) = oneshot::channel();
                blocking::start(Box::new(move || {
                    let result = catch_unwind(AssertUnwindSafe(work));
                    Box::new(move || drop(sender.send(result)))
                }));
                finish_blocking(result).await
            }
        }
    }

    /// Like [`Self::blocking`], but a [`direct`] task may go on in the thread that did the work.
    pub async fn blocking_direct<T, F>(self, work: F) -> T
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        if matches!(self, Self::Inline) {
            return self.blocking(work).await;
        }
        let (sender, result) = oneshot::channel();
        blocking::start(Box::new(move || {
            let result = catch_unwind(AssertUnwindSafe(work));
            // The tasks that go on here may take long, so this is part of the job.
            direct::after_blocking(|| drop(sender.send(result)));
            Box::new(|| {})
        }));
        finish_blocking(result).await
    }

    /// Runs work whose time grows with its input, where the caller cannot wait for [`Self::blocking`]. If the input is large,
    /// another thread takes over this one's sockets, timers and other tasks.
    pub fn in_place<T>(self, input_bytes: usize, work: impl FnOnce() -> T) -> T {
        let has_threads = || Handle::try_current().is_ok_and(|own| own.runtime_flavor() == RuntimeFlavor::MultiThread);
        if input_bytes <= Self::LARGE_INPUT_BYTES || matches!(self, Self::Inline) || !has_threads() {
            return work();
        }
        direct::end_run();
        #[expect(clippy::disallowed_methods, reason = "this is the seam")]
        tokio::task::block_in_place(work)
    }

    async fn pause(self, duration: Duration) {
        if !duration.is_zero() {
            self.sleep(duration).await;
        }
    }

    #[expect(clippy::disallowed_methods, reason = "this is the seam")]
    pub async fn sleep(self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    /// `None` when `future` is not ready after `duration`.
    #[expect(clippy::disallowed_methods, reason = "this is the seam")]
    pub async fn timeout<F: Future>(self, duration: Duration, future: F) -> Option<F::Output> {
        tokio::time::timeout(duration, future).await.ok()
    }
}

impl Target {
    pub fn of(runtime: &Runtime) -> &'static Self {
        Box::leak(Box::new(Self(RwLock::new(runtime.handle().clone()))))
    }

    /// Lets go of a runtime that has ended, because its file descriptors and memory live as long as its last handle. Tasks that
    /// are spawned later are still cancelled at once.
    pub fn release(&self) {
        static ENDED: LazyLock<Handle> = LazyLock::new(|| {
            let runtime = Builder::new_current_thread().build().expect("a runtime without I/O opens nothing");
            let handle = runtime.handle().clone();
            runtime.shutdown_background();
            handle
        });
        let released = std::mem::replace(&mut *self.0.write(), ENDED.clone());
        drop(released);
    }

    /// Returns a clone, because spawning may drop a future that spawns again, and so must not hold the lock.
    fn handle(&self) -> Handle {
        self.0.read().clone()
    }
}

async fn finish_blocking<T>(result: oneshot::Receiver<std::thread::Result<T>>) -> T {
    match result.await {
        Ok(result) => result.unwrap_or_else(|panic| resume_unwind(panic)),
        // The runtime is shutting down and will not poll this task again.
        Err(_) => std::future::pending().await,
    }
}

//! Direct tasks: while no task waits for a thread, one that is woken runs next on the thread that woke it. A lone request
//! passes a dozen tasks, and tokio would wake a second thread whenever two of them are ready at once. That thread seldom finds
//! work, but waking it takes longer than most of these tasks run. Under load, tokio schedules them like any other.
//!
//! Each direct task has a *host*, an ordinary task that polls it when nobody else does, and that has its result. A *run* is
//! the series of polls that one host, or the end of one blocking call, sets off.
//!
//! Invariants:
//! 1. A woken task is in the queue of exactly one run, or its host is woken.
//! 2. A run ends after [`POLLS_MAX`] polls, and hands the rest of its queue to their hosts.
//! 3. A run has only tasks of one runtime, so threads for consensus never run a command.
//! 4. No other thread can take a task from a run's queue. So a task calls [`before_long_work`] before it runs a kind's code.
//! 5. A task that blocks in a run also holds up the host of that run. So a task calls [`leave_runs`] before it awaits users' code.

use std::any::Any;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::{self, Handle, RuntimeFlavor};
use tokio::sync::oneshot;
use tokio::task::coop;

/// Limit on the polls of a run, during which its thread does not look at sockets and timers. A lone write needs about ten.
const POLLS_MAX: usize = 32;
/// Limit on the queue of a run. More tasks than this are worth another thread.
const QUEUE_MAX: usize = 6;

/// Number of direct tasks in this process whose hosts wait for a thread.
static WAITING: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static RUN: RefCell<Run> = const { RefCell::new(Run { runtime: None, queue: VecDeque::new(), is_left: false }) };
}

struct Run {
    /// `None` between runs.
    runtime: Option<runtime::Id>,
    queue: VecDeque<Arc<Task>>,
    /// True if the task that is being polled has called [`leave_runs`].
    is_left: bool,
}

struct Task {
    runtime: runtime::Id,
    state: Mutex<State>,
    /// Locked during a poll, so that a host that is dropped waits for its end.
    future: Mutex<Option<BoxFuture<'static, ()>>>,
}

struct State {
    phase: Phase,
    host: Waker,
    /// False if only the host may poll the task, and outside any run.
    joins_runs: bool,
}

enum Phase {
    Asleep,
    /// In the queue of a run.
    Queued,
    /// Its host is woken.
    Waiting(Counted),
    Running {
        is_woken: bool,
    },
    Ended(Option<Box<dyn Any + Send>>),
}

struct Host(Arc<Task>);

/// Adds one to [`WAITING`] for as long as it lives.
struct Counted;

/// Makes `future` a direct task. The result must be spawned as a task of its own.
pub fn task<F>(future: F) -> impl Future<Output = F::Output> + Send + 'static
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    let (sender, result) = oneshot::channel();
    let future = Box::pin(future.map(|output| drop(sender.send(output))));
    let counted = Counted::new();
    async move {
        host(future, counted).await;
        result.await.expect("a future that has ended has sent its output")
    }
}

/// Lets the tasks that are ready run first. Unlike tokio's `yield_now`, it costs nothing if there are none.
pub async fn let_others_go_first() {
    match queued() {
        Some(queued) if is_idle() => {
            if queued > 0 {
                go_to_the_back().await;
            }
        }
        _ => tokio::task::yield_now().await,
    }
}

/// Makes sure that no task waits in this thread's run for the work that follows.
pub async fn before_long_work() {
    if queued().is_some_and(|queued| queued > 0) {
        go_to_the_back().await;
        if queued().is_some_and(|queued| queued > 0) {
            hand_queue_to_hosts();
            // A worker keeps the task that it woke last in a slot from which no other can take it. This one takes that slot.
            #[expect(clippy::disallowed_methods, reason = "this is the seam")]
            drop(Handle::current().spawn(async {}));
        }
    }
}

/// Leaves the scheduling of the calling task to tokio for the rest of its life, so that it may use `block_in_place`. It still counts
/// among the tasks that wait for a thread.
pub async fn leave_runs() {
    // The caller may poll this again before its task has yielded.
    while queued().is_some() {
        RUN.with_borrow_mut(|run| run.is_left = true);
        go_to_the_back().await;
    }
}

/// Ends this thread's run early, for a task that is about to block and cannot yield first.
pub(super) fn end_run() {
    RUN.with_borrow_mut(|run| run.runtime = None);
    hand_queue_to_hosts();
}

/// Calls `wake` on a thread for blocking work, and runs the direct tasks that it wakes.
pub(super) fn after_blocking(wake: impl FnOnce()) {
    let runtime = Handle::current();
    // This gives the tasks a budget, as on a worker, so that they yield.
    runtime.block_on(async { run(runtime.id(), wake) });
}

async fn host(future: BoxFuture<'static, ()>, counted: Counted) {
    let runtime = Handle::current();
    // A runtime of one thread has no other to wake, and its tasks must stay on that thread.
    if runtime.runtime_flavor() == RuntimeFlavor::CurrentThread {
        drop(counted);
        return future.await;
    }
    let state = Mutex::new(State { phase: Phase::Waiting(counted), host: Waker::noop().clone(), joins_runs: true });
    Host(Arc::new(Task { runtime: runtime.id(), state, future: Mutex::new(Some(future)) })).await;
}

/// The number of direct tasks in this process that wait for a thread.
pub(super) fn waiting() -> usize {
    WAITING.load(Ordering::Relaxed)
}

fn is_idle() -> bool {
    waiting() == 0
}

/// The length of the queue, if this thread is in a run.
fn queued() -> Option<usize> {
    RUN.with_borrow(|run| run.runtime.map(|_| run.queue.len()))
}

async fn go_to_the_back() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Calls `first`, and then polls the tasks that are woken from there.
fn run(runtime: runtime::Id, first: impl FnOnce()) {
    RUN.with_borrow_mut(|run| run.runtime = Some(runtime));
    first();
    for _ in 1..POLLS_MAX {
        // Without a budget, a task would only yield again.
        let next = coop::has_budget_remaining().then(next_in_queue).flatten();
        let Some(task) = next else { break };
        if task.begin() {
            task.poll();
        }
    }
    end_run();
}

fn next_in_queue() -> Option<Arc<Task>> {
    RUN.with_borrow_mut(|run| run.queue.pop_front())
}

fn hand_queue_to_hosts() {
    while let Some(task) = next_in_queue() {
        let mut state = task.state.lock();
        if matches!(state.phase, Phase::Queued) {
            let host = state.leave_to_host();
            drop(state);
            host.wake();
        }
    }
}

impl State {
    /// Returns the waker to call once the lock is released.
    fn leave_to_host(&mut self) -> Waker {
        self.phase = Phase::Waiting(Counted::new());
        self.host.clone()
    }
}

impl Task {
    /// False if the host was dropped while the task was queued.
    fn begin(&self) -> bool {
        let mut state = self.state.lock();
        let is_queued = matches!(state.phase, Phase::Queued);
        if is_queued {
            state.phase = Phase::Running { is_woken: false };
        }
        is_queued
    }

    /// Polls a task that is `Running`. A panic is kept for its own host, because the run may be another task's.
    fn poll(self: &Arc<Self>) {
        let waker = Waker::from(self.clone());
        let polled = catch_unwind(AssertUnwindSafe(|| {
            let mut slot = self.future.lock();
            let polled = slot.as_mut().map(|future| future.as_mut().poll(&mut Context::from_waker(&waker)));
            if polled == Some(Poll::Ready(())) {
                *slot = None;
            }
            slot.is_some()
        }));
        let mut state = self.state.lock();
        state.joins_runs &= !RUN.with_borrow_mut(|run| mem::take(&mut run.is_left));
        let Phase::Running { is_woken } = state.phase else { return };
        let host = match polled {
            Ok(true) if is_woken => self.schedule(&mut state),
            Ok(true) => {
                state.phase = Phase::Asleep;
                None
            }
            ended => {
                state.phase = Phase::Ended(ended.err());
                Some(state.host.clone())
            }
        };
        drop(state);
        host.into_iter().for_each(Waker::wake);
    }

    /// Queues the task in this thread's run, or else returns the waker of its host.
    fn schedule(self: &Arc<Self>, state: &mut State) -> Option<Waker> {
        let queue = |run: &RefCell<Run>| {
            let mut run = run.borrow_mut();
            let has_room = run.runtime == Some(self.runtime) && run.queue.len() < QUEUE_MAX && is_idle();
            if has_room {
                run.queue.push_back(self.clone());
            }
            has_room
        };
        // A thread that ends may wake tasks after its locals are gone.
        if state.joins_runs && RUN.try_with(queue) == Ok(true) {
            state.phase = Phase::Queued;
            return None;
        }
        Some(state.leave_to_host())
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut state = self.state.lock();
        let host = match &mut state.phase {
            Phase::Asleep => self.schedule(&mut state),
            Phase::Running { is_woken } => {
                *is_woken = true;
                None
            }
            Phase::Queued | Phase::Waiting(_) | Phase::Ended(_) => None,
        };
        drop(state);
        host.into_iter().for_each(Waker::wake);
    }
}

impl Future for Host {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let task = &self.0;
        let mut state = task.state.lock();
        state.host.clone_from(context.waker());
        if matches!(state.phase, Phase::Waiting(_)) {
            state.phase = Phase::Running { is_woken: false };
            let joins_runs = state.joins_runs;
            drop(state);
            if joins_runs {
                run(task.runtime, || task.poll());
            } else {
                task.poll();
            }
            state = task.state.lock();
        }
        let Phase::Ended(panic) = &mut state.phase else { return Poll::Pending };
        let panic = panic.take();
        drop(state);
        panic.map_or(Poll::Ready(()), |panic| resume_unwind(panic))
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.0.state.lock().phase = Phase::Ended(None);
        let future = self.0.future.lock().take();
        drop(future);
    }
}

impl Counted {
    fn new() -> Self {
        WAITING.fetch_add(1, Ordering::Relaxed);
        Self
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        WAITING.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests;

//! openraft's runtime: tokio's tasks and timers, channels that are cheap for many small groups, and a clock that includes
//! suspended time. Its functions are static, so a type selects between the system and a simulation.

mod queue;
mod watch;

use std::fmt;
use std::future::Future;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::time::Duration;

use openraft::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::{TokioMutex, TokioOneshot};

use berth_shared::seam::clock::{BootInstant, system_now};
use berth_shared::seam::{direct, simulation};

/// Traits that [`super::Types`] requires of a runtime.
pub trait Runtime: AsyncRuntime + Copy + Default + Ord + Send + Sync + fmt::Debug {}
impl<T: AsyncRuntime + Copy + Default + Ord + Send + Sync + fmt::Debug> Runtime for T {}

/// Source of a runtime's time and randomness.
pub trait Source:
    Copy + Default + Ord + Send + Sync + fmt::Debug + Unpin + std::panic::UnwindSafe + std::panic::RefUnwindSafe + 'static
{
    type Rng: rand::Rng;
    fn now() -> BootInstant;
    fn rng() -> Self::Rng;
}

/// CLOCK_BOOTTIME and the thread's random generator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct System;

/// Clock and seed of the simulation that the thread is in. Outside of one, as in unit tests: tokio's clock, which they pause,
/// and generators with consecutive seeds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Simulated;

pub type SystemRuntime = TokioRuntime<System>;
pub type SimulatedRuntime = TokioRuntime<Simulated>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TokioRuntime<S>(std::marker::PhantomData<S>);

/// An instant of the runtime's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant<S>(BootInstant, std::marker::PhantomData<S>);

impl Source for System {
    type Rng = rand::rngs::ThreadRng;

    fn now() -> BootInstant {
        system_now()
    }

    #[expect(clippy::disallowed_methods, reason = "this is openraft's side of the seam")]
    fn rng() -> Self::Rng {
        rand::rng()
    }
}

thread_local! {
    /// Origin of the paused clock: its first reading on this thread.
    static PAUSED_START: tokio::time::Instant = tokio_now();
    static DRAWS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

#[expect(clippy::disallowed_methods, reason = "this is openraft's side of the seam")]
fn tokio_now() -> tokio::time::Instant {
    tokio::time::Instant::now()
}

impl Source for Simulated {
    type Rng = rand::rngs::StdRng;

    fn now() -> BootInstant {
        if let Some(world) = simulation::current() {
            return world.now();
        }
        let elapsed = PAUSED_START.with(|start| tokio_now().saturating_duration_since(*start));
        BootInstant(1_000_000_000_000 + elapsed.as_nanos() as u64)
    }

    fn rng() -> Self::Rng {
        if let Some(world) = simulation::current() {
            return rand::SeedableRng::seed_from_u64(world.next_u64());
        }
        let draw = DRAWS.with(|draws| draws.replace(draws.get() + 1));
        rand::SeedableRng::seed_from_u64(draw)
    }
}

impl<S: Source> AsyncRuntime for TokioRuntime<S> {
    type JoinError = tokio::task::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = tokio::task::JoinHandle<T>;
    type Sleep = tokio::time::Sleep;
    type Instant = Instant<S>;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    type ThreadLocalRng = S::Rng;
    type Mpsc = queue::Queue;
    type Watch = watch::Watch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    #[expect(clippy::disallowed_methods, reason = "this is openraft's side of the seam")]
    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        tokio::spawn(direct::task(future))
    }

    #[expect(clippy::disallowed_methods, reason = "this is openraft's side of the seam")]
    fn sleep(duration: Duration) -> Self::Sleep {
        tokio::time::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        Self::sleep(deadline.0.since(S::now()))
    }

    #[expect(clippy::disallowed_methods, reason = "this is openraft's side of the seam")]
    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        tokio::time::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
        Self::timeout(deadline.0.since(S::now()), future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        join_error.is_panic()
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        S::rng()
    }

    fn new(_threads: usize) -> Self {
        Self::default()
    }

    /// Only openraft's own test suite calls this.
    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        #[expect(clippy::expect_used, reason = "a test without a runtime cannot go on")]
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a tokio runtime");
        runtime.block_on(future)
    }
}

impl<S: Source> openraft::Instant for Instant<S> {
    fn now() -> Self {
        Self(S::now(), std::marker::PhantomData)
    }

    fn checked_add(&self, duration: Duration) -> Option<Self> {
        Some(Self(BootInstant(self.0.0.checked_add(duration.as_nanos().try_into().ok()?)?), self.1))
    }

    fn checked_sub(&self, duration: Duration) -> Option<Self> {
        Some(Self(BootInstant(self.0.0.checked_sub(duration.as_nanos().try_into().ok()?)?), self.1))
    }
}

impl<S> Add<Duration> for Instant<S> {
    type Output = Self;
    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration, self.1)
    }
}

impl<S> AddAssign<Duration> for Instant<S> {
    fn add_assign(&mut self, duration: Duration) {
        self.0 = self.0 + duration;
    }
}

impl<S> Sub<Duration> for Instant<S> {
    type Output = Self;
    fn sub(self, duration: Duration) -> Self {
        Self(self.0 - duration, self.1)
    }
}

impl<S> Sub<Self> for Instant<S> {
    type Output = Duration;
    fn sub(self, earlier: Self) -> Duration {
        self.0.since(earlier.0)
    }
}

impl<S> SubAssign<Duration> for Instant<S> {
    fn sub_assign(&mut self, duration: Duration) {
        self.0 = self.0 - duration;
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Poll, Wake};

    use super::*;

    /// Polls futures by hand, and counts its wake-ups.
    pub(super) struct Task(AtomicUsize);

    impl Task {
        pub(super) fn new() -> Arc<Self> {
            Arc::new(Self(AtomicUsize::new(0)))
        }

        pub(super) fn poll<F: Future>(self: &Arc<Self>, future: F) -> Poll<F::Output> {
            pin!(future).poll(&mut Context::from_waker(&self.clone().into()))
        }

        pub(super) fn woken(&self) -> usize {
            self.0.load(Ordering::Relaxed)
        }
    }

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_channels_pass_the_librarys_own_tests() {
        let spawner = berth_shared::seam::Seams::simulated(1).spawner;
        // Not `timeout`, which polls once more when the time is up, and would hide the lost wake-up.
        tokio::select! {
            biased;
            () = spawner.sleep(Duration::from_mins(1)) => panic!("a receiver or sender was not woken"),
            () = channel_suite() => {}
        }
    }

    async fn channel_suite() {
        type Suite = openraft_rt::testing::Suite<SimulatedRuntime>;
        Suite::test_mpsc_recv_empty().await;
        Suite::test_mpsc_recv_channel_closed().await;
        Suite::test_mpsc_weak_sender_wont_prevent_channel_close().await;
        Suite::test_mpsc_weak_sender_upgrade().await;
        Suite::test_mpsc_send().await;
        Suite::test_mpsc_send_to_closed_channel().await;
        Suite::test_mpsc_backpressure().await;
        Suite::test_watch_init_value().await;
        Suite::test_watch_overwrite_init_value().await;
        Suite::test_watch_send_error_no_receiver().await;
        Suite::test_watch_send_if_modified().await;
        Suite::test_watch_wait_until_ge().await;
        Suite::test_watch_wait_until().await;
        Suite::test_watch_changed_marks_as_seen().await;
        Suite::test_watch_borrow_and_update_marks_seen().await;
        Suite::test_watch_changed_returns_immediately_when_unseen().await;
        Suite::test_watch_changed_reports_final_value_before_close().await;
        Suite::test_watch_multiple_borrow_then_changed().await;
        Suite::test_watch_wait_loop_pattern().await;
        Suite::test_watch_multiple_receivers().await;
        Suite::test_watch_subscribe().await;
        Suite::test_watch_send_if_different().await;
        Suite::test_watch_send_if_greater().await;
    }
}

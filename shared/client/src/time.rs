//! Time, randomness and tasks of the client. It does not use the seams of the servers, to keep their dependencies out of programs that
//! use the client; tests pause tokio's time.
#![expect(clippy::disallowed_methods, reason = "this is the seam")]

use std::future::Future;
use std::pin::Pin;
use std::time::{Duration, SystemTime};

use rand::Rng;
use tokio::task::AbortHandle;
use tokio::time::Instant;

/// A background task, which is cancelled when this is dropped.
#[derive(Debug)]
pub(crate) struct Task(AbortHandle);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

pub(crate) fn spawn(work: Pin<Box<dyn Future<Output = ()> + Send>>) -> Task {
    Task(tokio::spawn(work).abort_handle())
}

/// Starts a task that ends by itself.
pub(crate) fn detach(work: Pin<Box<dyn Future<Output = ()> + Send>>) {
    tokio::spawn(work);
}

pub(crate) fn now() -> Instant {
    Instant::now()
}

pub(crate) fn wall() -> SystemTime {
    SystemTime::now()
}

pub(crate) async fn sleep(time: Duration) {
    tokio::time::sleep(time).await;
}

/// `None` when the time is over first.
pub(crate) async fn timeout<T>(time: Duration, future: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(time, future).await.ok()
}

/// From the thread's cryptographically secure generator.
pub(crate) fn random() -> u64 {
    rand::rng().next_u64()
}

/// Orders two times of the feed. They are in UTC, but their fractions of a second have any number of digits.
pub(crate) fn compare(one: &str, other: &str) -> std::cmp::Ordering {
    seconds_and_fraction(one).cmp(&seconds_and_fraction(other))
}

fn seconds_and_fraction(time: &str) -> (&str, &str) {
    let time = time.trim_end_matches('Z');
    let (seconds, fraction) = time.split_once('.').unwrap_or((time, ""));
    (seconds, fraction.trim_end_matches('0'))
}

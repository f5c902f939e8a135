//! Limits the concurrent requests of a sort that buffers much, such as queries, and lets a bounded number wait in order.

use std::time::Duration;

use berth_shared::seam::Spawner;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Limit on the requests that wait at one turnstile. They hold no body and no permit for requests in flight.
pub(crate) const WAITING_MAX: usize = 1024;

#[derive(Debug)]
pub(crate) struct Turnstile {
    running: Semaphore,
    waiting: Semaphore,
}

impl Turnstile {
    pub(crate) fn new(running_max: usize) -> Self {
        Self { running: Semaphore::new(running_max), waiting: Semaphore::new(WAITING_MAX) }
    }

    /// Waits for a turn. `None` if too many wait already, or `patience` ends first.
    pub(crate) async fn enter(&self, spawner: Spawner, patience: Duration) -> Option<SemaphorePermit<'_>> {
        if let Ok(turn) = self.running.try_acquire() {
            return Some(turn);
        }
        let _place = self.waiting.try_acquire().ok()?;
        spawner.timeout(patience, self.running.acquire()).await?.ok()
    }
}

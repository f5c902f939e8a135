//! Limits the requests that a client has in flight, so that any number of calls needs only so many connections.

use std::pin::pin;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use crate::time;

/// As many as a gateway takes for one entity.
const IN_FLIGHT_MAX: usize = 256;
const WAITING_MAX: usize = 512;

#[derive(Debug)]
pub(crate) struct Queues {
    pub(crate) prompt: Queue,
    /// For calls with `until`, which must not hold up the commands that they wait for.
    pub(crate) waiting: Queue,
}

#[derive(Debug)]
pub(crate) struct Queue {
    places: Semaphore,
    /// The last time that a call of this queue got its final answer.
    answered: Mutex<Option<Instant>>,
}

impl Default for Queues {
    fn default() -> Self {
        let queue = |places| Queue { places: Semaphore::new(places), answered: Mutex::default() };
        Self { prompt: queue(IN_FLIGHT_MAX), waiting: queue(WAITING_MAX) }
    }
}

impl Queue {
    /// Waits for a place, or returns `None` at the deadline. Unless that `is_fixed`, it is postponed by the time in which earlier
    /// calls were being answered. So a long queue finishes, and an outage still ends all its calls in time.
    pub(crate) async fn enter(&self, deadline: &mut Instant, is_fixed: bool) -> Option<SemaphorePermit<'_>> {
        if let Ok(place) = self.places.try_acquire() {
            return Some(place);
        }
        let (began, original) = (time::now(), *deadline);
        let mut acquiring = pin!(self.places.acquire());
        loop {
            let place = time::timeout(deadline.saturating_duration_since(time::now()), &mut acquiring).await;
            if let Some(answered) = self.answered.lock().filter(|_| !is_fixed) {
                *deadline = original + answered.saturating_duration_since(began);
            }
            if time::now() >= *deadline {
                return None;
            }
            if let Some(place) = place {
                return place.ok();
            }
        }
    }

    pub(crate) fn note_answer(&self) {
        *self.answered.lock() = Some(time::now());
    }
}

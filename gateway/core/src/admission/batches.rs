//! Limits on batches. One connection with a batch weighs as much as a hundred with single requests, so without these limits, a few
//! clients would take all permits of the gateway.
//!
//! A batch holds none of those permits itself, because batches that did could keep each other's items out.

use std::sync::Arc;

use tokio::sync::{Semaphore, SemaphorePermit};

/// Cheap to clone; clones share the counts.
#[derive(Clone, Debug)]
pub(crate) struct Batches {
    /// One for each batch that is being read or served. A body may be twice as large as that of a command.
    places: Arc<Semaphore>,
    /// One for each running item. Half of the gateway's permits stay free for single requests.
    turns: Arc<Semaphore>,
}

impl Batches {
    pub(super) fn new(in_flight_max: usize) -> Self {
        let share = |divisor| Arc::new(Semaphore::new(in_flight_max.div_ceil(divisor)));
        Self { places: share(4), turns: share(2) }
    }

    /// Admits a batch, before its body is read.
    pub(crate) fn enter(&self) -> Option<SemaphorePermit<'_>> {
        self.places.try_acquire().ok()
    }

    /// A turn for an item, if one is free.
    pub(crate) fn try_turn(&self) -> Option<SemaphorePermit<'_>> {
        self.turns.try_acquire().ok()
    }

    /// Waits for a turn, behind the items that have asked earlier.
    pub(crate) async fn take_turn(&self) -> Option<SemaphorePermit<'_>> {
        self.turns.acquire().await.ok()
    }
}

//! The earliest expiry that any entity of a test has had. Before that time, no step needs to look through all entities for one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::Timestamp;

/// All runners of a scenario or a world share one.
#[derive(Clone, Debug)]
pub(super) struct FirstExpiry {
    micros: Arc<AtomicU64>,
}

impl FirstExpiry {
    pub(super) fn note(&self, expiry: Option<Timestamp>) {
        if let Some(at) = expiry {
            self.micros.fetch_min(at.as_micros(), Ordering::Relaxed);
        }
    }

    pub(super) fn has_come(&self, now: Timestamp) -> bool {
        self.micros.load(Ordering::Relaxed) <= now.as_micros()
    }
}

impl Default for FirstExpiry {
    fn default() -> Self {
        Self { micros: Arc::new(AtomicU64::new(u64::MAX)) }
    }
}

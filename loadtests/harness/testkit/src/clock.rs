//! A wall clock that a test can set wrong.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use berth_shared::seam::{BootInstant, Clock, Seams};

#[derive(Debug)]
pub struct SteppedClock {
    right: Arc<dyn Clock>,
    offset_seconds: AtomicI64,
}

impl SteppedClock {
    pub fn new(seams: &Seams) -> Arc<Self> {
        Arc::new(Self { right: seams.clock.clone(), offset_seconds: AtomicI64::new(0) })
    }

    pub fn set(&self, offset_seconds: i64) {
        self.offset_seconds.store(offset_seconds, Ordering::Relaxed);
    }
}

impl Clock for SteppedClock {
    fn now(&self) -> BootInstant {
        self.right.now()
    }

    fn wall_micros(&self) -> u64 {
        self.right.wall_micros().saturating_add_signed(self.offset_seconds.load(Ordering::Relaxed) * 1_000_000)
    }
}

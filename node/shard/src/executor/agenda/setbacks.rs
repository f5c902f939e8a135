//! Remembers that timers have failed or messages were dropped on this replica, because the agenda keeps no trace of
//! either. The node makes findings of it. Nothing here is stored.

use parking_lot::Mutex;

use berth_shared::seam::BootInstant;

#[derive(Debug, Default)]
pub struct Setbacks {
    pub failed_timers: Latest,
    pub dropped_messages: Latest,
}

/// The time of the latest setback, and the kind of its entity.
#[derive(Debug, Default)]
pub struct Latest(Mutex<Option<(BootInstant, String)>>);

impl Latest {
    pub fn get(&self) -> Option<(BootInstant, String)> {
        self.0.lock().clone()
    }

    pub(in crate::executor) fn note(&self, kind: &str, now: BootInstant) {
        *self.0.lock() = Some((now, kind.to_owned()));
    }
}

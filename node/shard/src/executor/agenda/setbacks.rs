//! Remembers that timers have failed or are held back, or that results were dropped on this replica, because the agenda
//! keeps no trace of that. The node makes findings of it. Nothing here is stored.

use std::collections::VecDeque;

use parking_lot::Mutex;

use berth_shared::key::EntityKey;
use berth_shared::seam::BootInstant;

/// A timer that is not held back again within this time after its next try has run.
const TRY_MICROS_MAX: u64 = 2_000_000;
/// Limit on the entities with dropped results that one replica remembers.
const CALLERS_MAX: usize = 16;

#[derive(Debug, Default)]
pub struct Setbacks {
    pub failed_timers: Latest,
    pub dropped_results: Callers,
    pub held_timer: HeldTimer,
    /// A timer that is due again as soon as it has rung must wait a moment. This is the earliest time that such a timer has asked
    /// for, until the node takes it.
    pub overdue_micros: Mutex<Option<u64>>,
    /// Names the first timer or postponed message that has failed, until the node takes it.
    pub failed_due: Mutex<Option<String>>,
}

/// The last entities whose calls have lost their results, each with the time, the latest first.
#[derive(Debug, Default)]
pub struct Callers(Mutex<VecDeque<(BootInstant, String)>>);

impl Callers {
    pub fn get(&self) -> Vec<(BootInstant, String)> {
        self.0.lock().iter().cloned().collect()
    }

    pub(super) fn note(&self, entity: &str, now: BootInstant) {
        let mut callers = self.0.lock();
        callers.retain(|(_, known)| known != entity);
        callers.push_front((now, entity.to_owned()));
        callers.truncate(CALLERS_MAX);
    }
}

/// The first of the timers that back-pressure keeps putting off: since when, its entity, and the time of its next try.
#[derive(Debug, Default)]
pub struct HeldTimer(Mutex<Option<(u64, EntityKey, u64)>>);

impl HeldTimer {
    pub fn get(&self, now_micros: u64) -> Option<(u64, EntityKey)> {
        let (since, entity, next) = self.0.lock().clone()?;
        (now_micros <= next + TRY_MICROS_MAX).then_some((since, entity))
    }

    pub(super) fn note(&self, entity: &EntityKey, now_micros: u64, next_micros: u64) {
        let (since, first) = self.get(now_micros).unwrap_or_else(|| (now_micros, entity.clone()));
        if first == *entity {
            *self.0.lock() = Some((since, first, next_micros));
        }
    }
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

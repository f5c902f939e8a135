//! Passes counts from the code that works to the code that shows them.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::Count;

type Slot = Mutex<Option<Count>>;

/// The latest count of one piece of work, if it has begun. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Meter(Arc<Slot>);

/// The meters of work that comes and goes. Each counts until it is dropped. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Meters(Arc<Mutex<Vec<Weak<Slot>>>>);

impl Meter {
    pub fn get(&self) -> Option<Count> {
        *self.0.lock()
    }

    pub fn set(&self, count: Count) {
        *self.0.lock() = Some(count);
    }

    pub fn advance(&self, by: u64) {
        if let Some(count) = &mut *self.0.lock() {
            count.done += by;
        }
    }

    /// Raises the total, because more work has turned up.
    pub fn expect(&self, more: u64) {
        if let Some(count) = &mut *self.0.lock() {
            count.total = Some(count.total.unwrap_or(count.done) + more);
        }
    }
}

impl Meters {
    pub fn begin(&self) -> Meter {
        let (meter, mut all) = (Meter::default(), self.0.lock());
        all.retain(|meter| meter.strong_count() > 0);
        all.push(Arc::downgrade(&meter.0));
        meter
    }

    pub fn counts(&self) -> Vec<Count> {
        self.0.lock().iter().filter_map(|meter| Meter(meter.upgrade()?).get()).collect()
    }
}

//! Lets a caller that waits on another thread see whether one script runs on and on, or the engine is only busy.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

thread_local! {
    static WATCHED: RefCell<Option<Progress>> = const { RefCell::new(None) };
}

/// Counts the starts and ends of scripts on one thread.
#[derive(Clone, Debug, Default)]
pub struct Progress(Arc<AtomicU64>);

impl Progress {
    /// Counts the scripts that `work` runs.
    pub fn watch<T>(&self, work: impl FnOnce() -> T) -> T {
        WATCHED.set(Some(self.clone()));
        let result = work();
        WATCHED.set(None);
        result
    }

    /// An engine runs each script in here.
    pub fn running<T>(script: impl FnOnce() -> T) -> T {
        let count = || WATCHED.with_borrow(|watched| watched.as_ref().map(|own| own.0.fetch_add(1, Ordering::Relaxed)));
        count();
        let result = script();
        count();
        result
    }

    /// The number of the script that is running now.
    pub fn current(&self) -> Option<u64> {
        Some(self.0.load(Ordering::Relaxed)).filter(|count| count % 2 == 1)
    }
}

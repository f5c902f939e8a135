//! Tells a blocking scan whether its request still waits. Dropping a future does not stop the thread that works for it.

use std::sync::{Arc, Weak};

/// Held by a request for as long as it wants the results of its scans.
#[derive(Debug, Default)]
pub(crate) struct Presence(Arc<()>);

/// A scan's view of its request.
#[derive(Clone, Debug)]
pub(crate) struct Caller(Weak<()>);

impl Presence {
    pub(crate) fn caller(&self) -> Caller {
        Caller(Arc::downgrade(&self.0))
    }
}

impl Caller {
    pub(crate) fn has_left(&self) -> bool {
        self.0.strong_count() == 0
    }
}

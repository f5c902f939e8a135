//! Notices reads that outlast a checkpoint. Until they end, the engine reuses none of the pages that were replaced since they began.

use std::sync::{Arc, Weak};

/// Every read holds a token of the time between two checkpoints in which it began.
#[derive(Debug, Default)]
pub(super) struct ReadAges {
    current: Arc<()>,
    earlier: Vec<Weak<()>>,
}

impl ReadAges {
    pub(super) fn begin_read(&self) -> Arc<()> {
        self.current.clone()
    }

    pub(super) fn begin_checkpoint(&mut self) {
        self.earlier.retain(|token| token.strong_count() > 0);
        self.earlier.push(Arc::downgrade(&std::mem::take(&mut self.current)));
    }

    /// True if a read is still open that began before the last checkpoint did.
    pub(super) fn has_long_read(&self) -> bool {
        self.earlier.iter().any(|token| token.strong_count() > 0)
    }
}

//! Passes the outcomes of claims from the executor to a job, which waits for them while it claims stored values.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use berth_node_entity::uniqueness::{Notice, ValueHash};
use berth_shared::key::EntityKey;

/// Bounded by the values of one step of each kind.
#[derive(Debug, Default)]
pub(crate) struct AwaitedClaims(Mutex<BTreeMap<(EntityKey, ValueHash), oneshot::Sender<bool>>>);

impl AwaitedClaims {
    /// Resolves to whether the entity's next outcome for this value is a grant.
    pub(crate) fn outcome(&self, key: &EntityKey, value: ValueHash) -> oneshot::Receiver<bool> {
        let ((sender, outcome), mut awaited) = (oneshot::channel(), self.0.lock());
        awaited.retain(|_, sender| !sender.is_closed());
        awaited.insert((key.clone(), value), sender);
        outcome
    }

    /// The sender of the notice has committed it, so it counts whatever becomes of its record here.
    pub(in crate::executor) fn note(&self, key: &EntityKey, notice: Notice) {
        if let Notice::Outcome { value, is_granted, .. } = notice
            && let Some(sender) = self.0.lock().remove(&(key.clone(), value))
        {
            // The job may have stopped waiting.
            let _ = sender.send(is_granted);
        }
    }
}

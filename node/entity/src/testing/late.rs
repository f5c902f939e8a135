//! The runner's rule for late messages: one that was sent before its receiver was removed is dropped. A node compares times, and a
//! test counts the removals instead, because its clock may stand still.

use crate::family::{self, Life};
use crate::{EntityKey, Message};

use super::runner::Runner;

/// Names a message of a world.
#[derive(Clone, Debug)]
pub(super) struct Origin {
    pub(super) from: EntityKey,
    /// Its place among all messages, in the order of their sending.
    pub(super) serial: usize,
}

/// The removals of one id after which it could be used again.
#[derive(Clone, Debug, Default)]
pub(super) struct Removals {
    pub(super) count: u32,
    /// The message that has caused the last one.
    pub(super) cause: Option<Origin>,
}

impl Runner {
    /// Counts the entity's last event if it has freed the id.
    pub(super) fn count_removal(&mut self) {
        if self.life() == Life::Erased || (self.life() == Life::Deleted && !self.retires_id()) {
            self.removals = Removals { count: self.removals.count + 1, cause: None };
        }
    }

    pub(super) fn retires_id(&self) -> bool {
        family::retires_ids(&self.registry, &*self.kind)
    }

    /// True if a message to this entity is dropped. `counts` has the removals of its lineage when the message was sent.
    pub(super) fn is_late(&self, message: &Message, counts: &[u32], origin: Option<&Origin>) -> bool {
        // Its own condition refuses it, with another code.
        if message.even_if_deleted || (message.if_exists && !self.exists) {
            return false;
        }

        // A sender that has removed the entity itself means its further messages for the next one.
        let follows_cause = |removed: &Self| {
            let both = origin.zip(removed.removals.cause.as_ref()).filter(|_| message.at.is_none());
            both.is_some_and(|(own, cause)| {
                own.from == cause.from && own.serial > cause.serial && own.from.lineage().all(|key| key != removed.key)
            })
        };
        let mut lineage = self.key.lineage().zip(counts);
        lineage.any(|(key, count)| {
            self.family_member(&key).is_some_and(|it| it.removals.count > *count && !follows_cause(it))
        })
    }
}

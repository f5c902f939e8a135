//! The commands of a socket that have started, and whose outcome the client has not been sent. A page shows such a command as an
//! optimistic update, so it would show the effect twice if a state or a result with that effect came first. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_shared::key::EntityKey;
use bytes::BytesMut;

use super::message::Id;
use super::queues::QueueName;
use crate::operations::query::Refresh;

#[derive(Debug, Default)]
pub(super) struct Flights {
    /// By the order of their starts, from 1. The limit on a socket's requests bounds it.
    by_number: BTreeMap<u64, Flight>,
    started: u64,
}

#[derive(Debug)]
pub(super) struct Flight {
    pub(super) id: Id,
    pub(super) entity: Option<EntityKey>,
    /// The root of the family that it may change.
    pub(super) family: Option<EntityKey>,
    pub(super) queue: Option<QueueName>,
    /// The watches that the command settles.
    pub(super) queries: Vec<Id>,
    /// Set once the command has an outcome.
    pub(super) landing: Option<Landing>,
}

/// The message with a command's outcome, while it waits for the results of queries.
#[derive(Debug)]
pub(super) struct Landing {
    /// Without its closing brace.
    pub(super) message: BytesMut,
    /// False if the command goes on to wait with `until`.
    pub(super) is_answer: bool,
    /// The requests for fresh results. Empty unless the command was accepted.
    pub(super) refreshes: Vec<(Id, Arc<Refresh>, u64)>,
    /// True if a frame will say when it has the command's effect.
    pub(super) settles: bool,
    pub(super) is_overdue: bool,
}

impl Flights {
    /// Returns the number of the new flight.
    pub(super) fn start(&mut self, flight: Flight) -> u64 {
        self.started += 1;
        self.by_number.insert(self.started, flight);
        self.started
    }

    /// The number of the latest flight. A message that is taken now has the effect of no later one.
    pub(super) fn latest(&self) -> u64 {
        self.started
    }

    pub(super) fn get_mut(&mut self, number: u64) -> Option<&mut Flight> {
        self.by_number.get_mut(&number)
    }

    /// Returns whether a flight up to the number `latest` holds back a message of the watch `id`, which may be that of `entity`.
    pub(super) fn hold(&self, latest: u64, id: Id, entity: Option<&EntityKey>) -> bool {
        self.by_number.range(..=latest).any(|(_, flight)| match entity {
            Some(entity) => flight.entity.as_ref() == Some(entity),
            None => flight.queries.contains(&id),
        })
    }

    /// Likewise for a frame of the family with this root.
    pub(super) fn hold_frame(&self, latest: u64, root: &EntityKey) -> bool {
        self.by_number.range(..=latest).any(|(_, flight)| flight.family.as_ref() == Some(root))
    }

    /// Takes the first flight whose message need not wait any longer. It does not wait for a query that is no longer `watched`.
    pub(super) fn take_landed(&mut self, watched: impl Fn(Id) -> bool) -> Option<(Id, Landing)> {
        let is_ready = |landing: &Landing| {
            landing.is_overdue
                || landing.refreshes.iter().all(|(id, refresh, asked)| refresh.has_answered(*asked) || !watched(*id))
        };
        let (&number, _) = self.by_number.iter().find(|(_, flight)| flight.landing.as_ref().is_some_and(is_ready))?;
        let flight = self.by_number.remove(&number)?;
        Some((flight.id, flight.landing?))
    }
}

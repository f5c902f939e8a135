//! Target and deadline of a request. Reads that any replica may answer alternate between a replica and the owner. Pure.

use std::time::Duration;

use berth_shared::ids::ShardId;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::message::{Consistency, ReadPosition};
use berth_shared::seam::BootInstant;

use super::verdict::{Attempt, Operation};
use crate::admission::{Class, Sort};

/// Destination of a request.
#[derive(Clone, Copy, Debug)]
pub(super) enum Target<'a> {
    Owner(&'a EntityKey),
    /// A replica and the owner in turns: the owner has what a replica lacks, and a replica may be up while there is no owner.
    /// `start` spreads requests over the replicas.
    Replica {
        key: &'a EntityKey,
        start: u64,
    },
    /// Any node; every attempt selects another one.
    Anyone,
}

/// Time limits of a request, and the load that it puts on a node meanwhile.
#[derive(Clone, Copy, Debug)]
pub(super) struct Time<'a> {
    pub(super) deadline: BootInstant,
    /// End of the long-poll wait, if there is one.
    pub(super) wait_until: Option<BootInstant>,
    /// `None` for a request that passes no gate, such as a long poll, whose latency says nothing about load.
    pub(super) load: Option<Load<'a>>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Load<'a> {
    /// Each attempt fills in the kind and the shard.
    pub(super) class: Class<'a>,
    pub(super) body_bytes: usize,
}

/// The consistency of a read of one entity, over all its attempts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Demand {
    consistency: Consistency,
    /// The shard of the first attempt, to which the position of a session refers.
    shard: Option<ShardId>,
}

impl Demand {
    pub(super) fn new(consistency: Consistency) -> Self {
        Self { consistency, shard: None }
    }

    /// The consistency that an attempt asks of `shard`. If the key has left its shard meanwhile, the session's position says nothing
    /// about the new one, whose replicas all have what the client has seen before the split. After a recovery, that holds only for
    /// replicas of the same incarnation.
    pub(super) fn of_attempt(&mut self, shard: ShardId, attempt: u32) -> Consistency {
        let has_left = *self.shard.get_or_insert(shard) != shard;
        match of_attempt(self.consistency, attempt) {
            Consistency::Session { at_least } if has_left => {
                let recovered = at_least.filter(|seen| seen.incarnation > 0);
                Consistency::Session { at_least: recovered.map(|seen| ReadPosition { index: 0, ..seen }) }
            }
            other => other,
        }
    }
}

impl<'a> Target<'a> {
    pub(super) fn key(self) -> Option<&'a EntityKey> {
        let (Self::Owner(key) | Self::Replica { key, .. }) = self else { return None };
        Some(key)
    }

    /// The destination of a read with this consistency.
    pub(super) fn of_read(key: &'a EntityKey, consistency: Consistency, start: u64) -> Self {
        match consistency {
            Consistency::Linearizable | Consistency::Strict => Self::Owner(key),
            Consistency::Session { .. } | Consistency::Stale => Self::Replica { key, start },
        }
    }
}

impl<'a> Load<'a> {
    pub(super) fn of_read(sort: Sort) -> Self {
        Self { class: Class::new(sort, ""), body_bytes: 0 }
    }

    pub(super) fn of_command(command: &'a str, body: &[u8]) -> Self {
        let class = Class { command, ..Class::new(Sort::Commands, "") };
        Self { class: class.with_body(body.len()), body_bytes: body.len() }
    }
}

impl<'a> Time<'a> {
    pub(super) fn until(deadline: BootInstant) -> Self {
        Self { deadline, wait_until: None, load: Some(Load::of_read(Sort::Reads)) }
    }

    pub(super) fn with(self, load: Load<'a>) -> Self {
        Self { load: Some(load), ..self }
    }

    /// The deadline of an attempt that begins `now`. `attempt_timeout` does not include the long-poll wait.
    pub(super) fn of_attempt(
        self,
        operation: Operation,
        target: Target<'_>,
        now: BootInstant,
        attempt_timeout: Duration,
    ) -> BootInstant {
        let left = self.deadline.since(now);
        let waited = self.wait_until.map_or(Duration::ZERO, |until| until.since(now));
        let longest = match (operation, target) {
            // Another attempt would start from the beginning.
            (Operation::LongRead, _) => return self.deadline,
            // The owner is asked in the time that a replica leaves.
            (_, Target::Replica { .. }) => (left / 2).max(waited),
            _ => left,
        };
        now + longest.min(attempt_timeout + waited)
    }
}

/// Returns whether an attempt goes to a replica, for reads that any replica may answer. Every second one goes to the owner.
pub(super) fn is_at_replica(attempt: u32) -> bool {
    attempt % 2 == 1
}

/// Corrects a replica's refusal. A replica of another version than the owner may not know a kind or an event, so the owner is
/// asked next.
pub(super) fn at_owner_too(attempt: Attempt, target: Target<'_>, number: u32) -> Attempt {
    match (attempt, target) {
        (Attempt::Refused { code: Code::UnknownKind | Code::Internal, .. }, Target::Replica { .. })
            if is_at_replica(number) =>
        {
            Attempt::NotExecuted
        }
        (attempt, _) => attempt,
    }
}

/// The result of an attempt at a node that has too many requests in flight.
pub(super) fn busy(target: Target<'_>) -> Attempt {
    match target {
        Target::Owner(_) => Attempt::NodeBusy,
        // Another node may have room.
        Target::Replica { .. } | Target::Anyone => Attempt::NotExecuted,
    }
}

/// The consistency that an attempt asks for. The owner's linearizable answer satisfies every session, whatever it has applied of
/// which incarnation.
pub(super) fn of_attempt(consistency: Consistency, attempt: u32) -> Consistency {
    match consistency {
        Consistency::Session { .. } if !is_at_replica(attempt) => Consistency::Linearizable,
        other => other,
    }
}

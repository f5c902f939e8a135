//! The work that a command carries because it was done before its decision, away from the executor's task. This is only data;
//! [`super::scripts`] and [`super::family`] compute it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use berth_node_entity::Timestamp;
use berth_node_entity::erased::{self, Kind, State};
use berth_shared::ids::{RequestId, Version};

use super::undecided::Stop;
use super::verdict::{Seen, Timers, Verdict, View};
use crate::state::agenda::Undeletion;

/// The results of the scripts of one command.
pub(super) struct Prepared {
    pub(super) request_id: RequestId,
    /// The kind and the entity on which they rest.
    pub(super) basis: (Arc<dyn Kind>, View),
    /// The relatives on which they rest.
    pub(super) seen: Vec<Seen>,
    /// Set if the entity must be migrated before the command.
    pub(super) migration: Option<Computed>,
    /// `None` if the migration has failed.
    pub(super) own: Option<Computed>,
    pub(super) is_heavy: bool,
    /// True if the decision has run, read or queried relatives.
    pub(super) has_asked: bool,
    /// Its part of the work of its job.
    pub(super) work: Duration,
}

pub(super) struct Computed {
    /// The time that the script has seen. Its record gets a later one.
    pub(super) time_micros: u64,
    pub(super) result: Result<Scripted, Stop>,
    /// Set if the family may query.
    pub(super) place: Option<Place>,
    pub(super) has_queried: bool,
}

/// All that the executor needs from a kind for one decision.
pub(super) struct Scripted {
    pub(super) verdict: Verdict,
    /// For a timer: when its entity is due, and with which command. `None` if the verdict deletes it for its expiry.
    pub(super) due: Option<(Timestamp, erased::Command)>,
    pub(super) timers: Timers,
}

/// The place of a decision among those of its job and family.
#[derive(Clone, Debug)]
pub(super) struct Place {
    pub(super) job: Arc<()>,
    /// The number of decisions before it that change an entity.
    pub(super) changes: usize,
}

/// The state that a replay has computed.
#[derive(Debug)]
pub struct Replayed {
    pub(super) version: Version,
    pub(super) code: u128,
    pub(super) state: State,
    /// The executor starts no other replay of the entity while this exists.
    pub(super) _claim: Arc<()>,
}

/// The return of one entity: of the one that an operator has named, or of a descendant.
#[derive(Debug)]
pub struct Revival {
    pub(super) undeletion: Undeletion,
    /// The version of the entity's own tombstone.
    pub(super) tombstone: Version,
    /// The code for which the state was migrated.
    pub(super) kind: Arc<dyn Kind>,
    pub(super) state: State,
    pub(super) json: Bytes,
    pub(crate) expiry: Option<Timestamp>,
    pub(super) metadata: Bytes,
}

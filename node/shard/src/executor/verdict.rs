//! The input and the result of a decision: the view of an entity, and the verdict on a command. Pure; it imports no other part
//! of the executor.

use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use berth_node_entity::access::FORBIDDEN_DETAIL;
use berth_node_entity::erased::{self, Accepted, Kind, Rejected, State};
use berth_node_entity::family::Life;
use berth_node_entity::uniqueness::WantedChanges;
use berth_node_entity::{Call, Message, Timestamp};
use berth_node_storage::record::{Agenda, EventBody, Outcome, Status, is_tombstone};
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::protocol::access::FORBIDDEN;
use berth_shared::protocol::idempotency_key::TARGETS_KIND;

use crate::state::entities::Resident;

/// An entity as a decision sees it: as applied, or speculatively with the changes in flight.
#[derive(Clone, Debug)]
pub struct View {
    pub version: Version,
    pub deleted: bool,
    /// Where that makes no difference to its kind, an erased entity may count as deleted.
    pub life: Life,
    pub state: State,
    pub json: Option<Bytes>,
    /// False if the history cannot be folded. `state` is then the initial one, and only an erasure may be decided.
    pub is_readable: bool,
}

impl View {
    /// `tombstone` is the entity's life if it is deleted.
    pub(super) fn of(resident: Resident, kind: &dyn Kind, tombstone: Life) -> Self {
        let Resident { version, deleted, state, json, .. } = resident;
        let life = match (version, deleted) {
            (0, _) => Life::Unused,
            (_, true) => tombstone,
            (_, false) => Life::Exists,
        };
        Self {
            version,
            deleted,
            life,
            // No registry has that kind, so its residents lack even the initial state.
            is_readable: state.is_some() || kind.name() == TARGETS_KIND,
            state: state.unwrap_or_else(|| kind.initial()),
            json,
        }
    }

    /// The version alone does not tell, because decisions may have been voided.
    pub(super) fn is_same(&self, other: &Self, kind: &dyn Kind) -> bool {
        let json = |view: &Self| view.json.clone().or_else(|| kind.state_json(&view.state).ok());
        let content = |view: &Self| (kind.version_of(&view.state), json(view));
        (self.version, self.life, self.is_readable) == (other.version, other.life, other.is_readable)
            && (!other.exists() || content(self) == content(other))
    }

    /// True if the entity has a state of its own.
    pub(super) fn exists(&self) -> bool {
        self.version > 0 && !self.deleted && self.is_readable
    }

    /// The entity after a verdict with events. `if_erased` is its life if they erase it.
    pub(super) fn after(version: Version, verdict: &Verdict, if_erased: Life) -> Self {
        let life = match verdict.deleted {
            true if verdict.erases() => if_erased,
            true => Life::Deleted,
            false => Life::Exists,
        };
        let (state, json) = (verdict.state.clone(), verdict.json.clone());
        Self { version, deleted: verdict.deleted, life, state, json, is_readable: true }
    }
}

/// A decision that is not durable yet.
#[derive(Debug)]
pub struct Verdict {
    pub outcome: Outcome,
    pub events: SmallVec<EventBody, 1>,
    /// The state after the events; the unchanged state without events.
    pub state: State,
    /// True if the entity is deleted afterwards.
    pub deleted: bool,
    /// The JSON of `state`. `None` for a refusal, and where no answer has the state of a replicated kind.
    pub json: Option<Bytes>,
    pub messages: Vec<Message>,
    pub calls: Vec<Call>,
    pub(super) wanted: WantedChanges,
    /// The other entities of the family on which the decision rests, or which it changes.
    pub(super) relatives: Vec<Relative>,
    /// The entity whose `decide` has rejected the command, if one has.
    pub(super) refuser: Option<EntityKey>,
    /// The cause, if a removal is refused because a script's guard has failed.
    pub(super) guard_failure: Option<Box<erased::Error>>,
    /// The time at which the entity has expired, if the verdict deletes it for that.
    pub(super) expired_at: Option<Timestamp>,
    /// True if the command is refused because its own entity would become too large.
    pub(super) overfills_entity: bool,
}

impl Verdict {
    /// A verdict without events, messages or calls.
    pub(super) fn new(outcome: Outcome, state: State, deleted: bool) -> Self {
        Self {
            outcome,
            events: SmallVec::new(),
            state,
            deleted,
            json: None,
            messages: Vec::new(),
            calls: Vec::new(),
            wanted: WantedChanges::default(),
            relatives: Vec::new(),
            refuser: None,
            guard_failure: None,
            expired_at: None,
            overfills_entity: false,
        }
    }

    pub(super) fn without_events(view: &View, outcome: Outcome) -> Self {
        Self::new(outcome, view.state.clone(), view.deleted)
    }

    /// `json` is the state after the decision.
    pub(super) fn accepted(view: &View, accepted: Accepted, json: Bytes, is_replicated: bool) -> Self {
        let Accepted { events, reply, state, calls, messages } = accepted;
        let outcome = Outcome { status: Status::Accepted, reply, reason: Bytes::new() };
        let deleted = events.last().map_or(view.deleted, |last| !is_replicated && is_tombstone(&last.event_type));
        Self { events, json: Some(json), calls, messages, ..Self::new(outcome, state, deleted) }
    }

    pub(super) fn erases(&self) -> bool {
        self.events.last().is_some_and(EventBody::is_erasure)
    }

    pub(super) fn rejected(view: &View, Rejected { reason, detail }: Rejected) -> Self {
        Self::refused(view, Status::Rejected, detail, reason)
    }

    pub(super) fn forbidden(view: &View) -> Self {
        Self::refused(view, Status::Rejected, FORBIDDEN_DETAIL, FORBIDDEN)
    }

    /// Refusals do not return the state, so its JSON is not built.
    pub(super) fn refused(view: &View, status: Status, detail: impl Into<Bytes>, reason: &'static str) -> Self {
        Self::without_events(view, Outcome { status, reply: detail.into(), reason: reason.into() })
    }
}

/// A relative as a decision has seen it.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    pub(super) key: EntityKey,
    pub(super) kind: Arc<dyn Kind>,
    pub(super) view: View,
}

#[derive(Debug)]
pub(super) struct Relative {
    pub(super) seen: Seen,
    /// Set if the command changes it. It has events.
    pub(super) change: Option<Verdict>,
    /// Set if a job has computed them.
    pub(super) timers: Option<Timers>,
}

/// An entity that a decision changes.
#[derive(Clone, Copy)]
pub(super) struct Change<'a> {
    pub(super) key: &'a EntityKey,
    pub(super) kind: &'a dyn Kind,
    pub(super) before: &'a View,
    pub(super) verdict: &'a Verdict,
}

impl Change<'_> {
    pub(super) fn removes(&self) -> bool {
        self.verdict.deleted && self.before.life == Life::Exists
    }
}

/// The times of an entity's timer before and after a decision with events.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Timers {
    pub(super) before: Option<Timestamp>,
    pub(super) after: Option<Timestamp>,
    /// Also set for a decision without events.
    pub(super) expiry: Expiries,
}

/// The times at which an entity expires before and after a decision.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Expiries {
    pub(super) before: Option<Timestamp>,
    pub(super) after: Option<Timestamp>,
}

/// The record of one entity, before it is added to a batch.
pub(super) struct PlannedRecord {
    pub(super) verdict: Verdict,
    /// The version that the verdict's events follow.
    pub(super) base_version: Version,
    /// Set if the entity begins above a floor: the event that leads to `base_version`.
    pub(super) opening: Option<EventBody>,
    pub(super) time_micros: u64,
    pub(super) agenda: Option<Box<Agenda>>,
}

impl PlannedRecord {
    /// The entity's version after this record.
    pub(super) fn version(&self) -> Version {
        self.base_version + self.verdict.events.len() as Version
    }

    pub(super) fn changes(&self) -> bool {
        !self.verdict.events.is_empty()
    }
}

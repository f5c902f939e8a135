//! The stages of an entity's life, and the rules for deleting it and for using its id again. Pure.

use bytes::Bytes;

use berth_types::event::{EventBody, is_tombstone};

use crate::Registry;
use crate::access::{RETIRED, RETIRED_DETAIL};
use crate::erased::{Accepted, Error, Kind, Rejected, STATE, STATE_BYTES_MAX, check_size};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Life {
    /// The id has never had an event.
    Unused,
    Exists,
    Deleted,
    /// The entity is erased, but some of its descendants may not be yet.
    Sweeping,
    /// Nothing is left of the entity or its descendants, so the id may be used again.
    Erased,
}

/// True if no deleted id of the kind can be used again until it is erased or forgotten. A deleted entity's history continues,
/// so in a family, new members would read its old events.
pub fn retires_ids(registry: &Registry, kind: &dyn Kind) -> bool {
    kind.name().contains('.')
        || registry.serves_children(kind.name())
        || kind.access().is_some_and(|access| access.retires_ids())
}

/// The rejection for a command to an id that its kind retires. Stored descendants of removed kinds retire an id too, but only a
/// shard knows of those.
pub fn retired(registry: &Registry, kind: &dyn Kind, life: Life) -> Option<Rejected> {
    (life == Life::Deleted && retires_ids(registry, kind)).then(retirement)
}

pub fn retirement() -> Rejected {
    Rejected { reason: RETIRED, detail: RETIRED_DETAIL.to_owned() }
}

/// The rejection for an end user whom the rules allowed a command until its entity expired. Unless the id is retired, a
/// server's command would create the entity again, which this user may not.
pub fn too_late() -> Rejected {
    let detail = "the entity has expired, and this caller cannot use its id again";
    Rejected { reason: RETIRED, detail: detail.to_owned() }
}

/// Like [`retired`], for a kind without parent or children.
pub fn retired_alone(kind: &dyn Kind, life: Life) -> Option<Rejected> {
    let is_retired = life == Life::Deleted && kind.access().is_some_and(|access| access.retires_ids());
    is_retired.then(retirement)
}

/// Completes a decision on an entity that had this life, and returns the JSON of the state after it. `json` is that of the state
/// before, if the caller has it. Fails if the state is too large.
pub fn settle(kind: &dyn Kind, life: Life, accepted: &mut Accepted, json: Option<Bytes>) -> Result<Bytes, Error> {
    // The archive and mirrors may still have the data of a forgotten entity.
    let erases = || accepted.events.first().is_some_and(EventBody::is_erasure);
    let may_erase_forgotten = life == Life::Unused && erases() && kind.forget_after().is_some();
    if !kind.is_replicated() && !may_erase_forgotten {
        drop_idle_tombstone(life, accepted);
    }
    let json = match json {
        Some(json) if accepted.events.is_empty() => json,
        _ => kind.state_json(&accepted.state)?,
    };
    check_size(kind.name(), STATE, json.len(), STATE_BYTES_MAX)?;
    if !accepted.events.is_empty() {
        kind.weigh(&mut accepted.state, Some(json.len()));
    }
    Ok(json)
}

/// If there is nothing to delete, nothing is written and no call is made. A deleted entity still has a history to erase.
pub(super) fn drop_idle_tombstone(life: Life, accepted: &mut Accepted) {
    let is_idle = match accepted.events.as_slice() {
        [only] if only.is_erasure() => !matches!(life, Life::Exists | Life::Deleted),
        [only] => life != Life::Exists && is_tombstone(&only.event_type),
        _ => false,
    };
    if is_idle {
        accepted.events.clear();
        accepted.calls.clear();
    }
}

//! The rules by which a script's entity gets to the state version of its kind. Pure, so that rehearsals use them too.

use berth_node_entity::erased::{self, Kind, State};
use berth_node_entity::script::{Migrate, ScriptKind};
use berth_node_storage::record::{EventBody, SUMMARY};
use berth_node_storage::store::StoredEvent;

use crate::state::summary::Undeleted;

/// Events per read of the store, and the limit on their bytes. Each is a call of the script, with its own limit of time.
pub const SLICE_EVENTS: usize = 32;
pub const SLICE_BYTES: usize = 256 * 1024;

/// The way from a stored state to a current one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The state is current, or its kind is removed.
    Keep,
    /// The kind's `migrate` converts it.
    Convert,
    /// The kind's `evolve` folds the whole history again.
    Replay,
}

impl Step {
    pub fn of(script: &ScriptKind, state: &State) -> Self {
        match script.definition().migrate {
            _ if script.definition().is_removed || !script.is_outdated(state) => Self::Keep,
            Migrate::Replay => Self::Replay,
            Migrate::Function | Migrate::None => Self::Convert,
        }
    }
}

/// One slice of a history as a replay folds it. Fails if the history is incomplete.
pub fn replayable(kind: &dyn Kind, stored: &[StoredEvent]) -> Result<Vec<EventBody>, erased::Error> {
    let stored = &stored[usize::from(stored.first().is_some_and(StoredEvent::is_creation))..];
    if stored.iter().any(|event| event.event_type == SUMMARY && !event.is_undeletion()) {
        let message = "a retention has removed some of its events, so they cannot be replayed".to_owned();
        return Err(erased::Error::StateUnreadable { kind: kind.name(), message });
    }
    let body = |event: &StoredEvent| {
        // The state in such a summary was folded by the old code, so a replay repeats only the move of the unique values.
        let reclaimed = Undeleted::of(event).map(|it| serde_json::to_vec(&it.reclaimed).unwrap_or_default());
        EventBody {
            event_type: event.event_type.clone(),
            data: reclaimed.map_or_else(|| event.data.clone(), Into::into),
        }
    };
    Ok(stored.iter().map(body).collect())
}

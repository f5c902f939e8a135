//! Judges what a release does to one stored entity, for a rehearsal and for the trial of a deployment. Those two choose the
//! entities, limit the time and word the results. It reads no store and no clock. Scripts block.

use std::collections::BTreeMap;

use berth_node_entity::erased::{Kind, State};
use berth_node_entity::script::ScriptKind;
use berth_node_entity::script::places::new_paths;
use berth_node_shard::executor::migration_step::{Step, replayable};
use berth_node_storage::store::{EventsPage, StoredEvent};
use berth_shared::ids::Version;
use berth_shared::schema::{Forms, Schema, TextType};
use serde_json::Value;

use crate::check::exposure::value_at;
pub use crate::disclosure::Conversion;
pub use crate::folding::{Fault, Folded};
pub use crate::outline::Outline;
use crate::{difference, dropped};

/// One entity under the running release and under the new one.
#[derive(Debug)]
pub struct Case<'a> {
    /// The kind's declarations, before and after.
    pub outlines: [&'a Outline; 2],
    /// The kind's results for the entity, before and after.
    pub results: [&'a Folded; 2],
    /// True if nodes would replace the state by one of another version or shape.
    pub is_converted: bool,
    /// True if a value counts as dropped even though another one has taken its place.
    pub counts_replaced: bool,
    /// The running release has run its timers up to this time.
    pub served_until_micros: u64,
    /// The new release begins at this time, which is not earlier.
    pub start_micros: u64,
}

/// The effects of a release that its author may not intend.
#[derive(Debug, Default)]
pub struct Harm {
    /// The pointers of the values that the new state has nowhere, with `*` for keys and positions. Each has an example.
    pub dropped: BTreeMap<String, String>,
    /// True if a value is dropped and a new field stays empty, as after a renaming that has gone wrong.
    pub has_empty_field: bool,
    /// The values of unique fields that are claimed only in the background, by their fields.
    pub unclaimed: BTreeMap<String, String>,
    pub rings_at_once: bool,
    pub expires_at_once: bool,
}

/// Compares the results of the two releases. Pure.
pub fn harm(case: &Case<'_>) -> Harm {
    let (Case { outlines: [before, after], results: [old, new], .. }, mut harm) = (case, Harm::default());

    // A time that had come under the running release too is not the new one's doing.
    let comes_at_once = |old: Option<u64>, new: Option<u64>| {
        new.is_some_and(|new| new <= case.start_micros && old.is_none_or(|old| old > new.max(case.served_until_micros)))
    };
    harm.rings_at_once = comes_at_once(old.due_micros, new.due_micros);
    harm.expires_at_once = comes_at_once(old.expiry_micros, new.expiry_micros);

    // Most entities keep their state, and need not be parsed.
    if old.state == new.state && after.unique.iter().flatten().all(|field| before.may_be_unique(field)) {
        return harm;
    }
    let (old, new) = (old.parse(), new.parse());

    if case.is_converted {
        let (old_schema, new_schema) = (before.state_schema(), after.state_schema());
        harm.dropped = dropped::values([(&old, old_schema), (&new, new_schema)], case.counts_replaced);
        harm.has_empty_field = !harm.dropped.is_empty()
            && new_paths(Forms::new(old_schema), Forms::new(new_schema))
                .iter()
                .any(|path| value_at(&new, path).is_none());
    }

    for field in after.unique.iter().flatten() {
        let claimed = unique_value(before, &old, field).filter(|_| before.may_be_unique(field));
        let unclaimed = unique_value(after, &new, field).filter(|value| claimed.as_ref() != Some(value));
        harm.unclaimed.extend(unclaimed.map(|value| (field.clone(), value)));
    }
    harm
}

/// The state that a script would work with. For a replay, `read` returns the events after a version.
pub fn migrated<E>(
    script: &ScriptKind,
    stored: &State,
    mut read: impl FnMut(Version) -> Result<Option<EventsPage>, E>,
) -> Result<Result<State, Fault>, E> {
    let accepted = match Step::of(script, stored) {
        Step::Keep => return Ok(Ok(stored.clone())),
        Step::Convert => script.migrate(stored),
        Step::Replay => {
            let (mut state, mut next) = (script.initial(), Some(0));
            while let Some(page) = next.map(&mut read).transpose()?.flatten() {
                (state, next) = match replay(script, &state, &page.events) {
                    Ok(state) => (state, page.next),
                    fault => return Ok(fault),
                };
            }
            script.migrated(stored, state)
        }
    };
    Ok(accepted.map(|accepted| accepted.state).map_err(Fault::from))
}

/// Folds one slice of a history. The events are checked first, so that a fault can name the one that does not fit.
fn replay(script: &ScriptKind, state: &State, slice: &[StoredEvent]) -> Result<State, Fault> {
    let events = replayable(script, slice)?;
    for (event, stored) in events.iter().zip(slice.iter().filter(|event| !event.is_creation())) {
        script.check_stored_event(event).map_err(|error| Fault::of_stored_event(error, stored))?;
    }
    Ok(script.replay(state, &events)?)
}

/// The value as nodes tell it from others: an empty text is none, and the zeros at the end of a decimal do not count.
fn unique_value(outline: &Outline, state: &Value, field: &str) -> Option<String> {
    let value = state.get(field).filter(|value| !value.is_null() && *value != "")?;
    let text_type = Schema::new(outline.state_schema()).field(field).ok().and_then(|schema| schema.text_type());

    Some(match (value.as_str(), text_type) {
        (Some(text), Some(TextType::Decimal { .. })) if text.contains('.') => {
            format!("{:?}", text.trim_end_matches('0').trim_end_matches('.'))
        }
        _ => difference::canonical(value),
    })
}

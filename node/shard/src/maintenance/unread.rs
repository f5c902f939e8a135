//! Finds the stored values that a kind in Rust no longer reads, because their field was renamed or removed. A summary
//! would lose them for good, so their entity keeps its events until the kind reads the field or declares it as unused.

use std::collections::BTreeMap;

use berth_node_entity::erased::Kind;
use berth_node_storage::record::{EventBody, SUMMARY};
use berth_node_storage::store::{self, StoredEvent};
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;

use crate::Shard;
use crate::state::history::PAGE_BYTES_MAX;
use crate::state::kinds::penalties::note_reading;
use crate::state::summary;

/// Events per read of the store.
const EVENTS_AT_ONCE: usize = 1024;
/// Limit on the unread fields that a replica reports.
const FIELDS_MAX: usize = 16;

/// By kind and description of an unread field, an entity that keeps its old events here.
pub fn unread_values(shard: &Shard) -> BTreeMap<(String, String), EntityKey> {
    shard.state.unread_values.lock().clone()
}

/// Describes the first field that a summary of the events up to `last` would lose.
pub(super) async fn unread_field(
    shard: &Shard,
    key: &EntityKey,
    last: Version,
) -> Result<Option<String>, store::Error> {
    let Some(kind) = shard.registry().get(key.kind()).filter(|kind| kind.shape().is_some()).cloned() else {
        return Ok(None);
    };

    let mut after = 0;
    while after < last {
        let page = shard.events_within(key, after, EVENTS_AT_ONCE, PAGE_BYTES_MAX).await?;
        let mut events = page.map_or_default(|page| page.events);
        events.retain(|event| event.version <= last);
        let Some(newest) = events.last() else { break };
        after = newest.version;

        let (kind, key) = (kind.clone(), key.clone());
        let search = move || {
            let _note = note_reading(&key);
            events.iter().find_map(|event| describe_unread(&*kind, event))
        };
        if let Some(found) = shard.blocking(search).await {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// Notes the result of a look at the ids after `after`, up to `last` or to the end.
pub(super) fn note_unread(
    shard: &Shard,
    kind: &str,
    (after, last): (&str, Option<&str>),
    found: Vec<(EntityKey, String)>,
) {
    let is_covered = |id: &str| after < id && last.is_none_or(|last| id <= last);
    let mut all = shard.state.unread_values.lock();
    all.retain(|_, key| key.kind() != kind || !is_covered(key.id()));

    for (key, field) in found {
        if all.len() < FIELDS_MAX {
            all.entry((kind.to_owned(), field)).or_insert(key);
        }
    }
}

fn describe_unread(kind: &dyn Kind, event: &StoredEvent) -> Option<String> {
    let is_summary = event.event_type == SUMMARY;
    // `upcast_state` decides what becomes of a state with another version.
    let is_converted = || summary::state_version(event).is_some_and(|version| version != kind.state_version());
    if is_summary && (event.is_creation() || is_converted()) {
        return None;
    }

    let field = kind.unread_field(&EventBody { event_type: event.event_type.clone(), data: event.data.clone() })?;
    Some(match is_summary {
        true => format!("the field {field:?} of the state"),
        false => format!("the field {field:?} of the event {:?}", String::from_utf8_lossy(&event.event_type)),
    })
}

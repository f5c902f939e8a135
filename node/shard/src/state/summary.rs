//! Summaries: events that stand for all removed ones before them, with the state after those as their data. Pure.
//!
//! A summary cannot be folded anew, so its metadata names the version of its state: `{"stateVersion":2}`. One without metadata is
//! of a release that allowed no new version after events were removed, and counts as current.

use bytes::Bytes;
use serde::Deserialize;

use berth_node_entity::Registry;
use berth_node_entity::erased::State;
use berth_node_storage::record::{EventBody, SUMMARY};
use berth_node_storage::store::StoredEvent;
use berth_shared::key::EntityKey;

use crate::state::machine::fold;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    state_version: u32,
}

/// The summary that takes the place of `last` and all events before it.
pub(crate) fn of(last: &StoredEvent, state: Bytes, state_version: u32) -> StoredEvent {
    let metadata = format!(r#"{{"stateVersion":{state_version}}}"#).into();
    StoredEvent { event_type: SUMMARY.into(), data: state, metadata, ..*last }
}

/// Folds stored events, of which the first may be a summary. `None` if this program cannot read one.
pub(crate) fn fold_stored(registry: &Registry, key: &EntityKey, start: State, events: &[StoredEvent]) -> Option<State> {
    let (start, events) = match events.split_first() {
        Some((first, rest)) if first.event_type == SUMMARY => (state_of(registry, key, first)?, rest),
        _ => (start, events),
    };
    let body = |event: &StoredEvent| EventBody { event_type: event.event_type.clone(), data: event.data.clone() };
    fold(registry, key, start, events.iter().map(body))
}

fn state_of(registry: &Registry, key: &EntityKey, summary: &StoredEvent) -> Option<State> {
    let kind = registry.get(key.kind())?;
    let read = match serde_json::from_slice(&summary.metadata) {
        Ok(Metadata { state_version }) if state_version != kind.state_version() => {
            kind.upcast_state(state_version, &summary.data)
        }
        _ => kind.state_from_json(&summary.data),
    };
    read.inspect_err(|error| tracing::error!(kind = key.kind(), %error, "cannot read a summary")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summaries_are_read_as_each_release_stored_them() {
        let (registry, key) = (Registry::built_in(), EntityKey::new("counter", "c").unwrap());
        let stored = |metadata: &'static str| StoredEvent {
            version: 9,
            time_micros: 1,
            event_type: "berth-summary".into(),
            data: r#"{"value":7}"#.into(),
            metadata: metadata.into(),
        };
        let kind = registry.get("counter").unwrap();
        let read = |metadata| kind.state_json(&fold_stored(&registry, &key, kind.initial(), &[stored(metadata)])?).ok();
        assert_eq!(read("").unwrap(), r#"{"value":7}"#);
        assert_eq!(read(r#"{"stateVersion":0}"#).unwrap(), r#"{"value":7}"#);
        assert_eq!(read(r#"{"stateVersion":1}"#), None);
        assert_eq!(of(&stored(""), stored("").data, 3), stored(r#"{"stateVersion":3}"#));
    }
}

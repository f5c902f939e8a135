//! Summaries: events that stand for all removed ones before them, with the state after those as their data. For a replicated
//! kind, that is the replicated state and not its view. Pure.
//!
//! A summary cannot be folded anew, so its metadata names the version of its state: `{"stateVersion":2}`. One without metadata is
//! of a release that allowed no new version after events were removed, and counts as current.
//!
//! If the removed events included an erasure, the metadata also names that: `"erasure":{"version":5,"timeMicros":17}`. The same holds
//! for a trimmed tombstone. A feed that is rebuilt from the history can thus still tell its readers to erase their copies.
//!
//! A summary after a tombstone [undoes that deletion](Undeleted), and replaces no event. Code of another shape therefore ignores both,
//! and goes on with the state that it has folded itself.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use berth_node_entity::Registry;
use berth_node_entity::erased::{self, Kind, State};
use berth_node_entity::reclaiming::reclaim;
use berth_node_storage::record::{EventBody, SUMMARY, is_tombstone, metadata};
use berth_node_storage::store::StoredEvent;
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::planted::{self, Bug};
use berth_shared::replicated::Generation;
use berth_shared::running;

use crate::state::kinds::penalties::note_reading;
use crate::state::updated;

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    #[serde(skip_serializing_if = "Option::is_none")]
    state_version: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    erasure: Option<Erasure>,
    /// The version of the summary with which the entity began above a floor.
    #[serde(skip_serializing_if = "Option::is_none")]
    created: Option<Version>,
    /// Set if the last of the removed events was a migration; see [`updated`].
    #[serde(skip_serializing_if = "Option::is_none")]
    updated_micros: Option<u64>,
    /// Set for the tombstone of an expiry, after which a late user gets another refusal than after a deletion.
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<String>,
}

/// The place of a tombstone that erases.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Erasure {
    pub(crate) version: Version,
    pub(crate) time_micros: u64,
}

/// The metadata of a summary that undoes a deletion.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Undeleted {
    principal: String,
    cause: String,
    state_version: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    shape: Option<u32>,
    /// The unique fields whose values were moved, to be claimed again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) reclaimed: Vec<String>,
}

impl Undeleted {
    pub(crate) fn new(kind: &dyn Kind, principal: &str, reclaimed: Vec<String>) -> Self {
        let (principal, cause) = (principal.to_owned(), metadata::UNDELETED.to_owned());
        Self { principal, cause, state_version: kind.state_version(), shape: kind.shape().map(|it| it.0), reclaimed }
    }

    /// `None` for any other event.
    pub(crate) fn of(event: &StoredEvent) -> Option<Self> {
        event.is_undeletion().then(|| serde_json::from_slice(&event.metadata).unwrap_or_default())
    }

    pub(crate) fn encode(&self) -> Bytes {
        // Texts and numbers always encode.
        serde_json::to_vec(self).unwrap_or_default().into()
    }

    /// True if the kind would fold the same state. That of a script always counts, because later deltas refer to its bytes.
    pub(crate) fn is_current(&self, kind: &dyn Kind) -> bool {
        let shape = kind.shape().map(|shape| shape.0);
        kind.script().is_some() || (self.state_version, self.shape) == (kind.state_version(), shape)
    }
}

/// The summary or trimmed tombstone that takes the place of a history's events from its `first` up to `last`.
pub(crate) fn of(first: &StoredEvent, last: &StoredEvent, state: Bytes, state_version: u32) -> StoredEvent {
    let own = first.is_erasure().then_some(Erasure { version: first.version, time_micros: first.time_micros });
    let (EventBody { event_type, data }, state_version) = match is_tombstone(&last.event_type) {
        true => (trimmed_tombstone(last), None),
        false => (EventBody { event_type: SUMMARY.into(), data: state }, Some(state_version)),
    };
    let has_expired = is_tombstone(&last.event_type) && metadata::decode(&last.metadata).cause == metadata::EXPIRED;
    let metadata = Metadata {
        state_version,
        erasure: own.or_else(|| removed_erasure(first)),
        created: created_at(first),
        updated_micros: updated::carried(&last.event_type, &last.metadata),
        cause: has_expired.then(|| metadata::EXPIRED.to_owned()),
    };
    // Numbers always encode.
    let metadata = (metadata != Metadata::default()).then(|| serde_json::to_vec(&metadata).unwrap_or_default());
    StoredEvent { event_type, data, metadata: metadata.unwrap_or_default().into(), ..*last }
}

/// The trimmed form of a tombstone. It keeps the generation, without which another region would bring the entity back.
fn trimmed_tombstone(tombstone: &StoredEvent) -> EventBody {
    match Generation::of_tombstone(&tombstone.data).ok().flatten().filter(|_| !planted::is(Bug::TrimDropsGeneration)) {
        Some(generation) => generation.mark(EventBody::trimmed_tombstone()),
        None => EventBody::trimmed_tombstone(),
    }
}

/// The erasure among the events that a summary or trimmed tombstone stands for.
pub(crate) fn removed_erasure(beginning: &StoredEvent) -> Option<Erasure> {
    serde_json::from_slice::<Metadata>(&beginning.metadata).ok()?.erasure
}

/// The version at which an entity began above a floor, if its first event tells that.
pub(crate) fn created_at(first: &StoredEvent) -> Option<Version> {
    if first.is_creation() {
        Some(first.version)
    } else {
        serde_json::from_slice::<Metadata>(&first.metadata).ok()?.created
    }
}

/// The state version of the state in a summary, if it names one.
pub(crate) fn state_version(summary: &StoredEvent) -> Option<u32> {
    serde_json::from_slice::<Metadata>(&summary.metadata).ok()?.state_version
}

/// Like [`replay`], but logs the error. `None` if this program does not know the kind or cannot read an event.
pub(crate) fn fold_stored(registry: &Registry, key: &EntityKey, start: State, events: &[StoredEvent]) -> Option<State> {
    let kind = registry.get(key.kind())?;
    let _note = note_reading(key);
    let replayed = running::within(key, || replay(&**kind, start, events));
    replayed.inspect_err(|error| tracing::error!(kind = key.kind(), %error, "cannot read an event")).ok()
}

/// Folds stored events, with any summaries among them.
pub fn replay(kind: &dyn Kind, start: State, events: &[StoredEvent]) -> Result<State, erased::Error> {
    let (mut state, mut rest) = (start, events);
    while let Some(place) = rest.iter().position(|event| event.event_type == SUMMARY) {
        let summary = &rest[place];
        let outdated = Undeleted::of(summary).filter(|undeleted| !undeleted.is_current(kind));
        state = match rest[..place].split_last().zip(outdated) {
            Some(((tombstone, earlier), undeleted)) if !tombstone.is_beginning() => {
                reclaim(kind, replay_plain(kind, state, earlier)?, &undeleted.reclaimed)?
            }
            _ => state_of(kind, summary)?,
        };
        rest = &rest[place + 1..];
    }
    replay_plain(kind, state, rest)
}

/// Folds events among which there is no summary.
fn replay_plain(kind: &dyn Kind, start: State, events: &[StoredEvent]) -> Result<State, erased::Error> {
    let fold_each = |state, events: &[StoredEvent]| {
        events.iter().try_fold(state, |state, event| fold_event(kind, state, &body_of(event)))
    };
    let Some(script) = kind.script() else { return fold_each(start, events) };
    let is_own = |event: &StoredEvent| !is_tombstone(&event.event_type);
    events.chunk_by(|one, next| is_own(one) && is_own(next)).try_fold(start, |state, events| {
        // After a failure, folding them one by one names the event.
        let together =
            (events.len() > 1).then(|| script.evolve_all(&state, events.iter().map(|event| &event.data[..])));
        together.flatten().map_or_else(|| fold_each(state, events), Ok)
    })
}

/// Folds one of the kind's own events, or a tombstone.
pub(crate) fn fold_event(kind: &dyn Kind, state: State, event: &EventBody) -> Result<State, erased::Error> {
    if is_tombstone(&event.event_type) { kind.after_tombstone(event) } else { kind.evolve(state, event) }
}

/// Converts an event, or the state in a summary, to the form that the kind writes today.
pub fn upcast(kind: &dyn Kind, event: &mut StoredEvent) -> Result<(), erased::Error> {
    if event.event_type == SUMMARY {
        // One without metadata is current, such as one that the feed has just made.
        if !event.metadata.is_empty() {
            let state = state_of(kind, event)?;
            event.data = if kind.is_replicated() { kind.stored_json(&state)? } else { kind.served_json(&state)? };
        }
    } else if !is_tombstone(&event.event_type) {
        let EventBody { event_type, data } = kind.upcast_event(&body_of(event))?;
        (event.event_type, event.data) = (event_type, data);
    }
    Ok(())
}

fn body_of(event: &StoredEvent) -> EventBody {
    EventBody { event_type: event.event_type.clone(), data: event.data.clone() }
}

fn state_of(kind: &dyn Kind, summary: &StoredEvent) -> Result<State, erased::Error> {
    match serde_json::from_slice(&summary.metadata) {
        _ if summary.is_creation() => Ok(kind.initial()),
        Ok(Metadata { state_version: Some(state_version), .. }) if state_version != kind.state_version() => {
            kind.upcast_state(state_version, &summary.data)
        }
        _ => kind.state_from_json(&summary.data),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_code_folds_past_undeletions() {
        let registry = Registry::built_in();
        let kind = &**registry.get("counter").unwrap();
        let event = |event_type: &'static str, data: &'static str, metadata: &'static str| StoredEvent {
            version: 1,
            time_micros: 1,
            event_type: event_type.into(),
            data: data.into(),
            metadata: metadata.into(),
        };
        let fold = |tombstone, metadata| {
            let (added, summary) = (event("added", r#"{"by":2}"#, ""), event(SUMMARY, r#"{"value":7}"#, metadata));
            assert!(summary.is_undeletion() && !summary.is_beginning());
            let events = [added.clone(), event("berth-deleted", tombstone, ""), summary, added];
            kind.state_json(&replay(kind, kind.initial(), &events).unwrap()).unwrap()
        };

        let current = r#"{"principal":"key:ann","cause":"undeleted","stateVersion":0}"#;
        let reshaped = r#"{"principal":"","cause":"undeleted","stateVersion":0,"shape":5,"reclaimed":["mail"]}"#;
        assert_eq!(Undeleted::new(kind, "key:ann", Vec::new()).encode(), current);
        assert_eq!(fold("{}", current), r#"{"value":9}"#);
        assert_eq!(fold("{}", reshaped), r#"{"value":4}"#);
        assert_eq!(fold(r#"{"earlierEventsRemoved":true}"#, reshaped), r#"{"value":9}"#);
    }

    #[test]
    fn a_trimmed_tombstone_keeps_no_cause_but_an_expiry() {
        let trimmed = |metadata: &'static str| {
            let EventBody { event_type, data } = EventBody::tombstone();
            let last = StoredEvent { version: 9, time_micros: 1, event_type, data, metadata: metadata.into() };
            of(&last, &last, Bytes::new(), 0).metadata
        };
        assert_eq!(trimmed(r#"{"cause":"expired"}"#), r#"{"cause":"expired"}"#);
        assert_eq!(trimmed(r#"{"cause":"cart/a@1.0"}"#), "");
    }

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
        assert_eq!(of(&stored(""), &stored(""), stored("").data, 3), stored(r#"{"stateVersion":3}"#));
        let after_erasure = r#"{"stateVersion":0,"erasure":{"version":5,"timeMicros":17}}"#;
        assert_eq!(read(after_erasure).unwrap(), r#"{"value":7}"#);
        assert_eq!(removed_erasure(&stored(after_erasure)), Some(Erasure { version: 5, time_micros: 17 }));
        assert_eq!(of(&stored(after_erasure), &stored(""), stored("").data, 0), stored(after_erasure));
    }
}

//! Converts the events of histories and the feed to the form that their kinds write today, for readers that ask for it.

use berth_shared::key::EntityKey;
use berth_shared::protocol::message::SUMMARY;

use crate::entity::Registry;
use crate::shard::reads::feed::{RangeScan, Status};
use crate::shard::reads::polling::Polled;
use crate::shard::reads::reader::Error;
use crate::shard::state::summary;
use crate::store::StoredEvent;

pub(super) fn page(registry: &Registry, key: &EntityKey, mut polled: Polled) -> Result<Polled, Error> {
    if convert(registry, key, &mut polled.page.events) { Ok(polled) } else { Err(Error::Unreadable) }
}

/// Converts only the summary with which a page may begin, for end users. As it is stored, a field that the kind shows today may
/// hold a value that an earlier release hid. One that cannot be converted is left empty.
pub(super) fn summary_of(registry: &Registry, key: &EntityKey, mut polled: Polled) -> Polled {
    if let Some(first) = polled.page.events.first_mut().filter(|first| first.event_type == SUMMARY)
        && !convert(registry, key, std::slice::from_mut(first))
    {
        first.data = "{}".into();
    }
    polled
}

/// A part with an event that cannot be converted yields nothing, and names the entity.
pub(super) fn feed(registry: &Registry, parts: &mut [RangeScan]) {
    for part in parts {
        let mut entries = part.entries.iter_mut();
        let failed =
            entries.find_map(|entry| (!convert(registry, &entry.key, &mut entry.events)).then(|| entry.key.clone()));
        if let Some(key) = failed.filter(|_| part.status != Status::NotOwner) {
            part.status = Status::Unreadable(key);
        }
    }
}

/// Returns false if an event cannot be read. Those of a kind that the program no longer has stay as they are stored.
fn convert(registry: &Registry, key: &EntityKey, events: &mut [StoredEvent]) -> bool {
    let Some(kind) = registry.get(key.kind()) else { return true };
    let converted = events.iter_mut().try_for_each(|event| summary::upcast(&**kind, event));
    converted.inspect_err(|error| tracing::error!(kind = key.kind(), %error, "cannot upcast an event")).is_ok()
}

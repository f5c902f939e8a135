//! Finds the last tombstone after which an id was free, so that earlier messages do not reach its next entity.
//!
//! An expiry may be written late. So its tombstone has the entity's own time in its metadata, as `"expiredMicros":17`. Those of release
//! 0.7.0 and earlier lack that.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use berth_node_storage::record::metadata::{self, Fields};
use berth_node_storage::store::{self, StoredEvent};
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;

use super::entities::Resident;
use crate::Shard;

/// The events at the end of a history that are searched without first looking at their times.
const RECENT_EVENTS: Version = 64;

#[derive(Clone, Debug)]
pub(crate) struct LastRemoval {
    pub(crate) version: Version,
    pub(crate) time_micros: u64,
    /// The time of the expiry, and otherwise that of the tombstone.
    pub(crate) ended_micros: u64,
    /// The id of the message that has caused it, if one has.
    pub(crate) cause: String,
}

/// The end of a history.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stretch {
    /// It begins after this version.
    pub(crate) after: Version,
    /// It has at most this many events.
    pub(crate) events: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ExpiredMark {
    expired_micros: u64,
}

#[derive(Serialize)]
struct Marked<'a> {
    #[serde(flatten)]
    fields: Fields<'a>,
    #[serde(flatten)]
    mark: ExpiredMark,
}

/// Adds the time of an expiry to the metadata of its tombstone.
pub(crate) fn mark_expiry(unmarked: &[u8], expired_micros: u64) -> Bytes {
    let marked = Marked { fields: metadata::decode(unmarked), mark: ExpiredMark { expired_micros } };
    // Texts and numbers always encode.
    serde_json::to_vec(&marked).unwrap_or_default().into()
}

impl LastRemoval {
    fn of(tombstone: &StoredEvent) -> Self {
        let mark = serde_json::from_slice::<ExpiredMark>(&tombstone.metadata).ok();
        Self {
            version: tombstone.version,
            time_micros: tombstone.time_micros,
            ended_micros: mark.map_or(tombstone.time_micros, |mark| mark.expired_micros),
            cause: metadata::decode(&tombstone.metadata).cause.into_owned(),
        }
    }
}

impl Shard {
    /// The end of the entity's history that has all applied events after this time. `None` if there are none.
    pub(crate) async fn changed_after(&self, key: &EntityKey, micros: u64) -> Result<Option<Stretch>, store::Error> {
        let is_older = |it: &Resident| it.version == 0 || (!it.deleted && (1..=micros).contains(&it.updated_micros));
        if self.machine().entities.peek(key).is_some_and(is_older) {
            return Ok(None);
        }

        let keys = [key.clone()];
        let head = self.read_store(move |store, id| store.entity_heads(id, &keys)).await?.pop().flatten();
        let Some(head) = head.filter(|head| head.last_event_time_micros > micros) else { return Ok(None) };

        let mut events = RECENT_EVENTS;
        while events < head.version
            && self.event(key, head.version - events).await?.is_some_and(|it| it.time_micros > micros)
        {
            events = events.saturating_mul(2);
        }
        Ok(Some(Stretch { after: head.version.saturating_sub(events), events }))
    }

    /// Searches the events after this version. The result may also be earlier. A search that is cancelled continues with the next one.
    pub(crate) async fn last_removal(
        &self,
        key: &EntityKey,
        after: Version,
    ) -> Result<Option<LastRemoval>, store::Error> {
        // Only an erasure frees a retired id, and it is the first event.
        let tombstone = if self.retires_ids(key.kind()) {
            self.event(key, 1).await?.filter(StoredEvent::is_erasure)
        } else if let Some(version) = self.deletions(key, after).await?.last() {
            self.event(key, version).await?.filter(|event| event.version == version)
        } else {
            None
        };
        Ok(tombstone.as_ref().map(LastRemoval::of))
    }

    /// The first event that is left from this version on.
    async fn event(&self, key: &EntityKey, version: Version) -> Result<Option<StoredEvent>, store::Error> {
        let page = self.events_within(key, version.saturating_sub(1), 1, 0).await?;
        Ok(page.and_then(|page| page.events.into_iter().next()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mark_keeps_its_bytes() {
        let plain = r#"{"principal":"","cause":"expired"}"#;
        let marked = r#"{"principal":"","cause":"expired","expiredMicros":7}"#;
        assert_eq!(mark_expiry(plain.as_bytes(), 7), marked);

        let read = |stored: &'static str| {
            let event_type = "berth-deleted".into();
            LastRemoval::of(&StoredEvent {
                version: 2,
                time_micros: 9,
                event_type,
                data: "{}".into(),
                metadata: stored.into(),
            })
        };
        assert_eq!(["", plain, marked].map(|stored| read(stored).ended_micros), [9, 9, 7]);
        assert_eq!(read(marked).cause, "expired");
    }
}

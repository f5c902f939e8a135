//! Removes old events of kinds that do not keep them for ever ([`Retention`]). Each replica does that by itself: it changes what
//! can be read of the past, and no state.

use std::time::Duration;

use berth_node_entity::Retention;
use berth_node_storage::record::{EventBody, is_tombstone};
use berth_node_storage::store::{self, Span, StoredEvent};
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;

use crate::{Shard, state::summary};

/// Entities looked at per step.
const AT_ONCE: usize = 64;
/// Fewer events than this are not worth a write.
const EVENTS_MIN: u64 = 16;

impl Shard {
    /// Trims the histories of some entities of `kind`, those after the id `after`. Returns the id after which to continue; `None`
    /// at the end.
    pub async fn trim_histories(
        &self,
        kind: &str,
        retention: Retention,
        after: String,
    ) -> Result<Option<String>, store::Error> {
        let (store, id) = (self.store.clone(), self.id);
        let span = Span { kind: kind.to_owned(), prefix: String::new() };
        let listed = self.blocking(move || store.list_all(&span, &[(id, after)], AT_ONCE)).await?;
        let Some(page) = listed.into_iter().next() else { return Ok(None) };
        for (entity, version) in page.entities {
            let Ok(key) = EntityKey::new(kind, &entity) else { continue };
            if let Some(last) = self.last_removed(&key, version, retention).await? {
                self.summarize(&key, last).await?;
            }
        }
        Ok(page.more_after)
    }

    /// The last event that need not be kept, if there are enough of them.
    async fn last_removed(
        &self,
        key: &EntityKey,
        version: Version,
        retention: Retention,
    ) -> Result<Option<Version>, store::Error> {
        let Some(first) = self.event(key, 1).await? else { return Ok(None) };
        let last = match retention {
            Retention::Forever => return Ok(None),
            Retention::Last(count) => {
                let last = version.saturating_sub(count);
                Some(last).filter(|last| last.saturating_sub(first.version) >= (count / 4).max(EVENTS_MIN))
            }
            Retention::For(time) => {
                let before = |time: Duration| self.seams.clock.wall_micros().saturating_sub(time.as_micros() as u64);
                match first.time_micros < before(time + time / 4) {
                    true => self.version_at(key, before(time)).await?,
                    false => None,
                }
            }
        };
        Ok(last.filter(|last| *last > first.version))
    }

    /// Replaces the events up to `last` by their state.
    async fn summarize(&self, key: &EntityKey, last: Version) -> Result<(), store::Error> {
        let (Some(event), Some(state)) = (self.event(key, last).await?, self.state_at(key, last).await?) else {
            return Ok(());
        };
        let Some(kind) = self.registry.get(key.kind()) else { return Ok(()) };
        let beginning = if is_tombstone(&event.event_type) {
            let EventBody { event_type, data } = EventBody::trimmed_tombstone();
            StoredEvent { event_type, data, metadata: bytes::Bytes::new(), ..event }
        } else {
            summary::of(&event, state, kind.state_version())
        };
        self.load(vec![key.clone()]).await?;
        self.store.room().await?;
        let machine = self.machine();
        match machine.begin_history(key, beginning) {
            Some(changes) => self.store.write_now(changes),
            None => Ok(()),
        }
    }

    /// The first event from this version on.
    async fn event(&self, key: &EntityKey, version: Version) -> Result<Option<StoredEvent>, store::Error> {
        let page = self.events_within(key, version - 1, 1, 0).await?;
        Ok(page.and_then(|page| page.events.into_iter().next()))
    }
}

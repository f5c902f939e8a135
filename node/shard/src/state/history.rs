//! An entity's past: pages of its events, and its state at an earlier version or time. A request is processed in slices, each a
//! bounded read of the store with the fold of its result, on threads that may block.

use std::sync::Arc;

use bytes::Bytes;

use berth_node_entity::erased::{Kind, State};
use berth_node_entity::{Registry, Timestamp};
use berth_node_storage::record::is_tombstone;
use berth_node_storage::store::{self, EventsPage, ShardView, Store, StoredEntity, StoredEvent};
use berth_shared::ids::{ShardId, Version};
use berth_shared::key::EntityKey;
use berth_shared::protocol::message::Moment;
use berth_shared::seam::BootInstant;

use crate::state::summary::fold_stored;
use crate::{Shard, state::refold};

/// A page is cut once its event data exceeds this, but not before its first event.
pub const PAGE_BYTES_MAX: usize = 1024 * 1024;
/// Events folded per read of the store.
const FOLDED_AT_ONCE: usize = 1024;

/// An entity at an earlier moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Past {
    State {
        version: Version,
        json: Bytes,
        /// Set for a script kind.
        state_version: Option<u32>,
    },
    Deleted,
    /// The entity had no event yet at that time, or has never had this version.
    NotYet,
    /// The entity's history begins later, with this version at this time.
    Removed(Version, Timestamp),
    /// This program does not know the kind, or cannot read an event.
    Unreadable,
    /// A replicated kind's `view` fails on the fields of that moment.
    NoView,
    /// The deadline passed first.
    Late,
}

impl Shard {
    /// Returns at most `limit` events after version `after`; `None` if the entity has no events.
    pub async fn events(
        &self,
        key: &EntityKey,
        after: Version,
        limit: usize,
    ) -> Result<Option<EventsPage>, store::Error> {
        self.events_within(key, after, limit, PAGE_BYTES_MAX).await
    }

    /// Like [`Self::events`], but the page is cut at `bytes_max` of event data, though not before its first event.
    pub async fn events_within(
        &self,
        key: &EntityKey,
        after: Version,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Option<EventsPage>, store::Error> {
        // Those who follow an entity ask twice for each event, before and after it. Neither read needs the file.
        let version = self.machine().entities.peek(key).map(|resident| resident.version);
        if let Some(version) = version.filter(|version| *version <= after) {
            return Ok((version > 0).then(|| EventsPage { events: Vec::new(), next: None }));
        }
        let bytes_max = bytes_max.min(PAGE_BYTES_MAX);
        if let Some(page) = self.store.queued_events(self.id, key, after, limit, bytes_max) {
            return Ok(Some(page));
        }
        let (store, id, key) = (self.store.clone(), self.id, key.clone());
        self.blocking(move || store.events(id, &key, after, limit, bytes_max)).await
    }

    /// Returns the entity at `moment`. The result for a time is final only once the shard's time has passed it.
    ///
    /// Only a few of these run at the same time, and more wait. Gives up at `deadline`.
    pub async fn past(&self, key: &EntityKey, moment: Moment, deadline: BootInstant) -> Result<Past, store::Error> {
        let Some(kind) = self.registry().get(key.kind()).cloned() else { return Ok(Past::Unreadable) };
        let clock = &self.seams.clock;
        let turn = self.seams.spawner.timeout(deadline.since(clock.now()), self.state.residency.folds.acquire());
        let Some(_turn) = turn.await else { return Ok(Past::Late) };
        let history = self.history(key);
        let found = self.scan(move || history.find(moment)).await?;
        let mut folding = match found {
            Lookup::NotYet => return Ok(Past::NotYet),
            Lookup::Removed(first) => {
                return Ok(Past::Removed(first.version, Timestamp::from_micros(first.time_micros)));
            }
            Lookup::Deleted => return Ok(Past::Deleted),
            Lookup::At(folding) => folding,
        };
        while let Some(unfinished) = folding.take_if(|folding| folding.folded < folding.until) {
            if clock.now() >= deadline {
                return Ok(Past::Late);
            }
            let history = self.history(key);
            folding = self.scan(move || history.fold_some(unfinished)).await?;
        }
        let Some(Folding { state, until: version, .. }) = folding else { return Ok(Past::Unreadable) };
        Ok(match json_for_reader(&*kind, &state) {
            Some(json) => Past::State { version, json, state_version: state.script_version() },
            None if kind.is_replicated() => Past::NoView,
            None => Past::Unreadable,
        })
    }

    /// Returns the state at `version` as JSON: the initial one if the entity was deleted then, `None` if it cannot be read.
    pub async fn state_at(&self, key: &EntityKey, version: Version) -> Result<Option<Bytes>, store::Error> {
        Ok(self.state_and_version_at(key, version).await?.map(|(json, _)| json))
    }

    /// Like [`Self::state_at`], with the state version if the kind is a script.
    pub(crate) async fn state_and_version_at(
        &self,
        key: &EntityKey,
        version: Version,
    ) -> Result<Option<(Bytes, Option<u32>)>, store::Error> {
        let Some(kind) = self.registry().get(key.kind()).cloned() else { return Ok(None) };
        if let Some(resident) = self.resident(key).filter(|resident| resident.version == version) {
            let state_version = resident.script_version();
            return Ok(resident
                .json
                .or_else(|| kind.state_json(&resident.state?).ok())
                .map(|json| (json, state_version)));
        }
        let history = self.history(key);
        let begin = move || Ok::<_, store::Error>(history.begin(history.stored()?, version));
        let mut folding = self.blocking(begin).await?;
        while folding.as_ref().is_some_and(|folding| folding.folded < folding.until) {
            folding = self.fold_on(key, folding).await?;
        }
        Ok(folding.and_then(|Folding { state, .. }| Some((kind.state_json(&state).ok()?, state.script_version()))))
    }

    /// Folds all events up to `version`. `None` if one cannot be read.
    pub(crate) async fn fold_all(&self, key: &EntityKey, version: Version) -> Result<Option<State>, store::Error> {
        let Some(kind) = self.registry().get(key.kind()).cloned() else { return Ok(None) };
        let mut folding = Some(Folding { state: kind.initial(), folded: 0, until: version });
        while folding.as_ref().is_some_and(|folding| folding.folded < folding.until) {
            folding = self.fold_on(key, folding).await?;
        }
        Ok(folding.map(|folding| folding.state))
    }

    /// The version after all events up to a time; `None` if there was none yet.
    pub(crate) async fn version_at(&self, key: &EntityKey, time_micros: u64) -> Result<Option<Version>, store::Error> {
        let history = self.history(key);
        let find = move || match history.stored()? {
            Some(stored) => history.version_at(&stored, time_micros).map(Some),
            None => Ok(None),
        };
        Ok(self.blocking(find).await?.filter(|version| *version > 0))
    }

    /// Folds one more slice.
    async fn fold_on(&self, key: &EntityKey, folding: Option<Folding>) -> Result<Option<Folding>, store::Error> {
        let Some(folding) = folding else { return Ok(None) };
        let history = self.history(key);
        self.blocking(move || history.fold_some(folding)).await
    }

    fn history(&self, key: &EntityKey) -> History<(Store, ShardId)> {
        History { source: (self.store.clone(), self.id), registry: self.registry(), key: key.clone() }
    }
}

/// The state as clients see it. A failure is logged, because its text may quote the entity's data and so is not for clients.
pub(crate) fn json_for_reader(kind: &dyn Kind, state: &State) -> Option<Bytes> {
    kind.state_json(state).inspect_err(|error| tracing::error!(kind = kind.name(), %error, "cannot show a state")).ok()
}

/// Returns the state at `version` in `view`, which is `Unreadable` for any failure of the kind. If the snapshot does not help, the
/// history is folded in slices, and the result is `Late` once `gives_up` says so between two. Blocks.
pub(crate) fn state_in(
    view: &ShardView,
    registry: &Arc<Registry>,
    key: &EntityKey,
    version: Version,
    gives_up: impl Fn() -> bool,
) -> Result<Past, store::Error> {
    let history = History { source: view, registry: registry.clone(), key: key.clone() };
    let mut folding = history.begin(history.stored()?, version);
    while let Some(unfinished) = folding.take_if(|folding| folding.folded < folding.until) {
        if gives_up() {
            return Ok(Past::Late);
        }
        folding = history.fold_some(unfinished)?;
    }
    let state_version = folding.as_ref().and_then(|folding| folding.state.script_version());
    let json = folding.and_then(|folding| registry.get(key.kind())?.state_json(&folding.state).ok());
    Ok(json.map_or(Past::Unreadable, |json| Past::State { version, json, state_version }))
}

/// Blocking reads of one entity's history.
struct History<S> {
    source: S,
    registry: Arc<Registry>,
    key: EntityKey,
}

/// The entities of one shard: in the store as it changes, or in one view of it.
trait Source {
    fn stored(&self, key: &EntityKey) -> Result<Option<StoredEntity>, store::Error>;
    fn page(
        &self,
        key: &EntityKey,
        after: Version,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Option<EventsPage>, store::Error>;
}

impl Source for (Store, ShardId) {
    fn stored(&self, key: &EntityKey) -> Result<Option<StoredEntity>, store::Error> {
        self.0.entity(self.1, key)
    }

    fn page(
        &self,
        key: &EntityKey,
        after: Version,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Option<EventsPage>, store::Error> {
        self.0.events(self.1, key, after, limit, bytes_max)
    }
}

impl Source for &ShardView {
    fn stored(&self, key: &EntityKey) -> Result<Option<StoredEntity>, store::Error> {
        self.entity(key)
    }

    fn page(
        &self,
        key: &EntityKey,
        after: Version,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Option<EventsPage>, store::Error> {
        self.events(key, after, limit, bytes_max)
    }
}

/// A fold in progress.
struct Folding {
    state: State,
    /// The version that `state` has reached.
    folded: Version,
    /// The version at which the fold ends.
    until: Version,
}

enum Lookup {
    NotYet,
    /// The history begins later, with this event.
    Removed(StoredEvent),
    Deleted,
    /// `None` if an event cannot be read.
    At(Option<Folding>),
}

impl<S: Source> History<S> {
    /// Determines the version at `moment`, and folds as much as one read returns.
    fn find(&self, moment: Moment) -> Result<Lookup, store::Error> {
        let Some(stored) = self.stored()? else { return Ok(Lookup::NotYet) };
        let version = match moment {
            Moment::Version(version) if version <= stored.version => version,
            Moment::Version(_) => return Ok(Lookup::NotYet),
            Moment::Time(time_micros) => self.version_at(&stored, time_micros)?,
        };
        // The first event stands for all that were removed.
        let Some(last) = self.event(version.max(1))? else { return Ok(Lookup::NotYet) };
        if last.version > version {
            return Ok(if last.version > 1 { Lookup::Removed(last) } else { Lookup::NotYet });
        }
        if is_tombstone(&last.event_type) {
            return Ok(Lookup::Deleted);
        }
        Ok(Lookup::At(self.begin(Some(stored), version)))
    }

    /// Finds the version after all events up to a time. Times never decrease from event to event.
    fn version_at(&self, stored: &StoredEntity, time_micros: u64) -> Result<Version, store::Error> {
        if stored.last_event_time_micros <= time_micros {
            return Ok(stored.version);
        }
        // The version is at least `low` and below `high`.
        let (mut low, mut high) = (0, stored.version);
        while high - low > 1 {
            let middle = low + (high - low) / 2;
            match self.event(middle)? {
                Some(event) if event.time_micros <= time_micros => low = middle,
                _ => high = middle,
            }
        }
        Ok(low)
    }

    /// Returns the event that led to `version`, or the first one after it if that was removed.
    fn event(&self, version: Version) -> Result<Option<StoredEvent>, store::Error> {
        let Some(before) = version.checked_sub(1) else { return Ok(None) };
        let page = self.source.page(&self.key, before, 1, 0)?;
        Ok(page.and_then(|page| page.events.into_iter().next()))
    }

    fn stored(&self) -> Result<Option<StoredEntity>, store::Error> {
        self.source.stored(&self.key)
    }

    /// Starts at the stored snapshot and the events read with it if that is early enough and usable, otherwise before the first event.
    fn begin(&self, stored: Option<StoredEntity>, until: Version) -> Option<Folding> {
        let kind = self.registry.get(self.key.kind())?;
        let start = Folding { state: kind.initial(), folded: 0, until };
        let Some(StoredEntity { snapshot, events, .. }) = stored else { return Some(start) };
        match snapshot {
            None => self.fold_events(start, events),
            Some(snapshot) if snapshot.version <= until => match refold::usable_state(&**kind, &snapshot) {
                Some(state) => self.fold_events(Folding { state, folded: snapshot.version, until }, events),
                None => Some(start),
            },
            Some(_) => Some(start),
        }
    }

    fn fold_some(&self, folding: Folding) -> Result<Option<Folding>, store::Error> {
        let wanted = usize::try_from(folding.until - folding.folded).unwrap_or(usize::MAX).min(FOLDED_AT_ONCE);
        let page = self.source.page(&self.key, folding.folded, wanted, PAGE_BYTES_MAX)?;
        // A history may begin after the wanted version.
        let is_wanted = |events: &Vec<StoredEvent>| events.first().is_some_and(|first| first.version <= folding.until);
        let events = page.map(|page| page.events).filter(is_wanted);
        Ok(events.and_then(|events| self.fold_events(folding, events)))
    }

    /// Folds those of `events`, which directly follow the folded ones, up to the final version.
    fn fold_events(&self, folding: Folding, events: Vec<StoredEvent>) -> Option<Folding> {
        let Folding { state, folded, until } = folding;
        let wanted = &events[..events.partition_point(|event| event.version <= until)];
        let folded = wanted.last().map_or(folded, |last| last.version);
        let state = fold_stored(&self.registry, &self.key, state, wanted)?;
        Some(Folding { state, folded, until })
    }
}

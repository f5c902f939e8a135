//! Reads for callers to whom a kind's access rules apply. To one who may not read it, an entity looks absent.
//!
//! The present state decides, also for the history and for past states. It is checked after the read and on the same replica, so
//! even a stale one shows nothing that was written after a member's removal.
//!
//! A script's states and events stay as the code of their time wrote them, so each is reduced by its own state version.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use berth_node_entity::access::Access;
use berth_node_entity::script::state_version_of;
use berth_node_storage::record::{EventBody, SUMMARY};
use berth_shared::caller::Claims;
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::planted::{self, Bug};
use berth_shared::protocol::access::User;
use berth_shared::protocol::message::{Consistency, Moment};
use berth_shared::seam::BootInstant;

use crate::Shard;
use crate::reads::polling::{Poll, Polled};
use crate::reads::reader::{EntityState, Error, Reader};
use crate::state::summary;

/// A caller with the role `use`, and the rules of the kind that it asks for.
#[derive(Clone, Debug)]
pub struct EndUser {
    pub access: Arc<Access>,
    pub principal: String,
    pub claims: Claims,
}

/// An entity as a replica has it now.
#[derive(Debug)]
pub struct Present {
    /// 0 if the entity has no events.
    pub version: Version,
    /// The whole state, or why there is none.
    pub state: Result<EntityState, Error>,
}

impl EndUser {
    pub fn user(&self) -> User<'_> {
        User { principal: &self.principal, claims: &self.claims }
    }

    /// Takes the rules of the newest deployment, which may have come after the request. Call it after a read and before the
    /// checks, so that nothing is shown under rules that are older than the data.
    pub fn catch_up(&mut self, shard: &Shard, key: &EntityKey) {
        if self.access.state_version().is_some()
            && !planted::is(Bug::StreamKeepsOldRules)
            && let Some(kind) = shard.state.program.newest().registry.get(key.kind())
        {
            self.access = kind.access().cloned().unwrap_or_default();
        }
    }

    /// The shown fields of an entity's present state, if the user may read it.
    pub fn view(&self, key: &EntityKey, state: &[u8], state_version: Option<u32>) -> Option<Bytes> {
        self.may_read(key, Some(state)).then(|| self.access.shown_at(state_version).state(state))
    }

    /// The shown fields of a state in a listing or a query, which has proved that the user may read it. That proof does not hold
    /// for a later state version.
    pub(super) fn reduce(&self, state: &[u8], state_version: Option<u32>) -> Option<Bytes> {
        (state_version <= self.access.state_version()).then(|| self.access.shown_at(state_version).state(state))
    }

    /// Converts the result of a read of the present state.
    pub fn current(
        mut self,
        shard: &Shard,
        key: &EntityKey,
        read: Result<EntityState, Error>,
    ) -> Result<EntityState, Error> {
        self.catch_up(shard, key);
        match read {
            Ok(read) => {
                let state = self.view(key, &read.state, read.state_version).ok_or(Error::NotFound)?;
                Ok(EntityState { state, ..read })
            }
            Err(error) if concerns_entity(&error) && !self.may_read(key, None) => Err(Error::NotFound),
            Err(error) => Err(error),
        }
    }

    /// Like [`Reader::past`].
    pub async fn past(
        mut self,
        reader: &Reader,
        key: &EntityKey,
        (moment, consistency): (Moment, Consistency),
        deadline: BootInstant,
    ) -> Result<EntityState, Error> {
        // Also checked first, so that a stranger cannot make the node fold a history.
        if self.barred_at(reader, key, consistency, 0).await?.is_some() {
            return Err(Error::NotFound);
        }
        let past = reader.past(key, moment, consistency, deadline).await;
        self.catch_up(&reader.shard, key);
        let version = past.as_ref().map_or(0, |past| past.version);
        if self.barred_at(reader, key, Consistency::Stale, version).await?.is_some() {
            return Err(Error::NotFound);
        }
        past.map(|past| EntityState { state: self.access.shown_at(past.state_version).state(&past.state), ..past })
    }

    /// Like [`Reader::poll`]. The events must then pass [`Self::shown_events`]. A stranger waits as for an entity that does not
    /// exist: through all events, until one lets it in.
    pub async fn poll(&mut self, reader: &Reader, key: &EntityKey, poll: &Poll) -> Result<Polled, Error> {
        let clock = &reader.shard.seams().clock;
        let (until, mut after) = (clock.now() + poll.wait, poll.after);
        loop {
            let polled = reader.poll(key, &Poll { after, wait: until.since(clock.now()), ..*poll }).await;
            self.catch_up(&reader.shard, key);
            let last = match &polled {
                Ok(polled) => polled.page.events.last().map_or(0, |event| event.version),
                Err(_) => return polled,
            };
            after = match self.barred_at(reader, key, Consistency::Stale, last).await? {
                None if after == poll.after => return polled,
                None => poll.after,
                Some(_) if poll.after > 0 || clock.now() >= until => return Err(Error::NotFound),
                Some(version) => version,
            };
        }
    }

    /// Reduces a page to what the user may see.
    pub fn shown_events(&self, mut polled: Polled) -> Polled {
        for event in &mut polled.page.events {
            let is_summary = event.event_type == SUMMARY;
            let state_version = if is_summary { summary::state_version(event) } else { state_version_of(&event.data) };
            let stored = EventBody { event_type: event.event_type.clone(), data: event.data.clone() };
            let EventBody { event_type, data } = self.access.shown_at(state_version).event(stored);
            (event.event_type, event.data, event.metadata) = (event_type, data, Bytes::new());
        }
        polled
    }

    /// Returns the entity's present version if the user may not read it, and `None` if it may. The state that decides is at least
    /// as new as `version_min`.
    pub async fn barred_at(
        &self,
        reader: &Reader,
        key: &EntityKey,
        consistency: Consistency,
        version_min: Version,
    ) -> Result<Option<Version>, Error> {
        if self.may_read(key, None) {
            return Ok(None);
        }
        let Present { version, state } = reader.present(key, consistency).await?;
        if version < version_min {
            return Err(Error::Behind);
        }
        Ok((!self.may_read(key, state.as_ref().ok().map(|read| &*read.state))).then_some(version))
    }

    fn may_read(&self, key: &EntityKey, state: Option<&[u8]>) -> bool {
        self.access.readers().includes_reader(self.user(), key, state, &[])
    }
}

impl Reader {
    /// Reads an entity together with its version, which a deleted one has too.
    pub async fn present(&self, key: &EntityKey, consistency: Consistency) -> Result<Present, Error> {
        let warrant = self.warrant(consistency, Duration::ZERO).await?;
        let resident = self.resident_of(key).await;
        self.confirm_key(warrant, key).await?;
        match resident {
            Ok(resident) => Ok(Present { version: resident.version, state: self.state_of(key, resident) }),
            Err(Error::NotFound) => Ok(Present { version: 0, state: Err(Error::NotFound) }),
            Err(error) => Err(error),
        }
    }
}

/// True if the error tells something about the entity, and not only about the node.
fn concerns_entity(error: &Error) -> bool {
    match error {
        Error::NotFound | Error::Deleted | Error::Removed { .. } | Error::Unreadable | Error::NoView | Error::Late => {
            true
        }
        Error::NotOwner | Error::Unconfirmed | Error::Behind | Error::Store(_) => false,
    }
}

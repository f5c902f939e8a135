//! Reads for callers to whom a kind's access rules apply. To one who may not read it, an entity looks absent.
//!
//! The present state decides, also for the history and for past states. It is checked after the read and on the same replica, so
//! even a stale one shows nothing that was written after a member's removal. That holds for the members of ancestors too, because a
//! family shares one log. Of a deleted entity, users see only the tombstone, which tells their open pages that it is gone. That stays so
//! when its id is used again.
//!
//! The present state also decides which rules add fields and events. [`Additions`] mean the rules that have judged them, so nothing
//! may take newer rules between a judgement and its use.
//!
//! A script's states and events stay as the code of their time wrote them, so each is reduced by its own state version.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use berth_node_entity::Registry;
use berth_node_entity::access::{Access, Addition, Range, Shown};
use berth_node_entity::script::state_version_of;
use berth_node_storage::record::{EventBody, SUMMARY};
use berth_shared::caller::Claims;
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::planted::{self, Bug};
use berth_shared::protocol::access::{Additions, User};
use berth_shared::protocol::message::{Consistency, Moment};
use berth_shared::protocol::query::{Condition, Definition, Selection, ancestor_of, ancestor_of_prefix};
use berth_shared::seam::BootInstant;

use crate::Shard;
use crate::reads::family::Ancestors;
use crate::reads::grounds::{self, Grounds};
use crate::reads::polling::{Poll, Polled};
use crate::reads::query;
use crate::reads::reader::{EntityState, Error, Reader, Warrant};
use crate::reads::rollups::Plan;
use crate::reads::wakers::Wakers;
use crate::state::summary;

/// A caller with the role `use`, and the rules of the kind that it asks for.
#[derive(Clone, Debug)]
pub struct EndUser {
    pub access: Arc<Access>,
    pub principal: String,
    pub claims: Claims,
    /// Set for a query or a listing that the states of ancestors must still allow.
    pending: Option<Arc<Pending>>,
    /// The last poll has found that the user may see only the tombstones up to this version.
    hidden_until: Version,
    /// The additions that the last poll has found.
    polled_additions: Additions,
}

/// The part of an entity that a user may see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sight {
    Content(Additions),
    /// A rule allows the user, but the entity does not exist.
    Tombstone,
    Nothing,
}

/// A range of entities below one ancestor.
#[derive(Debug)]
struct Pending {
    ancestor: EntityKey,
    index: Definition,
    /// There is at least one alternative.
    fixed: Vec<Fixed>,
}

/// The leading fields of an index that a query fixes, each with its text; see [`Range::fixed`].
type Fixed = Vec<(String, String)>;

/// An entity as a replica has it now.
#[derive(Debug)]
pub struct Present {
    /// 0 if the entity has no events, or is an [orphan](super::family).
    pub version: Version,
    /// The version of the last event, which an orphan has too.
    pub(super) stored_version: Version,
    /// The whole state, or why there is none.
    pub state: Result<EntityState, Error>,
    pub ancestors: Ancestors,
}

impl EndUser {
    pub fn new(access: Arc<Access>, principal: &str, claims: Claims) -> Self {
        let principal = principal.to_owned();
        Self { access, principal, claims, pending: None, hidden_until: 0, polled_additions: Additions::NONE }
    }

    pub fn user(&self) -> User<'_> {
        User { principal: &self.principal, claims: &self.claims }
    }

    /// Takes the rules of the newest deployment, which may have come after the request. Call it after a read and before the
    /// checks, so that nothing is shown under rules that are older than the data.
    pub fn catch_up(&mut self, shard: &Shard, key: &EntityKey) {
        if self.access.state_version().is_some() {
            self.take_rules(&shard.state.program.newest().registry, key.kind());
        }
    }

    pub(super) fn take_rules(&mut self, registry: &Registry, kind: &str) {
        if let Some(kind) =
            registry.get(kind).filter(|kind| kind.script().is_some() && !planted::is(Bug::StreamKeepsOldRules))
        {
            self.access = kind.access().cloned().unwrap_or_default();
        }
    }

    /// Catches up, and returns the states on which the rules for reading are judged.
    pub fn grounds(&mut self, reader: &Reader, key: &EntityKey, present: &Present) -> Grounds {
        let registry = reader.shard.newest_registry();
        self.take_rules(&registry, key.kind());
        present.grounds(reader, key, &registry, &[self.access.readers()])
    }

    /// Applies the rules to a query or totals, as far as they need no state. The error is a sentence for the user.
    pub fn for_selection(self, selection: &Selection) -> Result<Self, String> {
        let text = |it: &Condition| Some((it.field.clone(), it.value.whole_text()?));
        let ranges = selection.alternatives().into_iter().map(|fixed| fixed.into_iter().filter_map(text).collect());
        self.for_range(
            &selection.index.as_declared(),
            ranges.collect(),
            ancestor_of(&selection.kind, selection.fixed()),
        )
    }

    /// Likewise for a listing, which must then pass [`Self::may_list`].
    pub fn for_listing(self, kind: &str, prefix: &str) -> Result<Self, String> {
        self.for_range(&Definition::default(), vec![Fixed::new()], ancestor_of_prefix(kind, prefix))
    }

    fn for_range(self, index: &Definition, fixed: Vec<Fixed>, ancestor: Option<EntityKey>) -> Result<Self, String> {
        match (self.check_range(index, &fixed, &[], None), ancestor) {
            (Err(_), Some(ancestor)) => {
                self.check_range(index, &fixed, &[], Some(ancestor.kind()))?;
                Ok(Self { pending: Some(Arc::new(Pending { ancestor, index: index.clone(), fixed })), ..self })
            }
            (checked, _) => checked.map(|()| self),
        }
    }

    /// The rules must allow each of the alternatives in `fixed`.
    fn check_range(
        &self,
        index: &Definition,
        fixed: &[Fixed],
        ancestors: &[(EntityKey, Bytes)],
        assumed: Option<&str>,
    ) -> Result<(), String> {
        fixed.iter().try_for_each(|fixed| {
            let fixed: Vec<_> = fixed.iter().map(|(field, text)| (field.as_str(), text.as_str())).collect();
            self.access.check_query(self.user(), index, &Range { fixed: &fixed, ancestors }, assumed)
        })
    }

    /// The ancestor whose state, or those above it, must allow the query or listing. `None` if it is allowed already.
    pub fn deciding_ancestor(&self) -> Option<&EntityKey> {
        self.pending.as_ref().map(|pending| &pending.ancestor)
    }

    /// `grounds` has the states of the [deciding ancestor](Self::deciding_ancestor), and of those above it.
    pub(super) fn may_read_range(&self, grounds: Grounds) -> Result<bool, Error> {
        let is_allowed = self.is_allowed_by(&grounds);
        grounds.unless(is_allowed)
    }

    /// Like [`Self::may_read_range`]. A state that is left out allows nothing.
    pub(super) fn is_allowed_by(&self, grounds: &Grounds) -> bool {
        self.pending.as_ref().is_none_or(|it| self.check_range(&it.index, &it.fixed, &grounds.ancestors, None).is_ok())
    }

    /// Explains the refusal of a query whose rows the user may read, but not with the fields of its index.
    pub(super) fn hidden_field(&self, grounds: &Grounds) -> Option<String> {
        let Pending { index, fixed, .. } = self.pending.as_deref().filter(|_| self.access.adds_fields())?;
        self.check_range(&Definition::default(), fixed, &grounds.ancestors, None).ok()?;
        self.check_range(index, fixed, &grounds.ancestors, None).err()
    }

    /// Checks a listing against the present ancestors, at their owner.
    pub async fn may_list(&self, reader: &Reader, kind: &str) -> Result<bool, Error> {
        let Some(key) = self.deciding_ancestor() else { return Ok(true) };
        let present = reader.present(key, Consistency::Linearizable, Duration::ZERO).await?;
        let mut user = self.clone();
        let registry = reader.shard.newest_registry();
        user.take_rules(&registry, kind);
        user.may_read_range(user.grounds_below(reader, &registry, key, present))
    }

    /// The refusal that the present ancestors would give a query whose index does not exist. `None` if they allow it, or cannot
    /// be read.
    pub async fn refusal_by_ancestors(
        &self,
        reader: &Reader,
        kind: &str,
        consistency: Consistency,
    ) -> Option<query::Error> {
        let key = self.deciding_ancestor()?;
        let present = reader.present(key, consistency, Duration::ZERO).await.ok()?;
        let mut user = self.clone();
        let registry = reader.shard.newest_registry();
        user.take_rules(&registry, kind);

        let grounds = user.grounds_below(reader, &registry, key, present);
        let refusal = user.hidden_field(&grounds).map_or(query::Error::NoReader, query::Error::HiddenField);
        (!user.may_read_range(grounds).ok()?).then_some(refusal)
    }

    /// Applies the present rules and states to a read of a roll-up. The inner error is a sentence for the user.
    pub(super) async fn check_rollup(mut self, reader: &Reader, plan: &Plan) -> Result<Result<(), String>, Error> {
        let rollup = &plan.declared.definition;
        if let Some(key) = &plan.entity {
            self.catch_up(&reader.shard, key);
            let additions = self.check_content(reader, key, Consistency::Linearizable, 0).await?;
            return Ok(self.access.check_rollup(additions, rollup));
        }

        let grounds = self.grounds_of_groups(reader, plan).await?;
        let verdict = plan.selection.alternatives().iter().try_for_each(|fixed| {
            let fixed: Vec<_> = fixed.iter().map(|(field, text)| (field.as_str(), text.as_str())).collect();
            self.access.check_rollup_in(self.user(), &Range { fixed: &fixed, ancestors: &grounds.ancestors }, rollup)
        });
        grounds.unless(verdict.is_ok()).map(|_| verdict)
    }

    /// Takes the present rules, and returns the states that they name of the ancestors which a read of groups selects.
    pub(super) async fn grounds_of_groups(&mut self, reader: &Reader, plan: &Plan) -> Result<Grounds, Error> {
        let registry = reader.shard.newest_registry();
        self.take_rules(&registry, plan.kind);
        let Some(key) = ancestor_of(plan.kind, &plan.selection.fixed()) else { return Ok(Grounds::default()) };
        let present = reader.present(&key, Consistency::Linearizable, Duration::ZERO).await?;
        Ok(self.grounds_below(reader, &registry, &key, present))
    }

    /// The states that the rules for reading name, of the ancestor `key` and those above it. The rules must be those of `registry`.
    fn grounds_below(&self, reader: &Reader, registry: &Registry, key: &EntityKey, present: Present) -> Grounds {
        let Present { state, ancestors, .. } = present;
        let mut grounds = Grounds::default();
        let is_named = |key: &EntityKey| grounds::names(self.access.readers(), key);
        let nearest = state.ok().filter(|_| is_named(key)).map(|read| (key, read));
        for (key, read) in ancestors.read(reader, is_named).into_iter().chain(nearest) {
            grounds.add_ancestor(reader, registry, key, read.state, read.state_version);
        }
        grounds
    }

    /// True if the rules for reading name a field of the entity, and mean another state version than this one.
    pub fn cannot_judge(&self, state_version: Option<u32>) -> bool {
        self.access.state_version().is_some_and(|own| state_version != Some(own))
            && self.access.readers().names_own_field()
    }

    /// The shown fields of the present state of an entity without a parent, if the user may read it. Not for a state that the rules
    /// [cannot judge](Self::cannot_judge).
    pub fn view(&self, key: &EntityKey, state: &[u8], state_version: Option<u32>) -> Option<Bytes> {
        self.judge(key, Some(state)).map(|additions| self.access.state_for(additions, state, state_version))
    }

    /// The shown fields of a state in a listing or a query, which has proved that the user may read it. That proof does not hold
    /// for a later state version.
    pub(super) async fn reduce(
        &self,
        reader: &Reader,
        key: &EntityKey,
        state: &Bytes,
        state_version: Option<u32>,
    ) -> Option<Bytes> {
        if self.access.adds_fields()
            && let Some(shown) = Box::pin(self.clone().reduce_with_additions(reader, key, state, state_version)).await
        {
            return Some(shown);
        }
        (state_version <= self.access.state_version()).then(|| self.access.shown_at(state_version).state(state))
    }

    /// Judges one row by itself, with ancestors that are read after it. `None` if no rule adds anything. A state that cannot be
    /// read or is not migrated proves no addition, and does not hold up the page.
    async fn reduce_with_additions(
        mut self,
        reader: &Reader,
        key: &EntityKey,
        state: &Bytes,
        state_version: Option<u32>,
    ) -> Option<Bytes> {
        let names_ancestor = |addition: &Addition| addition.users().ancestor_fields().next().is_some();
        let parent = match key.parent().filter(|_| self.access.additions().iter().any(names_ancestor)) {
            Some(key) => reader.present(&key, Consistency::Stale, Duration::ZERO).await.ok().map(|read| (key, read)),
            None => None,
        };

        let registry = reader.shard.newest_registry();
        self.take_rules(&registry, key.kind());
        let grounds = parent.map(|(key, present)| self.grounds_below(reader, &registry, &key, present));
        let own = (!self.cannot_judge(state_version)).then_some(&**state);
        let additions = self.access.judge(self.user(), key, own, &grounds.unwrap_or_default().ancestors)?;
        (additions != Additions::NONE).then(|| self.access.state_for(additions, state, state_version))
    }

    /// Converts the result of a read of the present state, for an entity without a parent.
    pub fn current(
        mut self,
        reader: &Reader,
        key: &EntityKey,
        read: Result<EntityState, Error>,
    ) -> Result<EntityState, Error> {
        self.catch_up(&reader.shard, key);
        let judged = self.judge_alone(reader, key, read.as_ref().ok());
        self.shown(read, judged?)
    }

    /// Reads the present state of a child. A replica has `patience` to catch up with a session.
    pub async fn read_child(
        mut self,
        reader: &Reader,
        key: &EntityKey,
        consistency: Consistency,
        patience: Duration,
    ) -> Result<EntityState, Error> {
        let mut present = reader.present(key, consistency, patience).await?;
        if present.state.as_ref().is_ok_and(|read| reader.awaits_migration(key, read)) {
            Box::pin(reader.after_migration(key)).await?;
            present = reader.present(key, consistency, patience).await?;
        }
        let judged = self.grounds(reader, key, &present).judge(&self.access, self.user(), key)?;
        self.shown(present.state, judged)
    }

    fn shown(&self, read: Result<EntityState, Error>, judged: Option<Additions>) -> Result<EntityState, Error> {
        match (read, judged) {
            (Ok(read), Some(additions)) => {
                Ok(EntityState { state: self.access.state_for(additions, &read.state, read.state_version), ..read })
            }
            (Ok(_), None) => Err(Error::NotFound),
            (Err(error), None) if concerns_entity(&error) => Err(Error::NotFound),
            (Err(error), _) => Err(error),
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
        self.check_content(reader, key, consistency, 0).await?;
        self.check_past()?;
        let past = reader.past(key, moment, consistency, deadline).await;
        self.catch_up(&reader.shard, key);
        let version = past.as_ref().map_or(0, |past| past.version);
        let additions = self.check_content(reader, key, Consistency::Stale, version).await?;
        self.check_past()?;

        let past = past?;
        if reader.last_deletion(key, version).await? >= version {
            return Err(Error::NotFound);
        }
        Ok(EntityState { state: self.access.state_for(additions, &past.state, past.state_version), ..past })
    }

    fn check_past(&self) -> Result<(), Error> {
        if self.access.shows_past() { Ok(()) } else { Err(Error::PastHidden) }
    }

    /// True if a reader may see the state at `version`: the entity has not changed since, or it was not deleted since and its kind
    /// shows the past.
    pub async fn may_see_version(&self, reader: &Reader, key: &EntityKey, version: Version) -> bool {
        if self.access.shows_past() {
            return reader.last_deletion(key, version).await.is_ok_and(|deletion| deletion <= version);
        }
        reader.present(key, Consistency::Stale, Duration::ZERO).await.is_ok_and(|now| now.version == version)
    }

    /// Like [`Reader::poll`]. The events must then pass [`Self::shown_events`]. A stranger waits as for an entity that does not
    /// exist: through all events, until one lets it in.
    pub async fn poll(&mut self, reader: &Reader, key: &EntityKey, poll: &Poll) -> Result<Polled, Error> {
        if planted::is(Bug::RuleBeforeRead) && key.has_parent() && self.additions_now(reader, key, 0).await?.is_some() {
            return reader.poll(key, poll).await;
        }
        let clock = &reader.shard.seams().clock;
        let (until, mut after) = (clock.now() + poll.wait, poll.after);
        let mut wakers = (!poll.wait.is_zero()).then(|| Wakers::new(reader, key, poll.consistency)).transpose()?;
        loop {
            let polled = reader.page(key, &Poll { after, ..*poll }).await;
            self.catch_up(&reader.shard, key);
            let is_late = clock.now() >= until;
            match &polled {
                // Without ancestors, only an event can change who may read.
                Ok(found) if found.page.events.is_empty() && !is_late && !key.has_parent() => {}
                Ok(found) => {
                    let last = found.page.events.last().map_or(0, |event| event.version);
                    let (sight, version) = self.sight(reader, key, Consistency::Stale, last).await?;
                    self.hidden_until = match (sight, found.page.events.first()) {
                        (Sight::Content(_), Some(first)) => reader.last_deletion(key, first.version).await?,
                        _ => Version::MAX,
                    };
                    self.polled_additions = sight.additions().unwrap_or_default();
                    match (sight == Sight::Nothing).then_some(version) {
                        None if after != poll.after => {
                            after = poll.after;
                            continue;
                        }
                        None if last > 0 || is_late => return polled,
                        None => {}
                        Some(_) if poll.after > 0 || is_late => return Err(Error::NotFound),
                        Some(version) => after = version,
                    }
                }
                Err(Error::NotFound) if poll.after == 0 && !is_late => after = 0,
                Err(_) => return polled,
            }
            if let Some(wakers) = &mut wakers {
                wakers.wait(until).await?;
            }
        }
    }

    /// Reduces a page to what the user may see.
    pub fn shown_events(&self, mut polled: Polled) -> Polled {
        let nothing = Shown::default();
        for event in &mut polled.page.events {
            let is_summary = event.event_type == SUMMARY;
            let state_version = if is_summary { summary::state_version(event) } else { state_version_of(&event.data) };
            let stored = EventBody { event_type: event.event_type.clone(), data: event.data.clone() };
            let EventBody { event_type, data } = if event.version <= self.hidden_until {
                nothing.event(stored)
            } else {
                self.access.event_for(self.polled_additions, stored, state_version)
            };
            (event.event_type, event.data, event.metadata) = (event_type, data, Bytes::new());
        }
        polled
    }

    /// The user's additions on this replica, or `None` if the user may not see the entity's content. The state that decides is at
    /// least as new as `version_min`.
    pub async fn additions_now(
        &mut self,
        reader: &Reader,
        key: &EntityKey,
        version_min: Version,
    ) -> Result<Option<Additions>, Error> {
        Ok(self.sight(reader, key, Consistency::Stale, version_min).await?.0.additions())
    }

    /// Like [`Self::additions_now`], and fails as a read of the present state would.
    async fn check_content(
        &mut self,
        reader: &Reader,
        key: &EntityKey,
        consistency: Consistency,
        version_min: Version,
    ) -> Result<Additions, Error> {
        match self.sight(reader, key, consistency, version_min).await? {
            (Sight::Content(additions), _) => Ok(additions),
            (Sight::Tombstone, 1..) => Err(Error::Deleted),
            _ => Err(Error::NotFound),
        }
    }

    /// Also returns the version for which that holds.
    async fn sight(
        &mut self,
        reader: &Reader,
        key: &EntityKey,
        consistency: Consistency,
        version_min: Version,
    ) -> Result<(Sight, Version), Error> {
        if let Some(additions) = self.judge(key, None).filter(|it| !self.access.may_add_to(*it, self.user(), key)) {
            let warrant = reader.warrant(consistency, Duration::ZERO).await?;
            let lineage = Box::pin(reader.lineage(key)).await;
            reader.confirm_key(warrant, key).await?;
            return match lineage {
                Ok(lineage) if lineage.is_deleted() => Ok((Sight::Tombstone, lineage.stored_version())),
                Ok(lineage) if lineage.stored_version() > 0 => Ok((Sight::Content(additions), version_min)),
                Ok(_) | Err(Error::NotFound) if version_min == 0 => Ok((Sight::Content(additions), 0)),
                Ok(_) => Err(Error::NotFound),
                Err(error) => Err(error),
            };
        }
        let present = reader.present(key, consistency, Duration::ZERO).await?;
        if present.stored_version < version_min {
            return Err(Error::Behind);
        }
        let judged = match key.has_parent() {
            true => self.grounds(reader, key, &present).judge(&self.access, self.user(), key)?,
            false => self.judge_alone(reader, key, present.state.as_ref().ok())?,
        };
        let sight = match (judged, present.state) {
            (None, _) => Sight::Nothing,
            (_, Err(Error::Deleted | Error::NotFound)) => Sight::Tombstone,
            (Some(additions), _) => Sight::Content(additions),
        };
        Ok((sight, present.stored_version))
    }

    /// Applies the rules to an entity without a parent. Fails if that depends on a state which has yet to be migrated.
    fn judge_alone(
        &mut self,
        reader: &Reader,
        key: &EntityKey,
        read: Option<&EntityState>,
    ) -> Result<Option<Additions>, Error> {
        let Some(other) = read.filter(|read| self.cannot_judge(read.state_version)) else {
            return Ok(self.judge(key, read.map(|read| &*read.state)));
        };
        // The state may also be newer than the rules.
        let (registry, mut grounds) = (reader.shard.newest_registry(), Grounds::default());
        self.take_rules(&registry, key.kind());
        if grounds.is_current(reader, &registry, key, other.state_version) {
            grounds.own = Some(other.state.clone());
        }
        grounds.judge(&self.access, self.user(), key)
    }

    /// Applies the rules that name no ancestor.
    fn judge(&self, key: &EntityKey, state: Option<&[u8]>) -> Option<Additions> {
        self.access.judge(self.user(), key, state, &[])
    }
}

impl Sight {
    fn additions(self) -> Option<Additions> {
        if let Self::Content(additions) = self { Some(additions) } else { None }
    }
}

impl Reader {
    /// Reads an entity together with its ancestors and its version, which a deleted one has too.
    pub async fn present(
        &self,
        key: &EntityKey,
        consistency: Consistency,
        patience: Duration,
    ) -> Result<Present, Error> {
        let warrant = self.warrant(consistency, patience).await?;
        let lineage = self.lineage(key).await;
        self.confirm_key(warrant, key).await?;
        match lineage {
            Ok(lineage) => Ok(Present {
                version: lineage.version(),
                stored_version: lineage.stored_version(),
                state: lineage.state(self, key),
                ancestors: lineage.ancestors,
            }),
            Err(Error::NotFound) => Ok(Present {
                version: 0,
                stored_version: 0,
                state: Err(Error::NotFound),
                ancestors: Ancestors::default(),
            }),
            Err(error) => Err(error),
        }
    }

    /// The version of the last deletion that was not undone. If there is none from `version` on, the result is lower than that.
    async fn last_deletion(&self, key: &EntityKey, version: Version) -> Result<Version, Error> {
        let deletions = Box::pin(self.shard.deletions(key, version.saturating_sub(1))).await;
        self.confirm_key(Warrant::Replica, key).await?;
        Ok(deletions?.last().unwrap_or(0))
    }
}

/// True if the error tells something about the entity, and not only about the node.
fn concerns_entity(error: &Error) -> bool {
    match error {
        Error::NotFound
        | Error::Deleted
        | Error::Removed { .. }
        | Error::Unreadable
        | Error::NoView
        | Error::ExpiryFailed
        | Error::ExpiryUnmigrated(_)
        | Error::Late => true,
        Error::NotOwner
        | Error::Unconfirmed
        | Error::Behind
        | Error::PastHidden
        | Error::ViewOutdated
        | Error::Expiring
        | Error::Migrating(_)
        | Error::MigrationFailed(_)
        | Error::Store(_) => false,
    }
}

//! The states on which access rules are judged. A rule means the fields of its own deployment, so a state of an earlier
//! state version proves nothing. Such a state is left out, and the owner migrates it ahead of the pass.
//! So it does for an entity that is read by its id.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use berth_node_entity::Registry;
use berth_node_entity::access::{Access, Audience};
use berth_shared::key::EntityKey;
use berth_shared::protocol::access::{Additions, User};
use berth_shared::seam::BootInstant;

use crate::reads::end_user::Present;
use crate::reads::reader::{EntityState, Error, Reader};

/// Limit on the migrations that reads of one shard wait for, and on the failed ones that it remembers.
const MIGRATIONS_MAX: usize = 128;
/// Time after which a read has a failed migration tried again.
const FAILURE_TIME: Duration = Duration::from_secs(10);
/// A read looks this often whether its entity is migrated. After that, the gateway tries again.
const LOOKS_MAX: usize = 100;
const LOOK_PAUSE: Duration = Duration::from_millis(5);

/// States as JSON, each of the state version that the rules expect.
#[derive(Debug, Default)]
pub struct Grounds {
    pub own: Option<Bytes>,
    pub ancestors: Vec<(EntityKey, Bytes)>,
    /// Set if a state is left out. It is the answer for each user whom the rules do not allow without that state.
    pub gap: Option<Error>,
}

/// The migrations that reads of one shard need.
#[derive(Debug, Default)]
pub(crate) struct Migrations {
    pub(crate) wanted: BTreeSet<EntityKey>,
    /// Each with the time of its next attempt.
    failed: BTreeMap<EntityKey, BootInstant>,
}

impl Present {
    /// The states that these audiences name. They must be those of `registry`, which must have been taken after the read.
    pub fn grounds(&self, reader: &Reader, key: &EntityKey, registry: &Registry, audiences: &[&Audience]) -> Grounds {
        let mut grounds = Grounds::default();
        let is_named = |key: &EntityKey| audiences.iter().any(|audience| names(audience, key));
        for (key, read) in self.ancestors.read(reader, is_named) {
            grounds.add_ancestor(reader, registry, key, read.state, read.state_version);
        }
        if let Ok(read) = &self.state {
            let is_judged = audiences.iter().any(|audience| audience.names_own_field());
            if !is_judged || grounds.is_current(reader, registry, key, read.state_version) {
                grounds.own = Some(read.state.clone());
            }
        }
        grounds
    }
}

impl Grounds {
    /// The additions that the user gets of the entity `key`, or `None` if the user may not read it. Fails if that depends on a
    /// state which is left out.
    pub(super) fn judge(self, access: &Access, user: User<'_>, key: &EntityKey) -> Result<Option<Additions>, Error> {
        let judged = access.judge(user, key, self.own.as_deref(), &self.ancestors);
        match self.gap {
            Some(gap) if judged.is_none_or(|found| access.may_add_to(found, user, key)) => Err(gap),
            _ => Ok(judged),
        }
    }

    /// Passes on a verdict of the rules, unless it is a refusal that a missing state may have caused.
    pub(super) fn unless(self, is_allowed: bool) -> Result<bool, Error> {
        self.gap.filter(|_| !is_allowed).map_or(Ok(is_allowed), Err)
    }

    pub(super) fn add_ancestor(
        &mut self,
        reader: &Reader,
        registry: &Registry,
        key: &EntityKey,
        json: Bytes,
        state_version: Option<u32>,
    ) {
        if self.is_current(reader, registry, key, state_version) {
            self.ancestors.push((key.clone(), json));
        }
    }

    /// True if rules may look at this state. Otherwise notes the gap.
    pub(super) fn is_current(
        &mut self,
        reader: &Reader,
        registry: &Registry,
        key: &EntityKey,
        state_version: Option<u32>,
    ) -> bool {
        let Some(kind) = registry.get(key.kind()).and_then(|kind| Some(kind.script()?.definition())) else {
            return true;
        };
        if state_version == Some(kind.state_version) {
            return true;
        }
        // A removed kind migrates nothing any more.
        if !kind.is_removed {
            self.gap = Some(reader.want_migration(key));
        }
        false
    }
}

/// True if a rule names a field of this ancestor.
pub(super) fn names(audience: &Audience, ancestor: &EntityKey) -> bool {
    audience.ancestor_fields().any(|(kind, _)| kind == ancestor.kind())
}

impl Reader {
    /// True if the state has an earlier version than its kind.
    pub(super) fn awaits_migration(&self, key: &EntityKey, read: &EntityState) -> bool {
        let Some(stored) = read.state_version else { return false };
        let registry = self.shard.registry();
        let kind = registry.get(key.kind()).and_then(|kind| Some(kind.script()?.definition()));
        kind.is_some_and(|kind| !kind.is_removed && stored < kind.state_version)
    }

    /// Returns once the entity is migrated, because a caller would mistake an earlier shape or unit for the present one. If its
    /// migration fails, the stored state is all there is, and a finding counts such entities.
    pub(super) async fn after_migration(&self, key: &EntityKey) -> Result<(), Error> {
        for _ in 0..LOOKS_MAX {
            let read = self.stored_resident(key).await.and_then(|resident| self.state_of(key, resident));
            if !read.is_ok_and(|read| self.awaits_migration(key, &read)) {
                return Ok(());
            }
            match self.want_migration(key) {
                Error::Migrating(_) => self.shard.seams.spawner.sleep(LOOK_PAUSE).await,
                Error::MigrationFailed(_) => return Ok(()),
                error => return Err(error),
            }
        }
        Err(Error::Migrating(key.kind().to_owned()))
    }

    /// Asks for the migration of an entity, and returns the answer for a read that needs it.
    pub(super) fn want_migration(&self, key: &EntityKey) -> Error {
        if self.owned_in().is_none() {
            return Error::Behind;
        }
        let now = self.shard.seams.clock.now();
        {
            let mut migrations = self.shard.reads.migrations.lock();
            if migrations.failed.get(key).is_some_and(|until| now < *until) {
                return Error::MigrationFailed(key.kind().to_owned());
            }
            if migrations.wanted.len() < MIGRATIONS_MAX {
                migrations.wanted.insert(key.clone());
            }
        }
        self.shard.state.agenda_changed.notify_waiters();
        Error::Migrating(key.kind().to_owned())
    }
}

impl Migrations {
    pub(crate) fn note_failure(&mut self, key: EntityKey, now: BootInstant) {
        self.failed.retain(|_, until| now < *until);
        if self.failed.len() < MIGRATIONS_MAX {
            self.failed.insert(key, now + FAILURE_TIME);
        }
    }
}

//! The runner's rules for expiry: which entities it deletes, which a guard keeps, and which users learn that they are too late.

use berth_types::event::EventBody;
use bytes::Bytes;

use super::runner::{Effects, Error, Runner};
use super::users::Caller;
use crate::EntityKey;
use crate::access::{Audience, Standing};
use crate::family::Life;

impl Runner {
    /// Deletes the entities of the family whose expiry has come and is not held back. Returns true if there were any.
    pub(super) fn expire_overdue(&mut self, effects: &mut Effects) -> Result<bool, Error> {
        let mut has_deleted = false;
        while let Some(key) = self.first_expired()? {
            let going: Vec<_> = self.existing_from(&key).map(|runner| runner.key.clone()).collect();
            let change = self.runner_of(&key).removal(EventBody::tombstone())?;
            self.commit_all(vec![change], effects)?;

            for key in going {
                self.runner_of(&key).has_expired = true;
            }
            has_deleted = true;
        }
        Ok(has_deleted)
    }

    /// True if the entity or an ancestor has expired, none was deleted otherwise, and `caller` was among this audience until then.
    pub(super) fn was_among(&self, caller: &Caller, audience: &Audience) -> Result<bool, Error> {
        let lineage = self.key.lineage().filter_map(|key| self.family_member(&key));
        let deleted: Vec<_> = lineage.filter(|runner| runner.life() == Life::Deleted).collect();
        if deleted.is_empty() || !deleted.iter().all(|runner| runner.has_expired) {
            return Ok(false);
        }

        let life = if self.has_expired { Life::Exists } else { self.life() };
        let state = |key: &EntityKey| self.family_member(key).map_or(Ok(None), Self::state_before_expiry);
        audience.includes(caller.user(), Standing { key: &self.key, life }, state)
    }

    fn state_before_expiry(&self) -> Result<Option<Bytes>, Error> {
        let state = if self.has_expired { self.last_state.as_ref() } else { self.exists.then_some(&self.state) };
        Ok(state.map(|state| self.kind.state_json(state)).transpose()?)
    }

    fn first_expired(&self) -> Result<Option<EntityKey>, Error> {
        let is_overdue = |it: &&Self| it.expiry.is_some_and(|at| at <= self.now) && it.key.root() == self.key.root();
        let mut overdue: Vec<_> = self.relatives.values().chain([self]).filter(is_overdue).collect();
        overdue.sort_by_key(|runner| runner.expiry);

        for runner in overdue {
            if !self.holds_back(runner)? {
                return Ok(Some(runner.key.clone()));
            }
        }
        Ok(None)
    }

    /// True if `overdue` or a descendant waits for a call, and the guard of either objects.
    fn holds_back(&self, overdue: &Self) -> Result<bool, Error> {
        let waits = |it: &&Self| it.has_calls_at(self.now) || it.runs_result || !it.parked_results.is_empty();
        for caller in self.existing_from(&overdue.key).filter(waits) {
            if !caller.kind.deletable(&caller.state)? || !overdue.kind.deletable(&overdue.state)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The entity with this key and its descendants, as far as they exist.
    fn existing_from<'a>(&'a self, key: &'a EntityKey) -> impl Iterator<Item = &'a Self> {
        let all = self.relatives.values().chain([self]);
        all.filter(move |runner| runner.exists && runner.key.lineage().any(|member| member == *key))
    }
}

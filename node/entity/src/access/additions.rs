//! The rules for reading that show more than the kind's own lists, and what a user sees through those that hold. Every path that
//! gives a state or an event to a user reduces it here.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use serde_json::Value;

use berth_types::access::{Additions, User};
use berth_types::event::{EventBody, SUMMARY};
use berth_types::key::EntityKey;

use super::{Access, Audience, Names, Shown};
use crate::allow::Who;
use crate::script::FormerVersions;

/// Limit on the combinations of rules and state versions that one kind keeps prepared. A full cache is emptied.
const PREPARED_MAX: usize = 256;

/// A rule for reading that shows further fields or events.
#[derive(Debug)]
pub struct Addition {
    pub(super) who: Who,
    pub(super) users: Audience,
    pub(super) names: Names,
}

/// What the last deployments of a script kind's earlier state versions have shown. Each entry holds up to the next one.
#[derive(Debug, Default)]
pub(crate) struct Earlier {
    pub(crate) shown: BTreeMap<u32, Names>,
    pub(crate) added: BTreeMap<u32, Vec<(Who, Names)>>,
    pub(crate) declared: FormerVersions,
}

/// The additions of one kind. It is empty for a kind without any.
#[derive(Debug, Default)]
pub(super) struct AddingRules {
    /// In the order of the bits of [`Additions`].
    pub(super) rules: Vec<Addition>,
    pub(super) earlier: Earlier,
    description: Value,
    prepared: Mutex<Prepared>,
}

/// By the rules that hold, and by the state version if that is an earlier one.
type Prepared = BTreeMap<(Additions, Option<u32>), Arc<Shown>>;

impl Addition {
    /// The users of this one rule.
    pub fn users(&self) -> &Audience {
        &self.users
    }

    /// The added fields, each as names that are joined by dots.
    pub fn state(&self) -> &[String] {
        &self.names.state
    }

    pub fn events(&self) -> &[String] {
        &self.names.events
    }
}

impl Access {
    /// The rules for reading that show further fields or events, in the order of the bits of [`Additions`].
    pub fn additions(&self) -> &[Addition] {
        &self.adding.rules
    }

    /// True if two readers may see different fields of one state.
    pub fn adds_fields(&self) -> bool {
        self.additions().iter().any(|addition| !addition.state().is_empty())
    }

    /// The additions that `user` gets of an entity, or `None` if the user may not read it. A condition fails if its state is not
    /// given.
    pub fn judge(
        &self,
        user: User<'_>,
        key: &EntityKey,
        state: Option<&[u8]>,
        ancestors: &[(EntityKey, Bytes)],
    ) -> Option<Additions> {
        let Ok(judged) = self.judge_by(|users| Ok::<_, Infallible>(users.includes_reader(user, key, state, ancestors)));
        judged
    }

    /// Like [`Self::judge`]. `includes` tells whether the user is in an audience.
    pub(crate) fn judge_by<E>(&self, includes: impl Fn(&Audience) -> Result<bool, E>) -> Result<Option<Additions>, E> {
        if !includes(&self.readers)? {
            return Ok(None);
        }
        self.additions().iter().map(|addition| includes(&addition.users)).collect::<Result<_, E>>().map(Some)
    }

    /// True if states that were left out when `found` was judged could give the user further additions.
    pub fn may_add_to(&self, found: Additions, user: User<'_>, key: &EntityKey) -> bool {
        let mut places = self.additions().iter().enumerate();
        places.any(|(place, addition)| !found.has(place) && addition.users.may_include_reader(user, key))
    }

    /// The part of a state with this [state version](crate::erased::State::script_version) that a reader with these additions sees.
    pub fn state_for(&self, additions: Additions, state: &[u8], state_version: Option<u32>) -> Bytes {
        self.with_shown(additions, state_version, |shown| shown.state(state))
    }

    /// Like [`Self::state_for`], for an event. A summary is a past state.
    pub fn event_for(&self, additions: Additions, event: EventBody, state_version: Option<u32>) -> EventBody {
        if !self.shows_past && event.event_type == SUMMARY {
            return self.nothing.event(event);
        }
        self.with_shown(additions, state_version, |shown| shown.event(event))
    }

    /// The names that a reader with these additions sees.
    pub(super) fn names_for(&self, additions: Additions) -> Names {
        self.names.with(self.adding.among(additions).map(|addition| &addition.names))
    }

    fn with_shown<T>(&self, additions: Additions, state_version: Option<u32>, reduce: impl FnOnce(&Shown) -> T) -> T {
        let earlier_version = match (self.state_version, state_version) {
            _ if additions == Additions::NONE => return reduce(self.shown_at(state_version)),
            (None, _) => None,
            (Some(own), Some(version)) if version <= own => (version < own).then_some(version),
            (Some(_), _) => return reduce(&self.nothing),
        };
        reduce(&self.prepared(additions, earlier_version))
    }

    fn prepared(&self, additions: Additions, earlier_version: Option<u32>) -> Arc<Shown> {
        let lock = || self.adding.prepared.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(shown) = lock().get(&(additions, earlier_version)) {
            return shown.clone();
        }

        let mut names = self.names_for(additions);
        if let Some(version) = earlier_version {
            names = names.common(&self.adding.names_at(additions, version));
        }
        // Each name was checked with its rule, so this does not fail.
        let shown = Arc::new(Shown::new(&names, &self.adding.description).unwrap_or_default());

        let mut prepared = lock();
        if prepared.len() == PREPARED_MAX {
            prepared.clear();
        }
        prepared.insert((additions, earlier_version), shown.clone());
        shown
    }
}

impl AddingRules {
    pub(super) fn new(rules: Vec<Addition>, description: &Value) -> Self {
        let description = if rules.is_empty() { Value::Null } else { description.clone() };
        Self { rules, description, ..Self::default() }
    }

    pub(super) fn among(&self, additions: Additions) -> impl Iterator<Item = &Addition> {
        self.rules.iter().enumerate().filter(move |(place, _)| additions.has(*place)).map(|(_, addition)| addition)
    }

    /// The names that an earlier state version has shown to a user who has these additions today. Its own rules cannot be judged
    /// any more, so one of them counts only if a rule of today has the same conditions.
    pub(super) fn names_at(&self, additions: Additions, version: u32) -> Names {
        let Some((_, shown)) = self.earlier.shown.range(..=version).next_back() else { return Names::default() };
        let added = self.earlier.added.range(..=version).next_back().into_iter().flat_map(|(_, rules)| rules);
        let holding = added.filter(|(who, _)| self.among(additions).any(|addition| addition.who == *who));
        shown.with(holding.map(|(_, names)| names))
    }
}

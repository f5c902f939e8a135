//! The users who may do one thing with a kind's entities: the union of the rules for it. Pure.

use std::convert::Infallible;
use std::sync::Arc;

use berth_types::access::{Readers, User};

use super::members;
use crate::allow::Who;

/// The users that any of some rules name. The default is nobody. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Audience(Arc<[Who]>);

/// The facts about an entity that rules need, besides its state.
#[derive(Clone, Copy, Debug)]
pub struct Standing<'a> {
    pub id: &'a str,
    /// True if it has never had an event.
    pub is_new: bool,
}

impl Audience {
    pub(super) fn new(rules: impl Iterator<Item = Who>) -> Self {
        Self(rules.collect())
    }

    pub fn is_nobody(&self) -> bool {
        self.0.is_empty()
    }

    /// True if a rule names `user`. `state` is called only if the answer depends on it. It returns the state's JSON, or `None` if
    /// the entity does not exist.
    pub fn includes<J: AsRef<[u8]>, E>(
        &self,
        user: User<'_>,
        entity: Standing<'_>,
        state: impl FnOnce() -> Result<Option<J>, E>,
    ) -> Result<bool, E> {
        let holds = |who: &Who| match *who {
            Who::Id => user.is_named(entity.id),
            Who::New => entity.is_new && !user.is_anonymous(),
            who => holds_for_kind(who, user),
        };
        if self.0.iter().any(holds) {
            return Ok(true);
        }
        if user.is_anonymous() || self.member_fields().next().is_none() {
            return Ok(false);
        }
        let is_member =
            |state: J| self.member_fields().any(|field| members::contain(state.as_ref(), field, user.principal));
        Ok(state()?.is_some_and(is_member))
    }

    /// Like [`Self::includes`], for reading. With `None` as the state, only rules that need none count.
    pub fn includes_reader(&self, user: User<'_>, id: &str, state: Option<&[u8]>) -> bool {
        let Ok(is_included) = self.includes(user, Standing { id, is_new: false }, || Ok::<_, Infallible>(state));
        is_included
    }

    /// True if a rule names `user` for every entity of the kind.
    pub fn covers_kind(&self, user: User<'_>) -> bool {
        self.0.iter().any(|who| holds_for_kind(*who, user))
    }

    /// Lists the audience of an entity with this state. With `only`, no other principal is listed.
    pub fn list(&self, state: Option<&[u8]>, only: Option<&str>) -> Readers {
        let mut readers = Readers::default();
        for who in self.0.iter() {
            match (*who, state, only) {
                (Who::Anyone, ..) => readers.anyone = true,
                (Who::Id, ..) => readers.namesake = true,
                (Who::Claim(name, value), ..) => readers.claims.push((name.to_owned(), value.to_owned())),
                (Who::In(field), Some(state), None) => readers.principals.extend(members::all(state, field)),
                (Who::In(field), Some(state), Some(only)) if members::contain(state, field, only) => {
                    readers.principals.push(only.to_owned());
                }
                (Who::In(_) | Who::New, ..) => {}
            }
        }
        readers.principals.sort_unstable();
        readers.principals.dedup();
        readers
    }

    /// Names each rule's users, such as `anyone`, `in:members` or `claim:roles=staff`. Rehearsals compare these names between
    /// releases, so they never change.
    pub fn names(&self) -> Vec<String> {
        let name = |who: &Who| match who {
            Who::Anyone => "anyone".to_owned(),
            Who::New => "new".to_owned(),
            Who::Id => "id".to_owned(),
            Who::In(field) => format!("in:{field}"),
            Who::Claim(name, value) => format!("claim:{name}={value}"),
        };
        self.0.iter().map(name).collect()
    }

    /// The fields of all [`Who::In`] rules.
    pub(super) fn member_fields(&self) -> impl Iterator<Item = &'static str> {
        self.0.iter().filter_map(|who| if let Who::In(field) = who { Some(*field) } else { None })
    }
}

fn holds_for_kind(who: Who, user: User<'_>) -> bool {
    match who {
        Who::Anyone => true,
        Who::Claim(name, value) => user.has_claim(name, value),
        Who::New | Who::Id | Who::In(_) => false,
    }
}

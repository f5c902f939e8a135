//! The users who may do one thing with a kind's entities: the union of the rules for it. Pure.

use std::convert::Infallible;
use std::sync::Arc;

use berth_types::access::{Readers, User};
use berth_types::field_path::FieldPath;
use berth_types::key::EntityKey;
use bytes::Bytes;

use super::rule::{Condition, Membership, Rule};
use crate::family::Life;

/// The users that any of some rules name. The default is nobody. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Audience {
    rules: Arc<[Rule]>,
    /// True for a command, which may create its entity.
    may_create: bool,
}

/// The facts about an entity that rules need, besides its state.
#[derive(Clone, Copy, Debug)]
pub struct Standing<'a> {
    pub key: &'a EntityKey,
    pub life: Life,
}

/// What all entities of a query or a listing have in common. The default is the whole kind.
#[derive(Clone, Copy, Debug, Default)]
pub struct Range<'a> {
    /// Fields of an index, each with the text that it has in every entity.
    pub fixed: &'a [(&'a str, &'a str)],
    /// The common ancestors that exist, with their states as JSON.
    pub ancestors: &'a [(EntityKey, Bytes)],
}

impl Audience {
    pub(super) fn new(rules: impl Iterator<Item = Rule>, may_create: bool) -> Self {
        Self { rules: rules.collect(), may_create }
    }

    pub fn is_nobody(&self) -> bool {
        self.rules.is_empty()
    }

    /// True if a rule names `user`. `state` is called only if the answer depends on it, with the key of the entity or of an
    /// ancestor. It returns the state's JSON, or `None` if that entity does not exist.
    pub fn includes<J: AsRef<[u8]>, E>(
        &self,
        user: User<'_>,
        entity: Standing<'_>,
        mut state: impl FnMut(&EntityKey) -> Result<Option<J>, E>,
    ) -> Result<bool, E> {
        let mut own = None;
        let mut has = |membership: Membership| {
            let includes =
                |key, json: Option<&J>| json.is_some_and(|json| membership.includes(user, key, json.as_ref()));
            let Some(kind) = membership.ancestor else {
                if own.is_none() {
                    own = Some(state(entity.key)?);
                }
                return Ok(includes(entity.key, own.as_ref().and_then(Option::as_ref)));
            };
            let Some(key) = entity.key.ancestor(kind) else { return Ok(false) };
            Ok(state(&key)?.is_some_and(|json| membership.includes(user, &key, json.as_ref())))
        };
        // A rule on an ancestor also holds for children that do not exist, so creating one takes a rule that says so.
        let needs_new = self.may_create && entity.key.has_parent() && entity.life != Life::Exists;
        for needs_state in [false, true] {
            for rule in self.rules.iter().filter(|rule| rule.memberships().next().is_some() == needs_state) {
                if (!needs_new || rule.has(Condition::New)) && rule.holds(user, entity, &mut has)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Like [`Self::includes`], for reading. A condition fails if its state is not given.
    pub fn includes_reader(
        &self,
        user: User<'_>,
        key: &EntityKey,
        state: Option<&[u8]>,
        ancestors: &[(EntityKey, Bytes)],
    ) -> bool {
        let state_of = |wanted: &EntityKey| {
            let ancestor = || ancestors.iter().find(|(key, _)| key == wanted).map(|(_, json)| &**json);
            Ok::<_, Infallible>(if wanted == key { state } else { ancestor() })
        };
        let Ok(is_included) = self.includes(user, Standing { key, life: Life::Exists }, state_of);
        is_included
    }

    /// True if a rule names `user` in some state of the entity and its ancestors.
    pub(super) fn may_include_reader(&self, user: User<'_>, key: &EntityKey) -> bool {
        let entity = Standing { key, life: Life::Exists };
        self.rules.iter().any(|rule| rule.holds(user, entity, |_| Ok::<_, Infallible>(true)) == Ok(true))
    }

    /// True if a rule names `user` for every entity of the kind.
    pub fn covers_kind(&self, user: User<'_>) -> bool {
        self.covers(user, &Range::default())
    }

    /// True if a rule names `user` for every entity of the range.
    pub fn covers(&self, user: User<'_>, range: &Range<'_>) -> bool {
        self.rules.iter().any(|rule| rule.covers(user, range))
    }

    /// Lists the audience of an entity with this state and these ancestors. With `only`, no other principal is listed.
    pub fn list(
        &self,
        key: &EntityKey,
        state: Option<&[u8]>,
        ancestors: &[(EntityKey, Bytes)],
        only: Option<&str>,
    ) -> Readers {
        self.list_among(key, state, ancestors, only.as_ref().map(std::slice::from_ref))
    }

    /// Like [`Self::list`], for several principals.
    pub fn list_among(
        &self,
        key: &EntityKey,
        state: Option<&[u8]>,
        ancestors: &[(EntityKey, Bytes)],
        only: Option<&[&str]>,
    ) -> Readers {
        let mut readers = Readers::default();
        for joint in self.rules.iter().filter_map(|rule| rule.list(key, state, ancestors, only)) {
            readers.add(joint, key.id());
        }
        readers.principals.sort_unstable();
        readers.principals.dedup();
        readers
    }

    /// True if some rule is for entities that do not exist yet.
    pub(crate) fn has_rule_for_new(&self) -> bool {
        self.rules.iter().any(|rule| rule.has(Condition::New))
    }

    /// Names each rule's users, such as `anyone`, `claim:roles=staff` or `in:@org.members&new`. Rehearsals compare these names
    /// between releases, so they never change.
    pub fn names(&self) -> Vec<String> {
        self.rules.iter().map(Rule::name).collect()
    }

    /// The kind and the path of each field of an ancestor that a rule names.
    pub fn ancestor_fields(&self) -> impl Iterator<Item = (&'static str, &'static FieldPath)> {
        self.memberships().filter_map(|membership| Some((membership.ancestor?, membership.path)))
    }

    /// True if a rule needs the state of the entity itself.
    pub fn names_own_field(&self) -> bool {
        self.named_fields().next().is_some()
    }

    /// The entity's own fields that a rule names.
    pub(super) fn named_fields(&self) -> impl Iterator<Item = &'static FieldPath> {
        self.memberships().filter(|membership| membership.ancestor.is_none()).map(|membership| membership.path)
    }

    /// The entity's own fields whose principals need to meet no other condition.
    pub(super) fn member_fields(&self) -> impl Iterator<Item = &'static FieldPath> {
        self.rules.iter().filter_map(|rule| match rule.0[..] {
            [Condition::In(Membership { ancestor: None, path, claim: None, .. })] => Some(path),
            _ => None,
        })
    }

    pub(super) fn rules(&self) -> &[Rule] {
        &self.rules
    }

    pub(super) fn memberships(&self) -> impl Iterator<Item = Membership> {
        self.rules.iter().flat_map(Rule::memberships)
    }
}

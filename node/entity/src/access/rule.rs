//! One access rule: conditions that must all hold. Pure.

use berth_types::access::{Joint, User};
use berth_types::field_path::FieldPath;
use berth_types::key::{self, EntityKey};
use bytes::Bytes;

use super::{Range, Standing, cache, members};
use crate::allow::Who;
use crate::family::Life;
use crate::script::interned;

/// Gives the path for the spelling of a field, in the state of the entity itself or of the ancestor with this kind.
pub(super) type Resolve<'a> = &'a dyn Fn(Option<&str>, &str) -> FieldPath;

/// Conditions that need a state come last.
#[derive(Clone, Debug)]
pub(super) struct Rule(pub(super) Vec<Condition>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    Anyone,
    New,
    Id,
    Claim(&'static str, &'static str),
    In(Membership),
}

/// The condition that a field has the caller's principal, or one of the values of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Membership {
    /// The kind of the ancestor that has the field. `None` for the entity itself.
    pub(super) ancestor: Option<&'static str>,
    /// It ends with the field that has the principals, also if that is an array.
    pub(super) path: &'static FieldPath,
    /// The path as the rule has it.
    pub(super) spelling: &'static str,
    pub(super) claim: Option<&'static str>,
}

impl Rule {
    pub(super) fn new(kind: &str, who: Who, resolve: Resolve<'_>) -> Self {
        let mut rule = Self(Vec::new());
        rule.add(kind, who, resolve);
        rule.0.sort_by_key(|condition| matches!(condition, Condition::In(_)));
        rule
    }

    fn add(&mut self, kind: &str, who: Who, resolve: Resolve<'_>) {
        self.0.push(match who {
            Who::All(all) => return all.iter().for_each(|who| self.add(kind, *who, resolve)),
            Who::Anyone => Condition::Anyone,
            Who::New => Condition::New,
            Who::Id => Condition::Id,
            Who::Claim(name, value) => Condition::Claim(name, value),
            Who::In(field) => Condition::In(Membership::new(kind, field, None, resolve)),
            Who::ClaimIn(name, field) => Condition::In(Membership::new(kind, field, Some(name), resolve)),
        });
    }

    pub(super) fn has(&self, condition: Condition) -> bool {
        self.0.contains(&condition)
    }

    pub(super) fn memberships(&self) -> impl Iterator<Item = Membership> {
        self.0.iter().filter_map(|condition| if let Condition::In(it) = condition { Some(*it) } else { None })
    }

    /// `has` tests a membership, and is called only if all conditions before it hold.
    pub(super) fn holds<E>(
        &self,
        user: User<'_>,
        entity: Standing<'_>,
        mut has: impl FnMut(Membership) -> Result<bool, E>,
    ) -> Result<bool, E> {
        for condition in &self.0 {
            let holds = match *condition {
                Condition::Anyone => true,
                _ if user.is_anonymous() => false,
                Condition::New => entity.life == Life::Unused || (entity.life == Life::Erased && self.names_heirs()),
                Condition::Id => user.is_named(own_name(entity.key)),
                Condition::Claim(name, value) => user.has_claim(name, value),
                Condition::In(membership) => has(membership)?,
            };
            if !holds {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// True if the rule ties its users to the id, so that no stranger can take over an erased one.
    fn names_heirs(&self) -> bool {
        self.has(Condition::Id) || self.memberships().any(|membership| membership.ancestor.is_some())
    }

    /// True if the rule holds for every entity of the range.
    pub(super) fn covers(&self, user: User<'_>, range: &Range<'_>) -> bool {
        self.0.iter().all(|condition| match *condition {
            Condition::Anyone => true,
            _ if user.is_anonymous() => false,
            Condition::New | Condition::Id => false,
            Condition::Claim(name, value) => user.has_claim(name, value),
            Condition::In(membership @ Membership { ancestor: Some(kind), .. }) => {
                find(range.ancestors, kind).is_some_and(|(key, json)| membership.includes(user, key, json))
            }
            Condition::In(membership) => range.fixed.iter().any(|(field, value)| {
                has_values_of(field, membership.path) && membership.any_text(user, |text| text == *value)
            }),
        })
    }

    /// The rule's users for one entity. With `only`, no other principal is listed. `None` if there are none.
    pub(super) fn list(
        &self,
        key: &EntityKey,
        state: Option<&[u8]>,
        ancestors: &[(EntityKey, Bytes)],
        only: Option<&[&str]>,
    ) -> Option<Joint> {
        let mut joint = Joint::default();
        for condition in &self.0 {
            match *condition {
                Condition::Anyone => {}
                Condition::New => return None,
                Condition::Id => joint.name = Some(own_name(key).to_owned()),
                Condition::Claim(name, value) => joint.claims.push((name.to_owned(), vec![value.to_owned()])),
                Condition::In(membership @ Membership { ancestor, path, claim, .. }) => {
                    let (key, json) = ancestor.map_or(state.map(|state| (key, state)), |kind| find(ancestors, kind))?;
                    let mut listed = match only.filter(|_| claim.is_none()) {
                        Some(&[only]) => Vec::from_iter(membership.contains(key, json, only).then(|| only.to_owned())),
                        Some(only) => {
                            let members = cache::members(key, json, path);
                            only.iter().filter(|name| members.has(name)).map(|name| (*name).to_owned()).collect()
                        }
                        None => members::all(json, path),
                    };
                    listed.retain(|text| !text.is_empty());
                    listed.sort_unstable();
                    match (claim, &mut joint.principals) {
                        (Some(name), _) => joint.claims_in.push((name.to_owned(), listed)),
                        (None, Some(earlier)) => earlier.retain(|principal| listed.binary_search(principal).is_ok()),
                        (None, None) => joint.principals = Some(listed),
                    }
                }
            }
        }
        Some(joint)
    }

    /// The names of the conditions, sorted and joined by `&`.
    pub(super) fn name(&self) -> String {
        let name = |condition: &Condition| match condition {
            Condition::Anyone => "anyone".to_owned(),
            Condition::New => "new".to_owned(),
            Condition::Id => "id".to_owned(),
            Condition::Claim(name, value) => format!("claim:{name}={value}"),
            Condition::In(it @ Membership { claim: None, .. }) => format!("in:{}", it.field()),
            Condition::In(it @ Membership { claim: Some(name), .. }) => format!("claim-in:{name}={}", it.field()),
        };
        let mut names: Vec<String> = self.0.iter().map(name).collect();
        names.sort_unstable();
        names.join("&")
    }
}

/// Divides a field in a rule of `kind` into an ancestor's kind and a path. `@org.issue.watchers` names the nearest ancestor that fits.
pub(crate) fn ancestor_field<'a>(kind: &str, field: &'a str) -> Option<(&'a str, &'a str)> {
    let rest = field.strip_prefix('@')?;
    let mut splits = rest.rmatch_indices('.').map(|(dot, _)| (&rest[..dot], &rest[dot + 1..]));
    splits.find(|(ancestor, _)| key::is_ancestor_kind(ancestor, kind))
}

impl Membership {
    /// A field that names no ancestor is the entity's own.
    fn new(kind: &str, field: &'static str, claim: Option<&'static str>, resolve: Resolve<'_>) -> Self {
        let named = ancestor_field(kind, field);
        let (ancestor, spelling) = (named.map(|(ancestor, _)| ancestor), named.map_or(field, |(_, path)| path));
        let path = &interned::list(std::iter::once(resolve(ancestor, spelling)))[0];
        Self { ancestor, path, spelling, claim }
    }

    /// The field with its ancestor, the same for all its spellings.
    pub(super) fn field(self) -> String {
        self.ancestor.map_or_else(|| self.path.to_string(), |kind| format!("@{kind}.{}", self.path))
    }

    /// `key` and `json` are those of the entity that has the field.
    pub(super) fn includes(self, user: User<'_>, key: &EntityKey, json: &[u8]) -> bool {
        match self.claim {
            None => self.contains(key, json, user.principal),
            Some(_) => {
                let members = cache::members(key, json, self.path);
                self.any_text(user, |text| members.has(text))
            }
        }
    }

    fn contains(self, key: &EntityKey, json: &[u8], text: &str) -> bool {
        // Many children look at one state of an ancestor. An entity's own state is mostly checked once before it changes.
        if self.ancestor.is_some() && json.len() >= cache::STATE_BYTES_MIN {
            cache::members(key, json, self.path).has(text)
        } else {
            members::contain(json, self.path, text)
        }
    }

    /// Tests the user's principal, or else the values of the claim.
    fn any_text(self, user: User<'_>, test: impl Fn(&str) -> bool) -> bool {
        match self.claim {
            Some(name) => user.has_claim_in(name, test),
            None => test(user.principal),
        }
    }
}

/// True if the field of an index has the principals in the field of a rule.
pub(super) fn has_values_of(indexed: &str, path: &FieldPath) -> bool {
    indexed.strip_suffix("[]").unwrap_or(indexed) == path.as_str()
}

/// The name that [`Who::Id`] compares: the id, or its last segment for a child.
fn own_name(key: &EntityKey) -> &str {
    key.id().rsplit_once('/').filter(|_| key.has_parent()).map_or(key.id(), |(_, last)| last)
}

fn find<'a>(ancestors: &'a [(EntityKey, Bytes)], kind: &str) -> Option<(&'a EntityKey, &'a [u8])> {
    ancestors.iter().find(|(key, _)| key.kind() == kind).map(|(key, json)| (key, &**json))
}

//! End users, and the test of whether one may read an entity. Nodes and gateways share it, so that they cannot disagree. Pure.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::caller::Claims;
use crate::field_path::FieldPath;

/// Type of the event that users get in place of one that its kind does not show. Its data is `{}`.
pub const HIDDEN: &str = "berth-hidden";
/// Reason of the stored rejection of a command that the rules do not allow. No kind can have this code.
pub const FORBIDDEN: &str = "@forbidden";

/// The keyword at the top of the schema that users get for queries, if rules add fields. It lists those that all readers see.
pub const SHOWN_KEYWORD: &str = "x-berth-shown";

/// The rules that show further fields or events to one user. A bit stands for one such rule of a kind, in their declared order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Additions(u64);

/// A caller to whom a kind's rules apply.
#[derive(Clone, Copy, Debug)]
pub struct User<'a> {
    /// `jwt:SUBJECT` or `key:NAME`; empty for an anonymous caller.
    pub principal: &'a str,
    pub claims: &'a Claims,
}

/// The users who may read one entity at one version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Readers {
    pub anyone: bool,
    /// True if the user whose name is the entity's id may read it.
    pub namesake: bool,
    /// Names and values of claims, of which one is enough.
    pub claims: Vec<(String, String)>,
    /// Ascending.
    pub principals: Vec<String>,
    /// The rules that the lists above cannot express. They are no part of this type's bytes on the wire.
    #[serde(skip)]
    pub joint: Vec<Joint>,
}

/// The users who meet several conditions at once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joint {
    /// The [name](name_of) that the user must have.
    pub name: Option<String>,
    /// The user must be one of these. Ascending.
    pub principals: Option<Vec<String>>,
    /// The user must have each of these claims, with one of its values.
    pub claims: Vec<(String, Vec<String>)>,
    /// Likewise for the texts of a field, which are compared by [`User::has_claim_in`].
    pub claims_in: Vec<(String, Vec<String>)>,
}

/// The name in a principal: `alice` for `jwt:alice` and `key:alice`. It is the id of the entities that the rule `Id` gives to
/// that caller. An anonymous caller has the empty name.
pub fn name_of(principal: &str) -> &str {
    principal.split_once(':').map_or("", |(_, name)| name)
}

/// True if `field` is one of the `shown` fields, or lies inside one. Those have only names, which are joined by dots.
pub fn is_shown(field: &FieldPath, shown: &[String]) -> bool {
    shown.iter().any(|shown| field.is_within(&FieldPath::literal(shown)))
}

impl Additions {
    pub const NONE: Self = Self(0);
    /// Limit on a kind's rules with additions.
    pub const RULES_MAX: usize = 64;

    /// True if the rule at this place holds.
    pub fn has(self, place: usize) -> bool {
        place < Self::RULES_MAX && self.0 & (1 << place) != 0
    }
}

/// Takes for each rule whether it holds.
impl FromIterator<bool> for Additions {
    fn from_iter<I: IntoIterator<Item = bool>>(holds: I) -> Self {
        Self(holds.into_iter().zip(0..Self::RULES_MAX).map(|(holds, place)| u64::from(holds) << place).sum())
    }
}

impl User<'_> {
    pub fn is_anonymous(&self) -> bool {
        self.principal.is_empty()
    }

    /// True if `id` is the subject of the user's token, or the name of its API key.
    pub fn is_named(&self, id: &str) -> bool {
        !self.is_anonymous() && name_of(self.principal) == id
    }

    pub fn has_claim(&self, name: &str, value: &str) -> bool {
        !self.is_anonymous() && self.claims.contains(name, value)
    }

    /// True if a field `has` the claim, or an element of it. An empty text never counts, since unset fields are often empty. A text
    /// with `@` also counts in lower case, as which e-mail addresses are stored. Only ASCII is lowered, because some other letters
    /// would become those of another person's address.
    pub fn has_claim_in(&self, name: &str, has: impl Fn(&str) -> bool) -> bool {
        let passes = |value: &Value| match value {
            Value::String(text) => {
                !text.is_empty() && (has(text) || (text.contains('@') && has(&text.to_ascii_lowercase())))
            }
            Value::Bool(_) | Value::Number(_) => has(&value.to_string()),
            Value::Null | Value::Array(_) | Value::Object(_) => false,
        };
        match self.claims.get(name) {
            Some(Value::Array(values)) => values.iter().any(passes),
            value => value.as_ref().is_some_and(passes),
        }
    }
}

impl Joint {
    fn includes(&self, user: User<'_>) -> bool {
        let is_listed = |all: &Vec<String>| all.binary_search_by(|known| known.as_str().cmp(user.principal)).is_ok();
        !user.is_anonymous()
            && self.name.as_ref().is_none_or(|name| user.is_named(name))
            && self.principals.as_ref().is_none_or(is_listed)
            && self.claims.iter().all(|(name, values)| values.iter().any(|value| user.has_claim(name, value)))
            && self
                .claims_in
                .iter()
                .all(|(name, texts)| user.has_claim_in(name, |text| texts.iter().any(|it| it == text)))
    }
}

impl Readers {
    /// Adds the users of one rule for the entity with this id, in the plain lists if they fit. The caller sorts `principals`.
    pub fn add(&mut self, joint: Joint, id: &str) {
        match (&joint.name, &joint.principals, &joint.claims[..]) {
            _ if !joint.claims_in.is_empty() => self.joint.push(joint),
            (None, None, []) => self.anyone = true,
            (Some(name), None, []) if name == id => self.namesake = true,
            (None, Some(_), []) => self.principals.extend(joint.principals.into_iter().flatten()),
            (None, None, [(name, values)]) => {
                self.claims.extend(values.iter().map(|value| (name.clone(), value.clone())));
            }
            _ => self.joint.push(joint),
        }
    }

    /// True if `user` may read the entity, which has this id.
    pub fn include(&self, user: User<'_>, id: &str) -> bool {
        let is_listed = || self.principals.binary_search_by(|known| known.as_str().cmp(user.principal)).is_ok();
        self.anyone
            || (self.namesake && user.is_named(id))
            || (!user.is_anonymous() && is_listed())
            || self.claims.iter().any(|(name, value)| user.has_claim(name, value))
            || self.joint.iter().any(|joint| joint.includes(user))
    }
}

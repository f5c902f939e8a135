//! What gateways and nodes both derive from a query of a family: the ancestor below which it stays, and the entities to which its
//! rows refer. Pure.

use serde::{Deserialize, Serialize};

use super::{Condition, Definition, IN_VALUES_MAX, Match, Operator, PARENT, Scalar, Selection, TENANT, Value};
use crate::ids::Version;
use crate::key::{self, EntityKey};

/// The detail of the refusal for a user whom the ancestors' states do not let read a range. It does not tell whether they exist.
/// Gateways compare it.
pub const NO_READER_BELOW: &str = "no access rule lets this caller read all entities of the kind below that ancestor, or the \
                                   ancestor does not exist";

/// The references that a page is to follow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Includes {
    pub references: Vec<Reference>,
    /// The user for [`Included::shown`], as in [`Caller`](crate::protocol::access::Caller).
    pub principal: String,
    pub claims: String,
}

/// A field of the index that holds ids of relatives.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reference {
    pub field: String,
    pub kind: String,
    /// Roles may cover only some ids of `kind`. So a caller may need both forms, and the gateway chooses for each entity.
    pub wants_whole: bool,
    pub wants_shown: bool,
}

/// An entity to which a row of a page refers, in the same view as that row. It has at least one of the two states, as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Included {
    pub kind: String,
    pub id: String,
    pub version: Version,
    pub whole: Option<String>,
    /// The shown fields, if the kind's rules let the user read the entity.
    pub shown: Option<String>,
}

impl Includes {
    /// The relatives to which a row of this kind and index refers. Ids that are malformed or of another family are left out.
    pub fn of_row(&self, kind: &str, index: &Definition, row: &Match) -> Vec<(&Reference, EntityKey)> {
        let mut found = Vec::new();
        let Ok(own) = EntityKey::new(kind, &row.id) else { return found };
        for reference in &self.references {
            let value = index.position(&reference.field).and_then(|place| row.fields.get(place));
            let values = value.into_iter().flat_map(|value| Value::elements(value.as_bytes()));
            let keys =
                values.filter_map(|id| EntityKey::new(&reference.kind, &Value::from_bytes(id)?.whole_text()?).ok());
            found.extend(keys.filter(|key| key.is_relative_of(&own)).map(|key| (reference, key)));
        }
        found
    }
}

impl Selection {
    /// The leading fields of the index that `eq` fixes to one value each. All keys that the selection reads begin with those.
    pub fn fixed(&self) -> Vec<&Condition> {
        self.index.on.iter().map_while(|field| self.fixing(field)).collect()
    }

    /// Like [`Self::fixed`], but one of the fields may have `in`. Returns the conditions for each of its values. All keys that the
    /// selection reads begin with the values of one of these lists.
    pub fn alternatives(&self) -> Vec<Vec<&Condition>> {
        let fixed = self.fixed();
        let Some((field, later)) = self.index.on[fixed.len()..].split_first() else { return vec![fixed] };
        let listed: Vec<_> = self.conditions_on(field, Operator::In).collect();
        if listed.is_empty() || listed.len() > IN_VALUES_MAX || self.conditions_on(field, Operator::Eq).next().is_some()
        {
            return vec![fixed];
        }

        let after: Vec<_> = later.iter().map_while(|field| self.fixing(field)).collect();
        listed.into_iter().map(|value| [&fixed[..], &[value], &after[..]].concat()).collect()
    }

    fn fixing(&self, field: &str) -> Option<&Condition> {
        let mut equalities = self.conditions_on(field, Operator::Eq);
        equalities.next().filter(|first| equalities.all(|other| other.value == first.value))
    }

    fn conditions_on<'s>(&'s self, field: &str, operator: Operator) -> impl Iterator<Item = &'s Condition> {
        self.conditions.iter().filter(move |it| it.field == field && it.operator == operator)
    }
}

/// The nearest ancestor that all entities of `kind` share whose ids begin with `prefix`.
pub fn ancestor_of_prefix(kind: &str, prefix: &str) -> Option<EntityKey> {
    let kinds = kind.match_indices('.').map(|(end, _)| &kind[..end]);
    let ids = prefix.match_indices('/').map(|(end, _)| &prefix[..end]);
    kinds.zip(ids).map_while(|(kind, id)| EntityKey::new(kind, id).ok()).last()
}

/// The nearest ancestor that all entities of `kind` share which meet the conditions.
pub fn ancestor_of<'a>(kind: &str, conditions: impl IntoIterator<Item = &'a Condition>) -> Option<EntityKey> {
    key::parent_kind(kind)?;
    let prefixes = conditions.into_iter().filter_map(id_prefix);
    prefixes.filter_map(|prefix| ancestor_of_prefix(kind, &prefix)).max_by_key(|ancestor| ancestor.kind().len())
}

/// The text with which all ids begin that meet the condition, if it fixes [`TENANT`] or [`PARENT`].
pub fn id_prefix(condition: &Condition) -> Option<String> {
    if condition.operator != Operator::Eq || !matches!(condition.field.as_str(), TENANT | PARENT) {
        return None;
    }
    let Scalar::Text(text) = condition.value.scalar() else { return None };
    if condition.value.is_cut() { text.strip_suffix('…').map(str::to_owned) } else { Some(format!("{text}/")) }
}

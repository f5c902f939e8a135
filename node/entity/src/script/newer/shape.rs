//! The forms of objects and arrays that schemas allow at one place of a value.

use serde_json::Value;

use super::Names;
use crate::call::Members;
use crate::script::widening::forms::{self, Form, Type};
use crate::script::widening::{ANYTHING, list, members};

/// One form, with the schema into which its references lead.
#[derive(Clone, Debug)]
pub(super) struct Shape<'a> {
    form: Form<'a>,
    root: &'a Value,
}

impl<'a> Shape<'a> {
    /// A schema that is too complex counts as allowing anything, so that nothing is changed below it.
    pub(super) fn all(schema: &'a Value, root: &'a Value) -> Vec<Self> {
        let all = forms::of(schema, root).or_else(|| forms::of(ANYTHING, root)).unwrap_or_default();
        let containers = all.into_iter().filter(|form| matches!(form.type_, Type::Object | Type::Array));
        containers.map(|form| Self { form, root }).collect()
    }

    pub(super) fn is_array(&self) -> bool {
        self.form.type_ == Type::Array
    }

    pub(super) fn fields(&self) -> impl Iterator<Item = (&'a String, &'a Value)> + use<'a> {
        members(self.form.get("properties"))
    }

    pub(super) fn field(&self, name: &str) -> &'a Value {
        self.form.field(name)
    }

    pub(super) fn forbids(&self, name: &str) -> bool {
        self.field(name) == false
    }

    /// The schema of a record's values.
    pub(super) fn values(&self) -> &'a Value {
        self.form.get("additionalProperties").unwrap_or(ANYTHING)
    }

    /// The number of items that have schemas of their own, as in a tuple.
    pub(super) fn leading_items(&self) -> usize {
        list(self.form.get("prefixItems")).len()
    }

    pub(super) fn item(&self, place: usize) -> &'a Value {
        list(self.form.get("prefixItems")).get(place).or_else(|| self.form.get("items")).unwrap_or(ANYTHING)
    }

    /// The forms of one member of an object that has one of `shapes`.
    pub(super) fn of_member(shapes: &[&Self], name: &str) -> Vec<Self> {
        shapes.iter().flat_map(|shape| Self::all(shape.field(name), shape.root)).collect()
    }

    pub(super) fn of_item(shapes: &[Self], place: usize) -> Vec<Self> {
        let arrays = shapes.iter().filter(|shape| shape.is_array());
        arrays.flat_map(|shape| Self::all(shape.item(place), shape.root)).collect()
    }

    /// The forms whose tags the object has. A single form needs no tag.
    pub(super) fn by_tags<'s>(shapes: &'s [Self], object: &Members) -> Vec<&'s Self> {
        let mut found: Vec<_> = shapes.iter().filter(|shape| !shape.is_array()).collect();
        if found.len() > 1 {
            found.retain(|shape| shape.allows_values_of(object, 1));
        }
        found
    }

    /// Like [`Self::by_tags`], and also tells the forms of a union without a tag apart, by the fields that are not `newer`.
    pub(super) fn by_fields<'s>(shapes: &'s [Self], object: &Members, newer: &Names) -> Vec<&'s Self> {
        let mut found = Self::by_tags(shapes, object);
        let fits = |shape: &&Self| {
            shape.needed().all(|name| object.has(name))
                && object.0.iter().all(|(name, _)| !shape.forbids(name) || newer.has(name))
                && shape.allows_values_of(object, usize::MAX)
        };
        if found.len() > 1 && found.iter().any(fits) {
            found.retain(fits);
        }
        found
    }

    /// True if this form may be `earlier` with further fields and values.
    pub(super) fn may_extend(&self, earlier: &Self) -> bool {
        let shares_value = |(name, field): (&String, &Value)| {
            let both = listed(field).zip(listed(earlier.field(name)));
            both.is_none_or(|(own, others)| own.iter().any(|value| others.contains(value)))
        };
        self.is_array() == earlier.is_array()
            && earlier.needed().all(|name| !self.forbids(name))
            && self.fields().all(shares_value)
    }

    /// The fields that every stored object of this form has.
    fn needed(&self) -> impl Iterator<Item = &'a str> {
        let required = list(self.form.get("required")).iter().filter_map(Value::as_str);
        required.filter(|name| self.field(name).get("default").is_none())
    }

    /// Looks only at the fields that list at most `choices_max` values.
    fn allows_values_of(&self, object: &Members, choices_max: usize) -> bool {
        object.0.iter().all(|(name, json)| {
            let choices = listed(self.field(name)).filter(|choices| choices.len() <= choices_max);
            choices.is_none_or(|choices| serde_json::from_str(json.get()).is_ok_and(|value| choices.contains(&value)))
        })
    }
}

/// The only values that a schema allows, if it lists them.
fn listed(schema: &Value) -> Option<&[Value]> {
    schema.get("const").map(std::slice::from_ref).or_else(|| Some(schema.get("enum")?.as_array()?))
}

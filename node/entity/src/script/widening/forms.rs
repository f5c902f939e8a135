//! Splits a schema into forms, each with one type and without alternatives. Together they accept at least what the schema does.

use std::collections::BTreeMap;

use serde_json::Value;

use berth_types::schema::Schema;

use super::{COMBINING, OPAQUE, list};

/// Limits on the forms of one schema, and on the work to find them.
const FORMS_MAX: usize = 10_000;
const DEPTH_MAX: usize = 32;
const STEPS_MAX: usize = 100_000;

/// Keywords that change each other's meaning, so that a form must have them from one schema.
const GROUPS: [&[&str]; 2] = [&["properties", "patternProperties", "additionalProperties"], &["prefixItems", "items"]];
const TYPES: [(Type, &str); 7] = [
    (Type::Null, "null"),
    (Type::Boolean, "boolean"),
    (Type::Integer, "integer"),
    (Type::Fraction, "number"),
    (Type::String, "string"),
    (Type::Array, "array"),
    (Type::Object, "object"),
];
/// The types that have few values.
const VALUES: [&Value; 3] = [&Value::Null, &Value::Bool(false), &Value::Bool(true)];

/// No value has two of these.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::script) enum Type {
    Null,
    Boolean,
    Integer,
    /// A number that is no integer.
    Fraction,
    String,
    Array,
    Object,
}

#[derive(Clone, Debug)]
pub(in crate::script) struct Form<'a> {
    pub(in crate::script) type_: Type,
    /// Set if the form has only this value.
    pub(super) value: Option<&'a Value>,
    keywords: BTreeMap<&'a str, &'a Value>,
}

struct Splitter<'a> {
    root: &'a Value,
    steps: usize,
}

/// `None` if there are too many, or a reference cannot be followed.
pub(in crate::script) fn of<'a>(schema: &'a Value, root: &'a Value) -> Option<Vec<Form<'a>>> {
    let form = |type_, value| Form { type_, value, keywords: BTreeMap::new() };
    let few = VALUES.into_iter().map(|value| form(Type::of(value), Some(value)));
    let all = few.chain(TYPES[2..].iter().map(|(type_, _)| form(*type_, None))).collect();
    Splitter { root, steps: 0 }.narrow(all, schema, 0)
}

/// Follows a reference within one document.
pub(super) fn target<'a>(reference: &Value, root: &'a Value) -> Option<&'a Value> {
    // Below an `$id`, references lead elsewhere.
    let target = Schema::new(root).resolve(reference.as_str()?)?.json();
    (!super::members(Some(root)).any(|(_, member)| has_id(member))).then_some(target)
}

fn has_id(schema: &Value) -> bool {
    schema.get("$id").is_some_and(Value::is_string)
        || super::members(Some(schema)).map(|(_, member)| member).chain(list(Some(schema))).any(has_id)
}

impl<'a> Splitter<'a> {
    /// The parts of `forms` that `schema` may accept.
    fn narrow(&mut self, forms: Vec<Form<'a>>, schema: &'a Value, depth: usize) -> Option<Vec<Form<'a>>> {
        self.steps += 1;
        if depth == DEPTH_MAX || self.steps > STEPS_MAX {
            return None;
        }
        if !schema.is_object() || forms.is_empty() {
            return Some(if schema == false { Vec::new() } else { forms });
        }
        let mut forms: Vec<Form<'a>> = forms.into_iter().flat_map(|form| form.limited_by(schema)).collect();
        if let Some(reference) = schema.get("$ref") {
            forms = self.narrow(forms, target(reference, self.root)?, depth + 1)?;
        }
        for part in list(schema.get("allOf")) {
            forms = self.narrow(forms, part, depth + 1)?;
        }
        for choices in ["anyOf", "oneOf"].into_iter().filter_map(|keyword| schema.get(keyword)) {
            let mut all = Vec::new();
            for choice in list(Some(choices)) {
                all.extend(self.narrow(forms.clone(), choice, depth + 1)?);
                if all.len() > FORMS_MAX {
                    return None;
                }
            }
            forms = all;
        }
        Some(forms)
    }
}

impl<'a> Form<'a> {
    pub(in crate::script) fn get(&self, keyword: &str) -> Option<&'a Value> {
        self.keywords.get(keyword).copied()
    }

    /// True if no value has both forms: they differ in type or value, or in a field that one of them requires.
    pub(super) fn is_apart_from(&self, other: &Self, [own_root, other_root]: [&'a Value; 2]) -> bool {
        let differs_in = |name: &Value| {
            let fields = |form: &Self, root| of(form.field(name.as_str()?), root);
            let (Some(own), Some(others)) = (fields(self, own_root), fields(other, other_root)) else { return false };
            own.iter().all(|own| others.iter().all(|other| own.differs_from(other)))
        };
        let mut required = list(self.get("required")).iter().chain(list(other.get("required")));
        self.differs_from(other) || (self.type_ == Type::Object && required.any(differs_in))
    }

    fn differs_from(&self, other: &Self) -> bool {
        self.type_ != other.type_ || self.value.zip(other.value).is_some_and(|(own, other)| !may_equal(own, other))
    }

    pub(in crate::script) fn field(&self, name: &str) -> &'a Value {
        let rest = || self.get("additionalProperties").filter(|_| self.get("patternProperties").is_none());
        self.get("properties").and_then(|fields| fields.get(name)).or_else(rest).unwrap_or(super::ANYTHING)
    }

    /// Adds the schema's own keywords. Of two that conflict, the first one stays, which only makes the form wider.
    fn limited_by(mut self, schema: &'a Value) -> Vec<Self> {
        if schema.get("type").is_some_and(|names| !self.type_.is_among(names)) {
            return Vec::new();
        }
        let groups = GROUPS.into_iter().chain(OPAQUE.iter().map(|(group, _)| *group));
        let taken: Vec<_> = groups.filter(|group| group.iter().any(|keyword| self.get(keyword).is_some())).collect();
        for (keyword, says) in super::members(Some(schema)).map(|(keyword, says)| (keyword.as_str(), says)) {
            if !COMBINING.contains(&keyword) && !taken.iter().any(|group| group.contains(&keyword)) {
                self.keywords.entry(keyword).or_insert(says);
            }
        }
        let values = schema.get("const").map(std::slice::from_ref).or_else(|| Some(schema.get("enum")?.as_array()?));
        match (values, self.value) {
            (None, _) => vec![self],
            (Some(values), Some(own)) => {
                Vec::from_iter(values.iter().any(|value| may_equal(own, value)).then_some(self))
            }
            (Some(values), None) => {
                let own = values.iter().filter(|value| Type::of(value) == self.type_);
                own.map(|value| Self { value: Some(value), ..self.clone() }).collect()
            }
        }
    }
}

impl Type {
    pub(super) fn of(value: &Value) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Bool(_) => Self::Boolean,
            Value::Number(number) if number.as_f64().is_some_and(|number| number.fract() == 0.0) => Self::Integer,
            Value::Number(_) => Self::Fraction,
            Value::String(_) => Self::String,
            Value::Array(_) => Self::Array,
            Value::Object(_) => Self::Object,
        }
    }

    /// `names` is the value of the keyword `type`.
    pub(super) fn is_among(self, names: &Value) -> bool {
        let names = names.as_array().map_or(std::slice::from_ref(names), Vec::as_slice);
        let is_named = |type_| TYPES.iter().any(|known| known.0 == type_ && names.iter().any(|name| name == known.1));
        is_named(self) || (self == Self::Integer && is_named(Self::Fraction))
    }
}

/// A schema takes `1` and `1.0` as equal, also inside arrays and objects.
fn may_equal(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Number(one), Value::Number(other)) => one.as_f64() == other.as_f64(),
        (Value::Array(_), Value::Array(_)) | (Value::Object(_), Value::Object(_)) => true,
        _ => one == other,
    }
}

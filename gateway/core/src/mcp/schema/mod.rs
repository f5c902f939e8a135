//! Reads the JSON Schema of a command as a list of *forms*, each with one type. `portable` describes the forms to a model, and
//! `repair` turns the model's arguments into a body for the kind. Neither validates: the node checks the kind's own schema. Pure.
//!
//! Forms ignore most keywords, so they may allow more than the schema does, but not less.

mod hint;
pub(super) mod portable;
pub(super) mod repair;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::collections::BTreeSet;

use berth_shared::schema::{self, TextType};
use serde_json::Value;

/// Stands for an absent field where null has a meaning of its own.
pub(super) const ABSENT: &str = "(absent)";
/// The only member of an object that carries a value as JSON text, for values that a model's API cannot describe.
pub(super) const AS_TEXT: &str = "_json";
/// Limit on references and unions that lead to each other without entering the value.
const NESTING_MAX: u32 = 16;

/// The schema of one command.
struct Schema<'a> {
    root: schema::Schema<'a>,
    /// Bounds the work for one tool or call, because references and unions multiply. At 0, every value has the form `Any`.
    steps_left: Cell<usize>,
}

/// One alternative for a value.
#[derive(Clone)]
struct Form<'a> {
    of: Type,
    /// The subschemas that apply together.
    parts: Parts<'a>,
    /// The values of `enum` or `const` that have this type.
    values: Option<Vec<&'a Value>>,
}

type Parts<'a> = Vec<&'a Value>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Type {
    Boolean,
    Number,
    String,
    Array,
    Object,
    Null,
    Any,
}

impl<'a> Schema<'a> {
    fn new(root: &'a Value, steps_max: usize) -> Self {
        Self { root: schema::Schema::new(root), steps_left: Cell::new(steps_max) }
    }

    /// The forms of a value that must fit all these subschemas.
    fn forms(&self, schemas: &[&'a Value]) -> Vec<Form<'a>> {
        let all = schemas.iter().fold(anything(), |all, schema| self.both(all, &self.alternatives(schema, 0)));
        let forms: Vec<Form<'a>> = all.into_iter().flat_map(Form::of_parts).collect();
        let values = forms.iter().filter_map(|form| form.values.as_ref()).map(Vec::len).sum();
        if self.spend(values) { forms } else { Form::of_parts(Vec::new()) }
    }

    /// Follows references and `allOf`, and multiplies out unions.
    fn alternatives(&self, schema: &'a Value, nesting: u32) -> Vec<Parts<'a>> {
        if *schema == false {
            return Vec::new();
        }
        if nesting > NESTING_MAX || !self.spend(1) {
            return anything();
        }
        let mut all = vec![vec![schema]];
        let schema = self.root.with(schema);
        for union in schema.parts().map(|part| vec![part]).chain(schema.unions()) {
            let choices: Vec<_> =
                union.iter().flat_map(|choice| self.alternatives(choice.json(), nesting + 1)).collect();
            all = self.both(all, &choices);
        }
        all
    }

    fn both(&self, one: Vec<Parts<'a>>, other: &[Parts<'a>]) -> Vec<Parts<'a>> {
        let size = |all: &[Parts<'a>]| all.iter().map(Vec::len).sum::<usize>();
        if !self.spend(size(&one).saturating_mul(other.len()).saturating_add(size(other).saturating_mul(one.len()))) {
            return anything();
        }
        one.iter().flat_map(|one| other.iter().map(move |other| [&one[..], &other[..]].concat())).collect()
    }

    fn spend(&self, steps: usize) -> bool {
        self.steps_left.set(self.steps_left.get().saturating_sub(steps));
        self.steps_left.get() > 0
    }
}

fn anything<'a>() -> Vec<Parts<'a>> {
    vec![Vec::new()]
}

/// Reads a subschema's own keywords, which need no root.
fn own(part: &Value) -> schema::Schema<'_> {
    schema::Schema::new(part)
}

impl<'a> Form<'a> {
    fn of_parts(parts: Parts<'a>) -> Vec<Self> {
        let listed = parts.iter().filter_map(|part| own(part).listed()).min_by_key(|values| values.len());
        let has = |keyword| parts.iter().any(|part| part.get(keyword).is_some());
        if listed.is_none() && !has("type") {
            let of = if has("properties") { Type::Object } else { Type::Any };
            return vec![Self { of, parts, values: None }];
        }
        let form = |of: Type| {
            let is_named =
                |part: &&Value| own(part).has_type(of.name()) || (of == Type::Number && own(part).has_type("integer"));
            let values = listed.map(|all| all.iter().filter(|value| Type::of(value) == of).collect::<Vec<_>>());
            let is_allowed = parts.iter().filter(|part| part.get("type").is_some()).all(is_named);
            (is_allowed && values.as_ref().is_none_or(|values| !values.is_empty())).then(|| Self {
                of,
                parts: parts.clone(),
                values,
            })
        };
        let types = [Type::Boolean, Type::Number, Type::String, Type::Array, Type::Object, Type::Null];
        types.into_iter().filter_map(form).collect()
    }

    /// False if the type or the listed values rule this JSON out.
    fn admits(&self, json: &str) -> bool {
        let is_listed = |values: &Vec<&Value>| {
            let Ok(given) = serde_json::from_str::<Value>(json) else { return true };
            values.iter().any(|value| **value == given || (given.is_number() && value.as_f64() == given.as_f64()))
        };
        match self.of {
            Type::Any => true,
            of if of != Type::of_json(json) => false,
            Type::Array | Type::Object => true,
            _ => self.values.as_ref().is_none_or(is_listed),
        }
    }

    fn type_name(&self) -> &'static str {
        let is_integer = self.parts.iter().any(|part| own(part).has_type("integer") && !own(part).has_type("number"))
            || self.values.as_ref().is_some_and(|all| all.iter().all(|value| value.is_i64() || value.is_u64()));
        if self.of == Type::Number && is_integer { "integer" } else { self.of.name() }
    }

    /// The scale, if this is the form of a decimal.
    fn decimal_scale(&self) -> Option<u8> {
        self.parts.iter().filter(|_| self.of == Type::String).find_map(|part| match own(part).text_type() {
            TextType::Decimal { scale } => Some(scale),
            _ => None,
        })
    }

    /// The names of the members that the form describes or requires.
    fn fields(&self) -> BTreeSet<&'a str> {
        let described = self.parts.iter().filter_map(|part| part["properties"].as_object());
        described.flat_map(|properties| properties.keys().map(String::as_str)).chain(self.required()).collect()
    }

    fn required(&self) -> impl Iterator<Item = &'a str> {
        self.parts.iter().flat_map(|part| own(part).required())
    }

    fn describes(&self, name: &str) -> bool {
        self.parts.iter().any(|part| part["properties"].get(name).is_some())
    }

    fn is_optional(&self, name: &str) -> bool {
        self.describes(name) && !self.required().any(|required| required == name)
    }

    /// The subschemas for a member of an object.
    fn member(&self, name: &str) -> Parts<'a> {
        let others = |part: &'a Value| part.get("additionalProperties").filter(|_| part["patternProperties"].is_null());
        self.parts.iter().filter_map(|part| part["properties"].get(name).or_else(|| others(part))).collect()
    }

    /// The subschemas for an element of an array.
    fn element(&self, place: usize) -> Parts<'a> {
        self.parts.iter().filter_map(|part| Some(own(part).item(place)?.json())).collect()
    }

    /// The number of leading elements that have subschemas of their own.
    fn tuple_length(&self) -> usize {
        self.parts.iter().map(|part| part["prefixItems"].as_array().map_or(0, Vec::len)).max().unwrap_or(0)
    }
}

impl Type {
    fn of(value: &Value) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Bool(_) => Self::Boolean,
            Value::Number(_) => Self::Number,
            Value::String(_) => Self::String,
            Value::Array(_) => Self::Array,
            Value::Object(_) => Self::Object,
        }
    }

    /// `json` is well-formed, and has no leading blanks.
    fn of_json(json: &str) -> Self {
        match json.as_bytes().first() {
            Some(b'n') => Self::Null,
            Some(b't' | b'f') => Self::Boolean,
            Some(b'"') => Self::String,
            Some(b'[') => Self::Array,
            Some(b'{') => Self::Object,
            _ => Self::Number,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Boolean => "boolean",
            Self::Number => "number",
            Self::String => "string",
            Self::Array => "array",
            Self::Object => "object",
            Self::Null => "null",
            Self::Any => "value",
        }
    }
}

/// Values as JSON, separated by commas.
fn list(values: &[&Value]) -> String {
    values.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

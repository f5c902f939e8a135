//! Reads the JSON Schemas of kinds, so that all features agree on references, unions, maps, times and decimals. It never validates
//! a value. Pure.
//!
//! - [`Schema`] is one subschema, and reads its keywords.
//! - [`Forms`] has all subschemas that may apply at one place of a value.
//! - [`Field`] describes the scalar values at a path.
//!
//! An object with `properties` is taken to have no others unless it says so. JSON Schema would allow any, but a struct never writes
//! them, and a misspelt field should be an error.

mod field;
mod forms;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod references;
#[cfg(test)]
mod tests;
mod text;

use serde_json::{Map, Value};

pub use field::{Error, Field, Types};
pub use forms::Forms;
pub use text::{TIME_PATTERN, TextType};

/// The keyword that marks a text as the id of a relative. Its value is that entity's kind.
pub const REFERENCE: &str = "x-berth-ref";

/// A subschema, with the document into which its references lead.
#[derive(Clone, Copy, Debug)]
pub struct Schema<'a> {
    root: &'a Value,
    json: &'a Value,
}

impl<'a> Schema<'a> {
    pub fn new(root: &'a Value) -> Self {
        Self { root, json: root }
    }

    /// Another subschema of the same document.
    #[must_use]
    pub fn with(self, json: &'a Value) -> Self {
        Self { json, ..self }
    }

    /// The subschema's own keywords.
    pub fn json(self) -> &'a Value {
        self.json
    }

    /// The subschemas that apply together with this one: the target of its reference, and those of `allOf`.
    pub fn parts(self) -> impl Iterator<Item = Self> {
        self.referred().into_iter().chain(self.list("allOf"))
    }

    /// The choices of `anyOf`, and those of `oneOf`.
    pub fn unions(self) -> impl Iterator<Item = Vec<Self>> {
        let present = ["anyOf", "oneOf"].into_iter().filter(move |keyword| self.json[keyword].is_array());
        present.map(move |keyword| self.list(keyword).collect())
    }

    /// The other subschemas that describe the same value. Treating parts like choices may allow more values, and never fewer.
    pub fn alternatives(self) -> impl Iterator<Item = Self> {
        self.unions().flatten().chain(self.parts())
    }

    /// The names in `type`. `None` without that keyword.
    pub fn type_names(self) -> Option<Vec<&'a str>> {
        match &self.json["type"] {
            Value::String(name) => Some(vec![name]),
            Value::Array(names) => Some(names.iter().filter_map(Value::as_str).collect()),
            _ => None,
        }
    }

    /// True if `type` has this name.
    pub fn has_type(self, name: &str) -> bool {
        self.json["type"] == name || elements(&self.json["type"]).iter().any(|known| known == name)
    }

    /// The only values that `const` or `enum` allows.
    pub fn listed(self) -> Option<&'a [Value]> {
        self.json.get("const").map(std::slice::from_ref).or_else(|| self.json["enum"].as_array().map(Vec::as_slice))
    }

    /// True if any JSON is allowed, as for `serde_json::Value` and `t.any()`.
    pub fn is_free_form(self) -> bool {
        let limits = ["type", "enum", "const", "properties", "$ref", "anyOf", "oneOf", "allOf"];
        *self.json != false && limits.into_iter().all(|keyword| self.json.get(keyword).is_none())
    }

    /// The declared fields of an object.
    pub fn properties(self) -> impl Iterator<Item = (&'a str, Self)> {
        let all = self.json["properties"].as_object().into_iter().flatten();
        all.map(move |(name, json)| (name.as_str(), self.with(json)))
    }

    pub fn property(self, name: &str) -> Option<Self> {
        self.json["properties"].get(name).map(|json| self.with(json))
    }

    /// The names in `required`.
    pub fn required(self) -> impl Iterator<Item = &'a str> {
        elements(&self.json["required"]).iter().filter_map(Value::as_str)
    }

    pub fn requires(self, name: &str) -> bool {
        self.required().any(|required| required == name)
    }

    /// The subschemas for the members of an object that are no declared fields, such as the values of a map. One may be `false`.
    pub fn entries(self) -> impl Iterator<Item = Self> {
        let patterns = self.json["patternProperties"].as_object().into_iter().flat_map(Map::values);
        let others = ["additionalProperties", "unevaluatedProperties"].map(|keyword| self.json.get(keyword));
        patterns.chain(others.into_iter().flatten()).map(move |json| self.with(json))
    }

    /// The subschemas for the elements of an array: those of a tuple's places, and then that of all others.
    pub fn items(self) -> impl Iterator<Item = Self> {
        self.list("prefixItems").chain(self.json.get("items").map(|json| self.with(json)))
    }

    /// The subschema for the element at this place.
    pub fn item(self, place: usize) -> Option<Self> {
        self.json["prefixItems"].get(place).or_else(|| self.json.get("items")).map(|json| self.with(json))
    }

    /// The types that `type`, `enum` or `const` state. `None` without any of them.
    fn stated_types(self) -> Option<Vec<&'a str>> {
        let type_of = |value: &Value| match value {
            Value::Null => "null",
            Value::Bool(_) => "boolean",
            Value::Number(_) => "number",
            Value::String(_) => "string",
            Value::Array(_) => "array",
            Value::Object(_) => "object",
        };
        self.type_names().or_else(|| Some(self.listed()?.iter().map(type_of).collect()))
    }

    fn list(self, keyword: &str) -> impl Iterator<Item = Self> + use<'a> {
        elements(&self.json[keyword]).iter().map(move |json| self.with(json))
    }
}

fn elements(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}
